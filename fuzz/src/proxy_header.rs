//! The header of the PROXY protocol. The reader must consume exactly the header, and agree with the
//! parser of `ppp` wherever both find addresses.

use std::net::SocketAddr;

use futures::FutureExt as _;
use ppp::{HeaderResult, v1, v2};

use remora_proxy::fuzzing::read_proxy_header;

use super::Target;

pub const PROXY_HEADER: Target =
    Target { name: "proxy-header", run, seeds, words: "\r\n ::ffff: 65535 \x21\x31" };

/// Returns the header's addresses and its length.
fn read(input: &[u8]) -> Option<(Option<[SocketAddr; 2]>, usize)> {
    let mut rest = input;
    let addresses = read_proxy_header(&mut rest).now_or_never().unwrap()?;
    Some((addresses, input.len() - rest.len()))
}

fn run(input: &[u8]) -> Option<()> {
    let (addresses, len) = read(input)?;
    let header = &input[..len];
    assert_eq!(read(header), Some((addresses, len)));
    assert_eq!(read(&header[..len - 1]), None);
    if let Some(expected) = read_with_ppp(header) {
        assert!(addresses.is_none_or(|addresses| addresses == expected));
    }
    Some(())
}

fn read_with_ppp(header: &[u8]) -> Option<[SocketAddr; 2]> {
    let v4 = |ends: v1::IPv4| {
        [(ends.source_address, ends.source_port), (ends.destination_address, ends.destination_port)]
            .map(SocketAddr::from)
    };
    let v6 = |ends: v1::IPv6| {
        [(ends.source_address, ends.source_port), (ends.destination_address, ends.destination_port)]
            .map(SocketAddr::from)
    };
    match HeaderResult::parse(header) {
        HeaderResult::V1(header) => match header.ok()?.addresses {
            v1::Addresses::Tcp4(ends) => Some(v4(ends)),
            v1::Addresses::Tcp6(ends) => Some(v6(ends)),
            v1::Addresses::Unknown => None,
        },
        HeaderResult::V2(header) => match header.ok()?.addresses {
            v2::Addresses::IPv4(ends) => Some(v4(ends)),
            v2::Addresses::IPv6(ends) => Some(v6(ends)),
            v2::Addresses::Unix(_) | v2::Addresses::Unspecified => None,
        },
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let v2 = |kind: [u8; 2], len: u8| {
        let block: Vec<u8> = (1..=len).collect();
        [b"\r\n\r\n\0\r\nQUIT\n", &kind[..], &[0, len], &block, b"data"].concat()
    };
    vec![
        b"PROXY TCP4 192.0.2.1 192.0.2.2 50000 443\r\ndata".to_vec(),
        b"PROXY TCP6 2001:db8::1 ::1 0 80\r\n".to_vec(),
        b"PROXY UNKNOWN anything\r\n".to_vec(),
        v2([0x20, 0], 0),
        v2([0x21, 0x11], 20),
        v2([0x21, 0x21], 36),
        v2([0x21, 0x31], 216),
    ]
}
