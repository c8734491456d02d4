//! Tells a host that has gone dark from an app that is busy: the kernel of the latter acknowledges.
//!
//! `TCP_USER_TIMEOUT` cannot do that. It also ends a connection whose receive window stays closed, and
//! one that loses a single keepalive probe.

use std::os::fd::AsFd;

use nix::sys::socket::getsockopt;
use nix::{getsockopt_impl, libc, sockopt_impl};

/// The retransmissions in a row after which a host counts as dark. On a local network they take 6 s,
/// and longer as the round trip grows.
pub(crate) const DARK_AFTER: u8 = 5;

sockopt_impl!(
    /// The first four fields of `struct tcp_info`, each of one byte (tcp(7)). Linux cuts the struct
    /// to the size that it is asked for.
    TcpInfoStart,
    GetOnly,
    libc::IPPROTO_TCP,
    libc::TCP_INFO,
    [u8; 4]
);

/// Returns how often the kernel has sent something again since the last acknowledgement.
pub(crate) fn retransmissions(socket: &impl AsFd) -> u8 {
    // What could not even leave this host counts as probes. A unix socket has no such option.
    getsockopt(socket, TcpInfoStart)
        .map_or(0, |[_, _, retransmits, probes]| retransmits.max(probes))
}
