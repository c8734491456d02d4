//! The names below an agent's DNS domains. DNS and the proxy share this parser, so that a name
//! means the same to both.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::Namespace;

/// The meaning of a name below one of our domains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NameTarget {
    /// The domain itself.
    Apex,
    /// `ns.<domain>`: the servers.
    NameServer,
    Service {
        name: String,
        tag: Option<String>,
        /// `_name._tcp` without `service`: has SRV records only.
        srv_only: bool,
        /// `<service>.service.<port>.port`: only the instances with this named port.
        port: Option<String>,
    },
    Node(String),
    Addr(IpAddr),
    /// A prepared query's name or id.
    Query(String),
    /// Has no records itself, but names below it exist: NODATA (RFC 8020).
    EmptyNonTerminal,
    Unknown,
}

impl NameTarget {
    /// Returns what the name means to a caller in `namespace`.
    pub fn in_namespace(mut self, namespace: &Namespace) -> NameTarget {
        if let NameTarget::Service { name, .. } = &mut self
            && namespace.name().is_some()
        {
            *name = namespace.qualify(name).into_owned();
        }
        self
    }
}

/// Parses the lower-case labels before the domain.
pub fn target(labels: &[&str], datacenter: &str) -> NameTarget {
    let ours = |label: &str| label.eq_ignore_ascii_case(datacenter);
    let labels = match labels {
        [] => return NameTarget::Apex,
        ["ns"] => return NameTarget::NameServer,
        [.., last] if is_kind_label(last) => labels,
        // `<dc>` and `<dc>.dc`.
        ["dc"] => return NameTarget::EmptyNonTerminal,
        [rest @ .., dc, "dc"] | [rest @ .., dc] if ours(dc) => rest,
        [.., "port"] => labels,
        _ => return NameTarget::Unknown,
    };
    match labels {
        [] | ["service" | "node" | "addr" | "query"] => NameTarget::EmptyNonTerminal,
        [rest @ .., "service"] => service(rest),
        ["port"] | [_, "port"] => NameTarget::EmptyNonTerminal,
        [rest @ .., "service", port, "port"] => match service(rest) {
            NameTarget::Service { name, tag, srv_only, .. } => {
                NameTarget::Service { name, tag, srv_only, port: Some((*port).to_owned()) }
            }
            other => other,
        },
        [rest @ .., "node"] => NameTarget::Node(rest.join(".")),
        [hex, "addr"] => address(hex).map_or(NameTarget::Unknown, NameTarget::Addr),
        [rest @ .., "query"] => query(rest),
        // Has no records itself: names of services are below it.
        [one] if one.starts_with('_') => NameTarget::EmptyNonTerminal,
        [name @ .., protocol] => {
            rfc2782(&name.join("."), protocol, true).unwrap_or(NameTarget::Unknown)
        }
    }
}

/// Returns whether the label states the kind of name. No datacenter follows such a label.
fn is_kind_label(label: &str) -> bool {
    matches!(label, "service" | "node" | "addr" | "query") || label.starts_with('_')
}

fn service(labels: &[&str]) -> NameTarget {
    match labels {
        ["_tcp"] => NameTarget::EmptyNonTerminal,
        [name @ .., protocol]
            if name.first().is_some_and(|first| first.starts_with('_'))
                && protocol.starts_with('_') =>
        {
            rfc2782(&name.join("."), protocol, false).unwrap_or(NameTarget::Unknown)
        }
        [tag @ .., name] => NameTarget::Service {
            name: (*name).to_owned(),
            tag: (!tag.is_empty()).then(|| tag.join(".")),
            srv_only: false,
            port: None,
        },
        [] => NameTarget::EmptyNonTerminal,
    }
}

/// Parses the name of a query, which may contain dots. `_name._tcp` is the same query as `name`.
fn query(labels: &[&str]) -> NameTarget {
    match labels {
        ["_tcp"] => NameTarget::EmptyNonTerminal,
        [name @ .., "_tcp"] if name.first().is_some_and(|first| first.starts_with('_')) => {
            NameTarget::Query(name.join(".").split_off(1))
        }
        name => NameTarget::Query(name.join(".")),
    }
}

/// Parses `_name._tcp`, the service, or `_name._tag`, its instances with that tag.
fn rfc2782(name: &str, protocol: &str, srv_only: bool) -> Option<NameTarget> {
    let name = name.strip_prefix('_').filter(|name| !name.is_empty())?.to_owned();
    let tag = protocol.strip_prefix('_').filter(|tag| !tag.is_empty())?;
    let tag = (tag != "tcp").then(|| tag.to_owned());
    Some(NameTarget::Service { name, tag, srv_only, port: None })
}

/// Parses eight hexadecimal digits as an IPv4 address, 32 as an IPv6 address.
fn address(hex: &str) -> Option<IpAddr> {
    if !hex.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    match hex.len() {
        8 => u32::from_str_radix(hex, 16).ok().map(|bits| Ipv4Addr::from_bits(bits).into()),
        32 => u128::from_str_radix(hex, 16).ok().map(|bits| Ipv6Addr::from_bits(bits).into()),
        _ => None,
    }
}
