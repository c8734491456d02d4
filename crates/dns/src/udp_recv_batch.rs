//! Receives a batch of queries with one system call.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;

use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, MultiHeaders, SockaddrStorage, recvmmsg, setsockopt, sockopt,
};
use nix::{cmsg_space, libc};
use tokio::io::Interest;
use tokio::net::UdpSocket;

use remora_model::limits;
use remora_net::datagram::socket_addr;

/// Smallest batch. Its size doubles with the datagrams that arrive.
const MIN_BATCH: usize = 4;

/// Reusable buffers for the datagrams of one receive call.
pub struct RecvBatch {
    packets: Vec<Box<[u8]>>,
    datagrams: Vec<ReceivedDatagram>,
    /// Size of the next batch.
    batch_size: usize,
    /// The socket has several addresses: each datagram comes with the one that it was sent to.
    is_wildcard: bool,
}

/// A datagram, whose bytes are in the buffer with the same index.
#[derive(Debug, Clone, Copy)]
pub struct ReceivedDatagram {
    pub len: usize,
    pub from: SocketAddr,
    /// The local address that it was sent to, if the socket has several.
    pub to: Option<IpAddr>,
}

impl RecvBatch {
    pub fn new(socket: &UdpSocket) -> io::Result<RecvBatch> {
        let local = socket.local_addr()?;
        let is_wildcard = local.ip().is_unspecified();
        match local {
            SocketAddr::V4(_) if is_wildcard => setsockopt(socket, sockopt::Ipv4PacketInfo, &true)?,
            SocketAddr::V6(_) if is_wildcard => {
                setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &true)?
            }
            _ => {}
        }
        Ok(RecvBatch {
            packets: Vec::new(),
            datagrams: Vec::new(),
            batch_size: MIN_BATCH,
            is_wildcard,
        })
    }

    /// Receives the waiting datagrams, up to a limit. Fails with `WouldBlock` if there are none.
    pub fn receive(&mut self, socket: &UdpSocket) -> io::Result<()> {
        self.datagrams.clear();
        while self.packets.len() < self.batch_size {
            self.packets.push(vec![0; limits::DNS_QUERY].into());
        }
        let count = socket.try_io(Interest::READABLE, || self.take(socket))?;
        self.batch_size = (2 * count).clamp(MIN_BATCH, limits::DNS_BATCH);
        Ok(())
    }

    fn take(&mut self, socket: &UdpSocket) -> io::Result<usize> {
        let space = self.is_wildcard.then(|| cmsg_space!(libc::in_pktinfo, libc::in6_pktinfo));
        let mut headers = MultiHeaders::<SockaddrStorage>::preallocate(self.batch_size, space);
        let packets = self.packets.iter_mut().take(self.batch_size);
        let mut slices: Vec<[IoSliceMut<'_>; 1]> =
            packets.map(|packet| [IoSliceMut::new(packet)]).collect();
        let fd = socket.as_raw_fd();
        let flags = MsgFlags::MSG_DONTWAIT;
        for message in recvmmsg(fd, &mut headers, slices.iter_mut(), flags, None)? {
            let to = match self.is_wildcard {
                true => message.cmsgs().ok().and_then(|mut all| all.find_map(sent_to)),
                false => None,
            };
            // A datagram without a source can't be answered: it is counted, but left empty.
            let from = message.address.as_ref().and_then(socket_addr);
            let len = if from.is_some() { message.bytes } else { 0 };
            let from = from.unwrap_or(SocketAddr::from(([0, 0, 0, 0], 0)));
            self.datagrams.push(ReceivedDatagram { len, from, to });
        }
        Ok(self.datagrams.len())
    }

    /// Returns the received datagrams with their bytes.
    pub fn datagrams(&self) -> impl Iterator<Item = (ReceivedDatagram, &[u8])> {
        let received = self.datagrams.iter().zip(&self.packets);
        received.filter_map(|(datagram, packet)| Some((*datagram, packet.get(..datagram.len)?)))
    }
}

fn sent_to(control: ControlMessageOwned) -> Option<IpAddr> {
    match control {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(IpAddr::from(info.ipi_addr.s_addr.to_ne_bytes()))
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::from(info.ipi6_addr.s6_addr)),
        _ => None,
    }
}
