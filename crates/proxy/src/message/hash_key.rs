//! Session affinity (sticky sessions): the part of a request that keeps it at one instance, for
//! `ring_hash`.

use std::net::IpAddr;

use crate::balance::hash;

use crate::config::HashOn;

/// The hash by which `ring_hash` picks an instance for a request.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct HashKey {
    /// None: any instance will do.
    pub hash: Option<u64>,
    /// A value of `Set-Cookie` for a client that has no cookie yet. The client then stays with the
    /// instance of its first request.
    pub set_cookie: Option<String>,
    /// A header or a cookie of the client names a session, whose state may be at its instance.
    pub is_session: bool,
}

impl HashKey {
    /// Creates the key of a new session. `random`: the value of its cookie.
    pub(crate) fn generate(cookie: &str, random: u64) -> HashKey {
        let value = format!("{random:016x}");
        let set_cookie = Some(format!("{cookie}={value}; Path=/; HttpOnly"));
        HashKey { hash: Some(hash(value.as_bytes())), set_cookie, is_session: false }
    }

    fn of_session(value: &[u8]) -> HashKey {
        HashKey { hash: Some(hash(value)), set_cookie: None, is_session: true }
    }
}

impl HashOn {
    /// Returns the hash key of a request. `host`: the name of this host's listener. `fields`:
    /// returns the values of a header field. `fresh`: a random number.
    pub(crate) fn key<'h, F: Iterator<Item = &'h [u8]>>(
        &self,
        client: IpAddr,
        host: &str,
        fields: impl FnOnce(&str) -> F,
        fresh: impl FnOnce() -> u64,
    ) -> HashKey {
        match self {
            HashOn::Source => HashKey { hash: Some(source(client, host)), ..HashKey::default() },
            HashOn::Header(name) => {
                fields(name).next().map(HashKey::of_session).unwrap_or_default()
            }
            HashOn::Cookie(name) => match fields("cookie").find_map(|field| cookie(field, name)) {
                Some(value) => HashKey::of_session(value),
                None => HashKey::generate(name, fresh()),
            },
        }
    }
}

/// Returns the hash of a client's address. A loopback address is the same on every host, so `host`
/// is hashed instead.
pub(crate) fn source(client: IpAddr, host: &str) -> u64 {
    match client {
        _ if client.is_loopback() => hash(host.as_bytes()),
        IpAddr::V4(ip) => hash(&ip.octets()),
        IpAddr::V6(ip) => hash(&ip.octets()),
    }
}

/// Returns the value of a cookie in a `Cookie` field.
fn cookie<'f>(field: &'f [u8], name: &str) -> Option<&'f [u8]> {
    field
        .split(|byte| *byte == b';')
        .find_map(|pair| pair.trim_ascii_start().strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(on: &HashOn, fields: &[(&str, &'static str)]) -> HashKey {
        let of = |name: &str| {
            let values = fields.iter().filter(|(known, _)| known.eq_ignore_ascii_case(name));
            values.map(|(_, value)| value.as_bytes()).collect::<Vec<_>>().into_iter()
        };
        on.key(IpAddr::from([10, 0, 0, 1]), "here", of, || 0xab)
    }

    #[test]
    fn a_cookie_is_found_or_generated() {
        let on = HashOn::Cookie("id".to_owned());
        for field in ["id=7", "a=1; id=7", "a=1;id=7; b=2", "xid=8; id=7"] {
            let expected = HashKey::of_session(b"7");
            assert_eq!(key(&on, &[("Cookie", "z=1"), ("cookie", field)]), expected, "{field}");
        }
        let made = key(&on, &[("cookie", "ID=7; di=7")]);
        assert_eq!(made.set_cookie.as_deref(), Some("id=00000000000000ab; Path=/; HttpOnly"));
        assert_eq!(made.hash, Some(hash(b"00000000000000ab")), "the next request has the same key");
    }

    #[test]
    fn the_hash_key_is_the_address_or_a_header() {
        let header = HashOn::Header("X-User".to_owned());
        assert_eq!(key(&header, &[("x-user", "ann")]).hash, Some(hash(b"ann")));
        assert_eq!(key(&header, &[]), HashKey::default(), "any instance");
        assert_eq!(key(&HashOn::Source, &[]).hash, Some(hash(&[10, 0, 0, 1])));
        let local = IpAddr::from([127, 0, 0, 1]);
        assert_ne!(source(local, "host-1"), source(local, "host-2"));
    }
}
