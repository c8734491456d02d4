//! `sockaddr`: a language of its own for the addresses of this machine, as in
//! `sockaddr "GetPrivateInterfaces | include \"name\" \"eth0\" | attr \"address\""`.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::net::IpAddr;

use super::records::PlainRecord;
use super::{Arguments, Dialect, Function, function};
use crate::escape;
use crate::go::machine::{Machine, Stop};
use crate::go::parser::parse;
use crate::go::types::{INT, TEXT, Type};
use crate::go::value::Value;
use crate::host::{HostAddress, is_within};
use crate::sort::sorted;
use crate::syntax::Delimiters;

const ADDRESS: Type = Type::Struct("sockaddr.IfAddr");
const ADDRESSES: Type = Type::List(&ADDRESS);

pub(super) static FUNCTIONS: &[Function] = &[
    function("GetAllInterfaces", &[], |m, _| Ok(to_value(&m.session.host.addresses()?))),
    function("GetDefaultInterfaces", &[], |m, _| {
        let all = m.session.host.addresses()?;
        let name = all.iter().find(|address| address.is_default).map(|a| a.interface.clone());
        let of_it = all.into_iter().filter(|address| Some(&address.interface) == name.as_ref());
        Ok(to_value(&of_it.collect::<Vec<HostAddress>>()))
    }),
    function("GetPrivateInterfaces", &[], |m, _| Ok(to_value(&of_scope(m, true)?))),
    function("GetPublicInterfaces", &[], |m, _| Ok(to_value(&of_scope(m, false)?))),
    function("GetPrivateIP", &[], |m, _| Ok(first(&of_scope(m, true)?))),
    function("GetPublicIP", &[], |m, _| Ok(first(&of_scope(m, false)?))),
    function("GetPrivateIPs", &[], |m, _| Ok(joined(&of_scope(m, true)?))),
    function("GetPublicIPs", &[], |m, _| Ok(joined(&of_scope(m, false)?))),
    function("GetInterfaceIP", &[TEXT], |m, a| Ok(first(&of_interface(m, a)?))),
    function("GetInterfaceIPs", &[TEXT], |m, a| Ok(joined(&of_interface(m, a)?))),
    function("include", &[TEXT, TEXT, ADDRESSES], |m, a| selected(m, a, true)),
    function("exclude", &[TEXT, TEXT, ADDRESSES], |m, a| selected(m, a, false)),
    function("sort", &[TEXT, ADDRESSES], sort),
    function("unique", &[TEXT, ADDRESSES], |_, a| {
        let mut kept = Vec::new();
        let mut seen = BTreeSet::new();
        for item in a.items(1) {
            if seen.insert(attribute(item, a.text(0))?) {
                kept.push(item.clone());
            }
        }
        Ok(Value::list_of(ADDRESSES, kept))
    }),
    function("limit", &[INT, ADDRESSES], |_, a| {
        let most = usize::try_from(a.int(0)).map_err(|_| "a number from 0 is needed")?;
        Ok(Value::list_of(ADDRESSES, a.items(1).iter().take(most).cloned().collect()))
    }),
    function("offset", &[INT, ADDRESSES], |_, a| {
        let skipped = usize::try_from(a.int(0)).map_err(|_| "a number from 0 is needed")?;
        Ok(Value::list_of(ADDRESSES, a.items(1).iter().skip(skipped).cloned().collect()))
    }),
    function("attr", &[TEXT, ADDRESSES], |_, a| match a.items(1).first() {
        Some(item) => Ok(Value::text(attribute(item, a.text(0))?)),
        None => Ok(Value::text("")),
    }),
    function("join", &[TEXT, TEXT, ADDRESSES], |_, a| {
        let texts = a.items(2).iter().map(|item| attribute(item, a.text(0)));
        Ok(Value::text(texts.collect::<Result<Vec<String>, Stop>>()?.join(a.text(1))))
    }),
];

