//! Resolves `host:port` as the host does.
//!
//! hickory-resolver (0.26.4) reads `/etc/resolv.conf` and `/etc/hosts` only when it is built, and
//! ignores `rotate` and `use-vc`. `name_servers` says what else it lacks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::LazyLock;
use std::time::Duration;

use futures::future::{BoxFuture, select};
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use tokio::time::timeout;

use crate::connect::HEAD_START;
use crate::interfaces::route_source;
use crate::name_servers::AskError;
use crate::resolv_conf::{HostDns, Settings, absolute};

/// The resolver of this machine. Like libc, it keeps its servers for the whole process.
static HOST: LazyLock<Resolver> = LazyLock::new(|| Resolver {
    hosts: PathBuf::from("/etc/hosts"),
    dns: HostDns::new(Vec::new(), Duration::MAX),
});

/// The name cannot be resolved at the moment.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{name:?} cannot be resolved: {why}")]
pub struct ResolveError {
    pub name: String,
    pub why: String,
}

/// Why a host has no address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LookupError {
    #[error("no such host")]
    NoSuchHost,
    #[error(transparent)]
    Server(AskError),
}

/// Returns all addresses of `host:port`, those first that this machine has a route to. An IP
/// address is returned as it is. Takes as long as `/etc/resolv.conf` allows.
pub async fn resolve(name: &str) -> Result<Vec<SocketAddr>, ResolveError> {
    let failed = |why: String| ResolveError { name: name.to_owned(), why };
    if let Ok(addr) = name.parse() {
        return Ok(vec![addr]);
    }
    let (host, port) =
        name.rsplit_once(':').ok_or_else(|| failed("it has no port: use host:port".to_owned()))?;
    let port: u16 = port.parse().map_err(|_| failed(format!("{port:?} is not a port")))?;
    let found = HOST.addresses(host).await.map_err(|error| failed(error.to_string()))?;
    Ok(found.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
}

/// The sources of addresses.
pub(crate) struct Resolver {
    pub hosts: PathBuf,
    pub dns: HostDns,
}

impl Resolver {
    /// Boxed, so that the crates that resolve names share one copy of the DNS client.
    pub(crate) fn addresses<'a>(
        &'a self,
        host: &'a str,
    ) -> BoxFuture<'a, Result<Vec<IpAddr>, LookupError>> {
        Box::pin(async move {
            if is_localhost(host) {
                return Ok(loopback());
            }
            let listed = in_hosts_file(&self.hosts, host);
            if !listed.is_empty() {
                return Ok(interleave_families(listed));
            }
            let settings = self.dns.settings();
            let mut failure = None;
            for name in candidates(host, &settings) {
                match addresses_of(&name, &settings).await {
                    Ok(found) if found.is_empty() => {}
                    Ok(found) => return Ok(interleave_families(found)),
                    // A server that does not respond for one name does not respond for the next one
                    // either.
                    Err(error @ (AskError::Silent(_) | AskError::Unreachable(..))) => {
                        return Err(LookupError::Server(error));
                    }
                    Err(error) => _ = failure.get_or_insert(error),
                }
            }
            Err(failure.map_or(LookupError::NoSuchHost, LookupError::Server))
        })
    }
}

/// Returns whether the name is `localhost` or below it (RFC 6761, section 6.3).
fn is_localhost(host: &str) -> bool {
    let host = host.trim_end_matches('.');
    let last = host.rsplit('.').next().unwrap_or(host);
    last.eq_ignore_ascii_case("localhost")
}

/// Returns the addresses of `localhost`: an app may listen at either. The second one is left out if
/// this machine has no IPv6, because its error would hide why the first one fails.
fn loopback() -> Vec<IpAddr> {
    let mut ips = vec![Ipv4Addr::LOCALHOST.into()];
    if UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
        ips.push(Ipv6Addr::LOCALHOST.into());
    }
    ips
}

/// Returns the addresses of the host in the hosts file.
fn in_hosts_file(file: &Path, host: &str) -> Vec<IpAddr> {
    let text = std::fs::read(file).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let host = host.trim_end_matches('.');
    let mut found = Vec::new();
    for line in text.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let Some(Ok(ip)) = words.next().map(str::parse::<IpAddr>) else { continue };
        if words.any(|name| name.eq_ignore_ascii_case(host)) && !found.contains(&ip) {
            found.push(ip);
        }
    }
    found
}

/// Returns the names to look up for a host, in order: the name as it is, and the name below each
/// domain of `search`.
pub(crate) fn candidates(host: &str, settings: &Settings) -> Vec<Name> {
    let Some(name) = absolute(host) else { return Vec::new() };
    if host.ends_with('.') {
        return vec![name];
    }
    let below = |domain: &Name| name.clone().append_name(domain).ok();
    let mut names: Vec<Name> = settings.search.iter().filter_map(below).collect();
    let dots = host.matches('.').count();
    let place = if dots >= settings.ndots { 0 } else { names.len() };
    if !names.contains(&name) {
        names.insert(place, name);
    }
    names
}

/// Looks up the addresses of one name. Returns none if it has no address or does not exist.
async fn addresses_of(name: &Name, settings: &Settings) -> Result<Vec<IpAddr>, AskError> {
    let ask = async |kind| {
        let mut query = Message::query();
        query.metadata.recursion_desired = true;
        query.add_query(Query::query(name.clone(), kind));
        let answer = settings.servers.ask(&query).await?;
        let exists = answer.metadata.response_code != ResponseCode::NXDomain;
        let ips = answer.answers.iter().filter_map(|record| record.data.ip_addr());
        Ok::<_, AskError>((exists, ips.collect::<Vec<IpAddr>>()))
    };
    if !settings.ipv6 {
        return ask(RecordType::A).await.map(|(_, ips)| ips);
    }
    let (a, aaaa) = (pin!(ask(RecordType::A)), pin!(ask(RecordType::AAAA)));
    let (first, other) = select(a, aaaa).await.factor_first();
    let other = other.into_inner();
    match first {
        Ok((false, _)) => Ok(Vec::new()),
        // Some servers never answer queries for one of the families (RFC 8305, section 3).
        Ok((true, mut ips)) if !ips.is_empty() => {
            if let Ok(Ok((_, more))) = timeout(HEAD_START, other).await {
                ips.extend(more);
            }
            Ok(ips)
        }
        Ok(_) => other.await.map(|(_, ips)| ips),
        Err(failure) => match other.await {
            Ok((exists, ips)) if !exists || !ips.is_empty() => Ok(ips),
            _ => Err(failure),
        },
    }
}

/// Alternates between both address families (RFC 8305, section 4). Addresses without a route from
/// this machine come last.
fn interleave_families(ips: Vec<IpAddr>) -> Vec<IpAddr> {
    let (near, far): (Vec<IpAddr>, Vec<IpAddr>) =
        ips.into_iter().partition(|ip| route_source(*ip).is_ok());
    let (v6, v4): (Vec<IpAddr>, Vec<IpAddr>) = near.into_iter().partition(IpAddr::is_ipv6);
    let (mut v6, mut v4) = (v6.into_iter(), v4.into_iter());
    let mut ordered = Vec::new();
    for _ in 0..v6.len().max(v4.len()) {
        ordered.extend(v6.next());
        ordered.extend(v4.next());
    }
    ordered.extend(far);
    ordered
}
