//! The keys of etcd's locks and elections: `NAME/LEASE`, the lease's number in hexadecimal.

use super::LeaseId;

/// Begins the names of the locks whose holders may run a reload.
pub const RELOAD_LOCKS: &str = "remora/reload/";

/// Returns the key with which the holder of a lease waits for a lock, or holds it.
pub fn lock_key(name: &[u8], lease: LeaseId) -> Vec<u8> {
    let sign = if lease.0 < 0 { "-" } else { "" };
    [name, format!("/{sign}{:x}", lease.0.unsigned_abs()).as_bytes()].concat()
}

/// Returns the lease in a lock's key, or `None` for an ordinary key.
pub fn lease_of_lock_key(key: &[u8]) -> Option<LeaseId> {
    let slash = key.iter().rposition(|byte| *byte == b'/')?;
    let (name, number) = (key.get(..slash)?, key.get(slash + 1..)?);
    let lease = LeaseId(i64::from_str_radix(std::str::from_utf8(number).ok()?, 16).ok()?);
    // Other keys may end in a number too. etcd writes no leading zeros and no capitals.
    (!lease.is_none() && lock_key(name, lease) == key).then_some(lease)
}

#[cfg(test)]
mod tests {
    use crate::lock_key::*;

    #[test]
    fn lock_key_round_trips_its_lease() {
        for lease in [1, 7937, -5, i64::MAX, i64::MIN].map(LeaseId) {
            for name in ["job", "", "a/b/"] {
                let key = lock_key(name.as_bytes(), lease);
                assert_eq!(lease_of_lock_key(&key), Some(lease), "{name:?} {lease:?}");
            }
        }
        assert_eq!(lock_key(b"lk", LeaseId(7937)), b"lk/1f01");
        for other in ["shop/color", "shop", "shop/", "shop/0", "shop/01f", "shop/1F", "shop/+1f"] {
            assert_eq!(lease_of_lock_key(other.as_bytes()), None, "{other}");
        }
    }
}
