//! Template functions that read files, time and addresses of the machine.

use std::net::IpAddr;
use std::sync::Arc;

use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};
use minijinja::value::{Kwargs, Rest};
use minijinja::{Environment, Error, Value, context};

use super::binary::{self, Origin, tracker};
use super::dependencies::Session;
use super::error::fail;
use super::host::{HostAddress, is_within};
use super::sort::sorted;

/// As consul-template's `timestamp`.
const RFC3339: &str = "%Y-%m-%dT%H:%M:%SZ";
const RFC3339_WITH_OFFSET: &str = "%Y-%m-%dT%H:%M:%S%:z";

pub(super) fn install(engine: &mut Environment<'static>, session: &Arc<Session>) {
    let s = session.clone();
    engine.add_function("file", move |path: &str| file(&s, path));
    let s = session.clone();
    engine.add_function("file_exists", move |path: &str| s.host.exists(path));
    let s = session.clone();
    engine.add_function("now", move |format: Option<&str>, options: Kwargs| {
        now(&s, format, &options)
    });
    let s = session.clone();
    engine.add_function("addresses", move || addresses(&s));
    let s = session.clone();
    engine.add_function("host_ip", move |interface: Option<&str>| host_ip(&s, interface));
    let s = session.clone();
    engine.add_function("lookup_ip", move |name: &str| lookup_ip(&s, name));
    let s = session.clone();
    engine.add_function("plugin", move |command: Rest<String>| plugin(&s, &command));
    let s = session.clone();
    engine.add_function("datacenters", move |only_readable: Option<bool>| {
        s.datacenters(only_readable.unwrap_or(false)).map_err(fail)
    });
    engine.add_test("in_network", in_network);
}

fn file(session: &Session, path: &str) -> Result<Value, Error> {
    Ok(binary::string(session.host.read_file(path).map_err(fail)?, || Origin::file(path)))
}

fn plugin(session: &Session, argv: &[String]) -> Result<Value, Error> {
    // The program must not run with an argument that lost its bytes.
    tracker::check()?;
    let output = session.run_plugin(argv).map_err(fail)?;
    Ok(binary::string(output, || Origin::program(argv.first().map_or("", String::as_str))))
}

/// Returns the time of the rendering: `now("%Y-%m-%d", zone="Europe/Berlin")`.
fn now(session: &Session, format: Option<&str>, options: &Kwargs) -> Result<String, Error> {
    let zone: Option<&str> = options.get("zone")?;
    options.assert_all_used()?;
    let default = if zone.is_some() { RFC3339_WITH_OFFSET } else { RFC3339 };
    let since = SignedDuration::try_from(session.host.now()).map_err(fail)?;
    let time = Timestamp::from_duration(since).map_err(fail)?;
    let zone = zone.map_or(Ok(TimeZone::UTC), |zone| time_zone(session, zone))?;
    let time = time.to_zoned_datetime(zone);
    jiff::fmt::strtime::format(format.unwrap_or(default), &time).map_err(fail)
}

/// Returns a zone by its name, or by its offset from UTC: `+02:00`.
fn time_zone(session: &Session, name: &str) -> Result<TimeZone, Error> {
    if name == "UTC" {
        return Ok(TimeZone::UTC);
    }
    if let Some(digits) = name.strip_prefix(['+', '-']) {
        let seconds = offset(digits).ok_or_else(|| {
            fail(format!("zone={name:?}: use a name such as \"Europe/Berlin\", or \"+02:00\""))
        })?;
        let seconds = if name.starts_with('-') { -seconds } else { seconds };
        return Ok(TimeZone::fixed(Offset::from_seconds(seconds).map_err(fail)?));
    }
    let data = session.host.time_zone(name).map_err(fail)?;
    TimeZone::tzif(name, &data).map_err(fail)
}

/// Returns the seconds of `02:00`.
fn offset(text: &str) -> Option<i32> {
    let (hours, minutes) = text.split_once(':')?;
    let number = |text: &str| text.parse::<u8>().ok().map(i32::from);
    Some(number(hours)? * 3600 + number(minutes)? * 60)
}

/// Returns the addresses of all interfaces but the loopback.
fn addresses(session: &Session) -> Result<Value, Error> {
    let all = session.host.addresses().map_err(fail)?;
    let others = all.iter().filter(|address| !address.ip.is_loopback());
    Ok(others
        .map(|address| {
            context! {
                interface => &*address.interface,
                address => address.ip.to_string(),
                prefix_len => address.prefix_len,
                is_default => address.is_default,
                is_private => is_private(address.ip),
            }
        })
        .collect())
}

fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_private(),
        IpAddr::V6(ip) => ip.is_unique_local(),
    }
}

/// Returns the address from which the machine reaches others, or the first one of an interface.
fn host_ip(session: &Session, interface: Option<&str>) -> Result<String, Error> {
    let all = session.host.addresses().map_err(fail)?;
    let is_wanted = |address: &&HostAddress| match interface {
        Some(interface) => address.interface == interface && !is_of_link(address.ip),
        None => address.is_default,
    };
    let found = all.iter().filter(is_wanted).min_by_key(|address| address.ip.is_ipv6());
    found.map(|address| address.ip.to_string()).ok_or_else(|| match interface {
        Some(interface) => fail(format!("the interface {interface:?} has no address")),
        None => fail("there is no default route: specify an interface, as in host_ip(\"eth0\")"),
    })
}

/// A link-local address of IPv6 is only valid together with its interface.
fn is_of_link(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
}

/// Returns the addresses of a host name in a fixed order: resolvers rotate them.
fn lookup_ip(session: &Session, name: &str) -> Result<Vec<String>, Error> {
    let mut found = sorted(&session.host.lookup(name).map_err(fail)?, Ord::cmp);
    found.dedup();
    Ok(found.iter().map(ToString::to_string).collect())
}

/// `address is in_network("10.0.0.0/8")`
fn in_network(address: &str, network: &str) -> Result<bool, Error> {
    let invalid =
        || fail(format!("in_network: {network:?} is not a network such as \"10.0.0.0/8\""));
    let (base, len) = network.split_once('/').ok_or_else(invalid)?;
    let base: IpAddr = base.parse().map_err(|_| invalid())?;
    let len: u32 = len.parse().map_err(|_| invalid())?;
    let max_len = if base.is_ipv4() { 32 } else { 128 };
    if len > max_len {
        return Err(invalid());
    }
    Ok(address.parse().is_ok_and(|ip| is_within(ip, base, len)))
}
