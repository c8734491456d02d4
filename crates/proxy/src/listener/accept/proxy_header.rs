//! Reads the header of the PROXY protocol, versions 1 and 2 (HAProxy's `proxy-protocol.txt`,
//! section 2).
//!
//! The parser of `ppp` does not serve: it needs all TLVs in memory, checks the addresses of LOCAL,
//! rejects some text after UNKNOWN, and accepts a line that ends without CR.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::transport::connect::ClientAddr;

const V1_PREFIX: &[u8] = b"PROXY ";
/// The longest header of version 1, in bytes.
const V1_MAX_LEN: usize = 107;

const V2_SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// The version, 2, and the command.
const LOCAL: u8 = 0x20;
const PROXY: u8 = 0x21;
/// An address family or a transport protocol that the sender does not specify.
const UNSPEC: u8 = 0;
const INET: u8 = 1;
const INET6: u8 = 2;
const UNIX: u8 = 3;
const STREAM: u8 = 1;
const DGRAM: u8 = 2;
/// The length of the two paths of the family `UNIX`, in bytes.
const UNIX_ADDRESSES_LEN: u64 = 216;

/// Why a connection does not begin with a valid header.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HeaderError {
    #[error("cannot read the header of the PROXY protocol: {0}")]
    Read(#[from] io::Error),
    #[error("it does not begin with a header of the PROXY protocol: {0}")]
    Invalid(&'static str),
}

/// Reads the header and nothing after it. Returns none if the connection's own addresses apply, as
/// for a health check of the sending proxy.
pub(crate) async fn read<R: AsyncRead + Unpin>(
    stream: &mut R,
) -> Result<Option<ClientAddr>, HeaderError> {
    // Every header of both versions is longer than this.
    let mut begin = [0; V2_SIGNATURE.len()];
    stream.read_exact(&mut begin).await?;
    if begin == V2_SIGNATURE {
        read_v2(stream).await
    } else if begin.starts_with(V1_PREFIX) {
        read_v1(stream, begin.to_vec()).await
    } else {
        Err(HeaderError::Invalid("the signature is missing"))
    }
}

/// Reads the rest of a header of version 1, which begins with `line`.
async fn read_v1<R: AsyncRead + Unpin>(
    stream: &mut R,
    mut line: Vec<u8>,
) -> Result<Option<ClientAddr>, HeaderError> {
    while !line.contains(&b'\n') && line.len() < V1_MAX_LEN {
        line.push(stream.read_u8().await?);
    }
    let line = line.strip_suffix(b"\r\n").ok_or(HeaderError::Invalid("CRLF is missing"))?;
    let line = String::from_utf8_lossy(line);
    let words: Vec<&str> = line.split(' ').skip(1).collect();
    let addr = match words.as_slice() {
        ["UNKNOWN", ..] => return Ok(None),
        ["TCP4", fields @ ..] => parse_v1::<Ipv4Addr>(fields),
        ["TCP6", fields @ ..] => parse_v1::<Ipv6Addr>(fields),
        _ => return Err(HeaderError::Invalid("the protocol is unknown")),
    };
    addr.map(Some).ok_or(HeaderError::Invalid("the addresses are malformed"))
}

/// Parses two addresses of the type `A` and two ports.
fn parse_v1<A: FromStr + Into<IpAddr>>(fields: &[&str]) -> Option<ClientAddr> {
    let [source, destination, source_port, destination_port] = fields else { return None };
    let parse = |ip: &str, port: &str| {
        // The standard parser alone accepts a sign and leading zeros.
        let number = port.parse::<u16>().ok().filter(|number| number.to_string() == port)?;
        Some(SocketAddr::new(ip.parse::<A>().ok()?.into(), number))
    };
    Some(ClientAddr {
        client: parse(source, source_port)?,
        listener: parse(destination, destination_port)?,
    })
}

/// Reads what follows the signature of version 2.
async fn read_v2<R: AsyncRead + Unpin>(stream: &mut R) -> Result<Option<ClientAddr>, HeaderError> {
    let mut fixed = [0_u8; 4];
    stream.read_exact(&mut fixed).await?;
    let [command, protocol, len @ ..] = fixed;
    let mut block = stream.take(u64::from(u16::from_be_bytes(len)));
    let addr = match (command, protocol >> 4, protocol & 0x0f) {
        (LOCAL, _, _) | (PROXY, UNSPEC, STREAM | DGRAM) | (PROXY, UNSPEC..=UNIX, UNSPEC) => None,
        (PROXY, INET, STREAM | DGRAM) => Some(read_addresses::<4, _>(&mut block).await?),
        (PROXY, INET6, STREAM | DGRAM) => Some(read_addresses::<16, _>(&mut block).await?),
        (PROXY, UNIX, STREAM | DGRAM) if block.limit() >= UNIX_ADDRESSES_LEN => None,
        (PROXY, _, _) => return Err(HeaderError::Invalid("the addresses are malformed")),
        _ => return Err(HeaderError::Invalid("the version or the command is unknown")),
    };
    // No TLV is used, so they are discarded as they arrive.
    if block.limit() > 0 {
        tokio::io::copy(&mut block, &mut tokio::io::sink()).await?;
    }
    if block.limit() > 0 {
        return Err(HeaderError::Read(io::ErrorKind::UnexpectedEof.into()));
    }
    Ok(addr)
}

/// Reads two addresses of `N` bytes each, and two ports.
async fn read_addresses<const N: usize, R: AsyncRead + Unpin>(
    block: &mut R,
) -> io::Result<ClientAddr>
where
    IpAddr: From<[u8; N]>,
{
    let mut ips = [[0_u8; N]; 2];
    block.read_exact(ips.as_flattened_mut()).await?;
    let [source, destination] = ips;
    let client = SocketAddr::new(IpAddr::from(source), block.read_u16().await?);
    let listener = SocketAddr::new(IpAddr::from(destination), block.read_u16().await?);
    Ok(ClientAddr { client, listener })
}

#[cfg(test)]
mod tests {
    use tokio_util::io::StreamReader;

    use super::*;

    const PAYLOAD: &[u8] = b"GET / HTTP/1.0\r\n\r\n";
    const V4_BLOCK: &[u8] = &[192, 0, 2, 7, 192, 0, 2, 8, 1, 0, 0, 80];
    const V4: &str = "192.0.2.7:256 192.0.2.8:80";
    const V6: &str = "[2001:db8::a]:256 [::1]:80";
    /// The connection's own addresses apply.
    const OWN: &str = "own";

    fn v6_block() -> Vec<u8> {
        let source: Ipv6Addr = "2001:db8::a".parse().unwrap();
        [&source.octets()[..], &Ipv6Addr::LOCALHOST.octets()[..], &[1, 0, 0, 80][..]].concat()
    }

    fn v2(command: u8, protocol: u8, block: &[u8]) -> Vec<u8> {
        let len = u16::try_from(block.len()).unwrap().to_be_bytes();
        [&V2_SIGNATURE[..], &[command, protocol][..], &len[..], block].concat()
    }

    /// Returns the IPv4 addresses and one TLV, `len` bytes in all.
    fn with_tlv(kind: u8, len: usize) -> Vec<u8> {
        let mut block = V4_BLOCK.to_vec();
        block.push(kind);
        block.extend(u16::try_from(len - V4_BLOCK.len() - 3).unwrap().to_be_bytes());
        block.resize(len, b'x');
        block
    }

    /// Returns an UNKNOWN line of `len` bytes.
    fn unknown_line(len: usize) -> Vec<u8> {
        format!("PROXY UNKNOWN {}\r\n", "x".repeat(len - 16)).into_bytes()
    }

    fn valid_headers() -> Vec<(Vec<u8>, &'static str)> {
        vec![
            (b"PROXY TCP4 192.0.2.7 192.0.2.8 256 80\r\n".to_vec(), V4),
            (
                b"PROXY TCP4 0.0.0.0 255.255.255.255 0 65535\r\n".to_vec(),
                "0.0.0.0:0 255.255.255.255:65535",
            ),
            (b"PROXY TCP6 2001:db8::a ::1 256 80\r\n".to_vec(), V6),
            (b"PROXY TCP6 2001:0DB8:0000:0000:0000:0000:0000:000A ::1 256 80\r\n".to_vec(), V6),
            (b"PROXY UNKNOWN\r\n".to_vec(), OWN),
            (b"PROXY UNKNOWN \r\n".to_vec(), OWN),
            (b"PROXY UNKNOWN 192.0.2.7 192.0.2.8 256 80\r\n".to_vec(), OWN),
            (b"PROXY UNKNOWN a b c d e f  g \r \xff\0\r\n".to_vec(), OWN),
            (unknown_line(107), OWN),
            (v2(LOCAL, 0x00, &[]), OWN),
            (v2(LOCAL, 0x00, V4_BLOCK), OWN),
            (v2(LOCAL, 0x11, V4_BLOCK), OWN),
            (v2(LOCAL, 0x11, &[]), OWN),
            (v2(LOCAL, 0x21, V4_BLOCK), OWN),
            (v2(LOCAL, 0xff, &[1]), OWN),
            (v2(PROXY, 0x00, &[]), OWN),
            (v2(PROXY, 0x00, V4_BLOCK), OWN),
            (v2(PROXY, 0x01, V4_BLOCK), OWN),
            (v2(PROXY, 0x10, V4_BLOCK), OWN),
            (v2(PROXY, 0x11, V4_BLOCK), V4),
            (v2(PROXY, 0x12, V4_BLOCK), V4),
            (v2(PROXY, 0x21, &v6_block()), V6),
            (v2(PROXY, 0x22, &v6_block()), V6),
            (v2(PROXY, 0x31, &[b'/'; 216]), OWN),
            (v2(PROXY, 0x32, &[b'/'; 216]), OWN),
            (v2(PROXY, 0x11, &with_tlv(0x04, 15)), V4),
            (v2(PROXY, 0x11, &with_tlv(0x03, 19)), V4),
            (v2(PROXY, 0x11, &with_tlv(0xe0, 5000)), V4),
            (v2(PROXY, 0x11, &with_tlv(0x04, 65_535)), V4),
            (v2(LOCAL, 0x00, &with_tlv(0x04, 65_535)), OWN),
        ]
    }

    #[tokio::test]
    async fn a_valid_header_is_read_to_its_end_in_pieces_of_any_size() {
        for (row, (header, expected)) in valid_headers().into_iter().enumerate() {
            let input = [&header[..], PAYLOAD].concat();
            for size in [1, 5, 13, input.len()] {
                let pieces = input.chunks(size).map(Ok::<_, io::Error>);
                let mut stream = StreamReader::new(futures::stream::iter(pieces));
                let output = match read(&mut stream).await {
                    Ok(Some(ClientAddr { client, listener })) => format!("{client} {listener}"),
                    Ok(None) => OWN.to_owned(),
                    Err(error) => error.to_string(),
                };
                assert_eq!(output, expected, "row {row}, pieces of {size}");
                let mut rest = Vec::new();
                stream.read_to_end(&mut rest).await.unwrap();
                assert_eq!(rest, PAYLOAD, "row {row}, pieces of {size}");
            }
        }
    }

    #[tokio::test]
    async fn a_truncated_header_is_rejected() {
        for (row, (header, _)) in valid_headers().into_iter().enumerate() {
            for len in (0..header.len().min(300)).chain([header.len() - 1]) {
                assert!(read(&mut &header[..len]).await.is_err(), "row {row}, {len} bytes");
            }
        }
    }

    #[tokio::test]
    async fn an_invalid_header_is_rejected() {
        let lines = [
            "",
            "proxy TCP4 192.0.2.7 192.0.2.8 256 80\r\n",
            " PROXY TCP4 192.0.2.7 192.0.2.8 256 80\r\n",
            "PROXY\r\n",
            "PROXY UDP4 192.0.2.7 192.0.2.8 256 80\r\n",
            "PROXY  TCP4 192.0.2.7 192.0.2.8 256 80\r\n",
            "PROXY TCP4 192.0.2.7\t192.0.2.8 256 80\r\n",
            "PROXY TCP4 192.0.2.7 192.0.2.8 256 80 \r\n",
            "PROXY TCP4 192.0.2.7 192.0.2.8 256 80 1\r\n",
            "PROXY TCP4 192.0.2.7 192.0.2.8 256\r\n",
            "PROXY TCP4 192.0.2.7 192.0.2.8 256 80\n",
            "PROXY TCP4 192.0.2.7 192.0.2.8 256 80 \n",
            "PROXY TCP4 192.0.2.7 192.0.2.8 256 80\r",
            "PROXY TCP4 192.0.2.07 192.0.2.8 256 80\r\n",
            "PROXY TCP4 192.0.2.256 192.0.2.8 256 80\r\n",
            "PROXY TCP4 192.0.2 192.0.2.8 256 80\r\n",
            "PROXY TCP4 192.0.2.7 192.0.2.8 0256 80\r\n",
            "PROXY TCP4 192.0.2.7 192.0.2.8 256 +80\r\n",
            "PROXY TCP4 192.0.2.7 192.0.2.8 256 65536\r\n",
            "PROXY TCP4 192.0.2.7 ::1 256 80\r\n",
            "PROXY TCP6 192.0.2.7 192.0.2.8 256 80\r\n",
            "PROXY TCP6 1::2::3 ::1 256 80\r\n",
            "PROXY TCP6 1:2:3:4:5:6:7 ::1 256 80\r\n",
            "PROXY UNKNOWN\n",
            "PROXY UNKNOWN\r",
            "PROXY UNKNOWNS\r\n",
        ];
        let others = [
            unknown_line(108),
            // Other versions and commands.
            v2(0x11, 0x11, V4_BLOCK),
            v2(0x30, 0x00, &[]),
            v2(0x22, 0x11, V4_BLOCK),
            // Other families and transport protocols.
            v2(PROXY, 0x41, V4_BLOCK),
            v2(PROXY, 0x40, V4_BLOCK),
            v2(PROXY, 0x13, V4_BLOCK),
            v2(PROXY, 0x03, V4_BLOCK),
            // Too short for the addresses.
            v2(PROXY, 0x11, &[]),
            v2(PROXY, 0x11, &V4_BLOCK[..11]),
            v2(PROXY, 0x21, &v6_block()[..35]),
            v2(PROXY, 0x31, &[b'/'; 215]),
        ];
        for header in lines.into_iter().map(|line| line.as_bytes().to_vec()).chain(others) {
            let input = [&header[..], PAYLOAD].concat();
            assert!(read(&mut &input[..]).await.is_err(), "{}", header.escape_ascii());
        }
    }
}
