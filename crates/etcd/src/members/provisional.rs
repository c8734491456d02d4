//! The id that `MemberAdd` returns for a server that has not joined yet.
//!
//! A server gets its member id when it joins, but a provisioning tool keeps the id from `MemberAdd`
//! to promote or remove the server later. That id is derived from the peer address, so every server
//! recognizes it without stored state.

use std::net::IpAddr;

/// Set in every provisional id, and in no member id.
const MARK: u64 = 1 << 62;
/// The number of low bits that depend on the address. The others identify the cluster.
const ADDRESS_BITS: u32 = 48;

/// Returns the id of the server at `host:port`. Only the first label of a host name counts, because
/// `etcd-0.etcd.svc` is the server that is called `etcd-0`.
pub(super) fn id(cluster_mask: u64, host: &str, port: u16) -> u64 {
    let host = match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => ip.to_string(),
        Err(_) if host == "localhost" => "127.0.0.1".to_owned(),
        Err(_) => host.split('.').next().unwrap_or(host).to_ascii_lowercase(),
    };
    // FNV-1a: servers of different releases must compute the same id.
    let hash = host.bytes().chain(port.to_be_bytes()).fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    (MARK | cluster_mask) ^ (hash & ((1 << ADDRESS_BITS) - 1))
}

/// Returns whether `id` has the form of this cluster's provisional ids.
pub(super) fn is_provisional(cluster_mask: u64, id: u64) -> bool {
    (id ^ (MARK | cluster_mask)) >> ADDRESS_BITS == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_an_address_have_one_id() {
        let mask = 0x1234_5678_9abc_def0;
        for (left, right) in
            [("Etcd-0.etcd.svc", "etcd-0"), ("localhost", "127.0.0.1"), ("[0::1]", "::1")]
        {
            assert_eq!(id(mask, left, 2380), id(mask, right, 2380), "{left}");
        }
        assert_ne!(id(mask, "10.0.0.1", 2380), id(mask, "10.0.0.2", 2380));
        assert_ne!(id(mask, "a", 2380), id(mask, "a", 2381));
        assert!(is_provisional(mask, id(mask, "a", 2380)));
        assert!(!is_provisional(mask, mask ^ 7));
    }
}
