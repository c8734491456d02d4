//! Applies an upstream's `host`, `set_headers` and `remove_headers` to the head of a request.

use std::borrow::Cow;
use std::net::IpAddr;

use remora_model::Endpoint;

use super::Head;
use super::fields::{Field, field};
use super::request::is_valid_host;
use crate::config::{HeaderRules, INSTANCE_HOST};

/// Returns whether a change of this header would make the instance and the proxy disagree about the
/// message or its connection.
pub fn is_reserved_header(name: &str) -> bool {
    let kind = field(name);
    kind.is_hop_by_hop() || matches!(kind, Field::Length | Field::Expect | Field::Trailer)
}

impl HeaderRules {
    /// Returns the head for one instance. `head` is complete, so the rules also cover the proxy's own
    /// headers, and a client's `Connection` cannot remove theirs.
    pub(crate) fn apply<'h>(
        &self,
        head: &'h Head,
        instance: &Endpoint,
        is_secure: bool,
    ) -> Cow<'h, Head> {
        if self.host.is_none() && self.set.is_empty() && self.remove.is_empty() {
            return Cow::Borrowed(head);
        }
        let add = |head: &mut Head| {
            match self.host.as_deref() {
                Some(INSTANCE_HOST) => head.push("Host", authority(instance, is_secure).as_bytes()),
                Some(host) => head.push("Host", host.as_bytes()),
                None => {}
            }
            self.set.iter().for_each(|(name, value)| head.push(name, value.as_bytes()));
        };
        Cow::Owned(head.edited(add, |name| !self.drops(name)))
    }

    fn drops(&self, name: &[u8]) -> bool {
        let listed = self.set.iter().map(|(name, _)| name).chain(&self.remove);
        let mut listed = listed.map(String::as_str).chain(self.host.as_ref().map(|_| "host"));
        listed.any(|listed| listed.as_bytes().iter().map(fold).eq(name.iter().map(fold)))
    }
}

/// To an app behind CGI or WSGI, `X_User` is the same header as `X-User`.
fn fold(byte: &u8) -> u8 {
    if *byte == b'_' { b'-' } else { byte.to_ascii_lowercase() }
}

fn authority(instance: &Endpoint, is_secure: bool) -> String {
    let host = match instance.ip() {
        _ if instance.socket.is_some() => return "localhost".to_owned(),
        Some(IpAddr::V6(ip)) => format!("[{ip}]"),
        _ if is_valid_host(instance.host.as_bytes()) => instance.host.to_string(),
        _ => return "localhost".to_owned(),
    };
    let default_port = if is_secure { 443 } else { 80 };
    if instance.port == default_port { host } else { format!("{host}:{}", instance.port) }
}