/// Evaluates the arguments as one expression.
pub(super) fn sockaddr(m: &mut Machine<'_>, a: &Arguments) -> Result<Value, Stop> {
    let source = format!("{{{{ {} }}}}", a.texts(0).join(" "));
    let tree = parse(&escape::encode(source.as_bytes()), &Delimiters::default(), Dialect::Sockaddr);
    let tree = tree.map_err(|error| error.what)?;
    m.spend(source.len() * 64)?;
    m.run_nested(&tree)
}

fn to_value(addresses: &[HostAddress]) -> Value {
    let value = |address: &HostAddress| {
        let kind = if address.ip.is_ipv4() { "IPv4" } else { "IPv6" };
        let fields = vec![
            ("name", Value::text(address.interface.as_str())),
            ("address", Value::text(address.ip.to_string())),
            ("size", Value::Int(address.prefix_len.into())),
            ("type", Value::text(kind)),
            ("default", Value::Bool(address.is_default)),
        ];
        PlainRecord::value(ADDRESS, fields)
    };
    Value::list_of(ADDRESSES, addresses.iter().map(value).collect())
}

/// Converts a template value back into an address.
fn address_of(value: &Value) -> Option<HostAddress> {
    let Value::Record(record) = value else { return None };
    Some(HostAddress {
        interface: record.field(0).as_text()?.to_string(),
        ip: record.field(1).as_text()?.parse().ok()?,
        prefix_len: u8::try_from(record.field(2).signed()?).ok()?,
        is_default: record.field(4).is_true(),
    })
}

fn first(addresses: &[HostAddress]) -> Value {
    Value::text(addresses.first().map_or_else(String::new, |address| address.ip.to_string()))
}

fn joined(addresses: &[HostAddress]) -> Value {
    let texts: Vec<String> = addresses.iter().map(|address| address.ip.to_string()).collect();
    Value::text(texts.join(" "))
}

/// Returns whether other hosts can reach the address.
fn is_forwardable(ip: IpAddr) -> bool {
    let is_of_link = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !is_of_link && !ip.is_loopback() && !ip.is_multicast() && !ip.is_unspecified()
}

/// Returns whether the address is not routed on the internet (RFC 6890).
fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            let [a, b, ..] = ip.octets();
            ip.is_private()
                || ip.is_documentation()
                || (a == 100 && (64..128).contains(&b))
                || (a == 198 && (18..20).contains(&b))
                || a == 0
                || a >= 240
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.segments().starts_with(&[0x2001, 0xdb8]),
    }
}

/// Returns the private or public addresses: those of the default route first.
fn of_scope(m: &Machine<'_>, wants_private: bool) -> Result<Vec<HostAddress>, Stop> {
    let mut found = m.session.host.addresses()?;
    found.retain(|a| is_forwardable(a.ip) && is_private(a.ip) == wants_private);
    let rank = |a: &HostAddress| (!a.is_default, a.ip.is_ipv6(), a.prefix_len);
    Ok(sorted(&found, |a, b| rank(a).cmp(&rank(b))))
}

fn of_interface(m: &mut Machine<'_>, a: &Arguments) -> Result<Vec<HostAddress>, Stop> {
    let pattern = m.regex(a.text(0))?;
    let mut found = m.session.host.addresses()?;
    found.retain(|address| pattern.matches(&address.interface) && is_forwardable(address.ip));
    Ok(sorted(&found, |a, b| (a.ip.is_ipv6(), a.prefix_len).cmp(&(b.ip.is_ipv6(), b.prefix_len))))
}

fn attribute(value: &Value, name: &str) -> Result<String, Stop> {
    let Some(address) = address_of(value) else { return Ok(String::new()) };
    match name.to_lowercase().as_str() {
        "address" | "host" => Ok(address.ip.to_string()),
        "name" => Ok(address.interface),
        "type" => Ok(if address.ip.is_ipv4() { "IPv4" } else { "IPv6" }.to_owned()),
        "string" => Ok(format!("{}/{}", address.ip, address.prefix_len)),
        "mask_bits" => Ok(address.prefix_len.to_string()),
        other => Err(format!("an address has no attribute {other:?} here").into()),
    }
}

