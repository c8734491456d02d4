//! Resolves `client_addr`, `addresses` and `ports` to the listeners of one protocol.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use remora_access::hcl::Value;

use super::settings::Settings;

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

#[derive(Default)]
pub(super) struct Listeners {
    pub(super) addresses: Vec<SocketAddr>,
    /// Paths of unix sockets.
    pub(super) sockets: Vec<String>,
}

impl Listeners {
    /// Reads the listeners of `http`, `https` or `dns`.
    pub(super) fn read(settings: &mut Settings, protocol: &str, default: Option<u16>) -> Listeners {
        let mut listeners = Listeners::default();
        let Some(port) = port(settings, &format!("ports.{protocol}"), default) else {
            return listeners;
        };
        let own_key = format!("addresses.{protocol}");
        let own = settings.text(&own_key);
        let text = match (&own, settings.peek("client_addr")) {
            (Some(found), _) => found.value.clone(),
            (None, Some(Value::Text(text))) => text.clone(),
            (None, _) => LOOPBACK.to_string(),
        };
        let mut is_exact = !text.contains("{{");
        for word in text.split_whitespace().filter(|_| !text.contains("{{")) {
            match (word.strip_prefix("unix://"), parse_ip(word)) {
                (Some(path), _) if protocol == "http" => listeners.sockets.push(path.to_owned()),
                (_, Some(ip)) => listeners.addresses.push(SocketAddr::new(ip, port)),
                _ => is_exact = false,
            }
        }
        if !is_exact {
            let section = if protocol == "dns" { "dns" } else { "http" };
            let reason = format!(
                "not an IP address, and templates are not evaluated: {protocol} listens on \
                 loopback instead; add this host's address to `{section}.listen`"
            );
            match own {
                Some(found) => settings.note(&found.place, reason),
                None => settings.note_key("client_addr", reason),
            }
            listeners.addresses.push(SocketAddr::new(LOOPBACK, port));
        }
        listeners.remove_overlaps();
        listeners
    }

    pub(super) fn is_empty(&self) -> bool {
        self.addresses.is_empty() && self.sockets.is_empty()
    }

    pub(super) fn is_exposed(&self) -> bool {
        self.addresses.iter().any(|address| !address.ip().is_loopback())
    }

    pub(super) fn restrict_to_loopback(&mut self) {
        for address in self.addresses.iter_mut().filter(|address| !address.ip().is_loopback()) {
            address.set_ip(LOOPBACK);
        }
        self.remove_overlaps();
    }

    /// Removes duplicates, and addresses that a wildcard of their family includes.
    fn remove_overlaps(&mut self) {
        self.addresses.sort_unstable();
        self.addresses.dedup_by(|next, kept| {
            next == kept || (kept.ip().is_unspecified() && kept.is_ipv4() == next.is_ipv4())
        });
    }
}

/// Returns a port, or `None` if it is disabled or invalid.
pub(super) fn port(settings: &mut Settings, key: &str, default: Option<u16>) -> Option<u16> {
    if !settings.is_set(key) {
        return default;
    }
    let found = settings.number(key)?;
    if found.value > u16::MAX.into() {
        settings.note(&found.place, "ignored: not a port");
    }
    u16::try_from(found.value).ok().filter(|port| *port != 0)
}

/// Parses an IP address. One of IPv6 may be in brackets.
pub(super) fn parse_ip(text: &str) -> Option<IpAddr> {
    text.trim().trim_start_matches('[').trim_end_matches(']').parse().ok()
}
