//! Tells a host that has gone dark from an app that is busy: the kernel of the latter acknowledges.
//!
//! `TCP_USER_TIMEOUT` cannot do that. It also ends a connection whose receive window stays closed, and
//! one that loses a single keepalive probe.

use std::os::fd::AsFd;

use nix::sys::socket::getsockopt;
use nix::{getsockopt_impl, libc, sockopt_impl};

/// The retransmissions in a row after which a host counts as dark. On a local network they take 6 s,
/// and longer as the round trip grows.
const DARK_AFTER: u8 = 5;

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

/// Judges the host of one connection.
#[derive(Debug, Default)]
pub(crate) struct HostWatch {
    /// The retransmissions when another instance was first seen working, if one still is.
    doubted_at: Option<u8>,
}

impl HostWatch {
    /// Returns whether the host is dark. A retransmission must have failed while another instance has
    /// worked. Otherwise this agent's own link may have been down, and may only just have returned.
    pub(crate) fn is_dark(
        &mut self,
        retransmissions: u8,
        has_working_peer: impl FnOnce() -> bool,
    ) -> bool {
        if retransmissions == 0 || !has_working_peer() {
            self.doubted_at = None;
            return false;
        }
        retransmissions > *self.doubted_at.get_or_insert(retransmissions)
            && retransmissions >= DARK_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_dark_only_if_a_retransmission_fails_beside_a_working_peer() {
        for (case, checks, expected) in [
            ("dark", &[(4, true), (5, true)][..], true),
            ("too early", &[(3, true), (4, true)], false),
            ("no peer works", &[(4, false), (6, false)], false),
            ("the own link returns", &[(3, true), (5, false), (5, true), (5, true)], false),
            ("but not this host", &[(5, false), (5, true), (6, true)], true),
            ("acknowledged in between", &[(4, true), (0, true), (5, true)], false),
        ] {
            let mut watch = HostWatch::default();
            let verdicts = Vec::from_iter(
                checks.iter().map(|(count, works)| watch.is_dark(*count, || *works)),
            );
            assert_eq!(verdicts.contains(&true), expected, "{case}");
        }
    }
}