/// Keeps the addresses for which a selector holds, or the others.
fn selected(m: &mut Machine<'_>, a: &Arguments, keeps: bool) -> Result<Value, Stop> {
    let mut kept = Vec::new();
    for item in a.items(2) {
        let Some(address) = address_of(item) else { continue };
        if holds(m, &address, a.text(0), a.text(1))? == keeps {
            kept.push(item.clone());
        }
    }
    Ok(Value::list_of(ADDRESSES, kept))
}

fn holds(
    m: &mut Machine<'_>,
    address: &HostAddress,
    selector: &str,
    wanted: &str,
) -> Result<bool, Stop> {
    let ip = address.ip;
    let mut words = wanted.split('|');
    Ok(match selector.to_lowercase().as_str() {
        "name" => m.regex(wanted)?.matches(&address.interface),
        "address" => m.regex(wanted)?.matches(&ip.to_string()),
        "size" => address.prefix_len.to_string() == wanted.trim_start_matches('/'),
        "type" => words.any(|word| match word.to_lowercase().as_str() {
            "ipv4" => ip.is_ipv4(),
            "ipv6" => ip.is_ipv6(),
            other => other == "ip",
        }),
        "flag" | "flags" => words.any(|word| match word.to_lowercase().as_str() {
            "forwardable" => is_forwardable(ip),
            "loopback" => ip.is_loopback(),
            "global unicast" => !ip.is_loopback() && !ip.is_multicast(),
            // The system lists addresses of interfaces that are up.
            other => other == "up",
        }),
        "rfc" | "rfcs" => words.any(|word| match word {
            "1918" => matches!(ip, IpAddr::V4(ip) if ip.is_private()),
            "4193" => matches!(ip, IpAddr::V6(ip) if ip.is_unique_local()),
            other => other == "6890" && (is_private(ip) || !is_forwardable(ip)),
        }),
        "network" => {
            let (network, len) = wanted.split_once('/').ok_or("a network needs a length: /24")?;
            let network: IpAddr = network.parse()?;
            let len: u32 = len.parse()?;
            is_within(ip, network, len)
        }
        other => return Err(format!("there is no selector {other:?}").into()),
    })
}

/// Sorts addresses. `sort "default,-size"` compares by each name in turn, descending after a `-`.
fn sort(_: &mut Machine<'_>, a: &Arguments) -> Result<Value, Stop> {
    let clauses: Vec<&str> = a.text(0).split(',').map(str::trim).collect();
    let name = |clause: &str| clause.trim_start_matches(['+', '-']).to_lowercase();
    let known = ["address", "default", "name", "private", "size", "type"];
    if let Some(clause) = clauses.iter().find(|clause| !known.contains(&&*name(clause))) {
        return Err(format!("addresses can't be sorted by {clause:?}").into());
    }
    let compare = |a: &HostAddress, b: &HostAddress, clause: &str| {
        let order = match name(clause).as_str() {
            "address" => a.ip.cmp(&b.ip),
            "default" => b.is_default.cmp(&a.is_default),
            "name" => a.interface.cmp(&b.interface),
            "private" => is_private(b.ip).cmp(&is_private(a.ip)),
            "size" => a.prefix_len.cmp(&b.prefix_len),
            _ => a.ip.is_ipv6().cmp(&b.ip.is_ipv6()),
        };
        if clause.starts_with('-') { order.reverse() } else { order }
    };
    let addresses: Vec<HostAddress> = a.items(1).iter().filter_map(address_of).collect();
    let addresses = sorted(&addresses, |a, b| {
        clauses.iter().fold(Ordering::Equal, |order, clause| order.then(compare(a, b, clause)))
    });
    Ok(to_value(&addresses))
}
