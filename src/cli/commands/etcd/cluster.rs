//! Translates etcd's peer URLs and initial cluster.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result, bail};
use serde_json::{Value, json};

use super::listeners::{host_of, listen_address, split_url};
use super::settings::Settings;
use super::translate::Host;

const PEER_PORT: u16 = 2380;
/// A smaller initial cluster keeps Remora's default, so that added members vote.
const MIN_VOTERS: usize = 3;

/// How a server with an empty data directory becomes a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    /// It bootstraps a cluster of one.
    Alone,
    /// It bootstraps a cluster with the other initial members.
    Together,
    /// It joins a running cluster.
    Join,
    /// It cannot: the cluster exists, and no other member is known.
    Restart,
}

/// Returns the section `cluster`.
pub(super) fn section(settings: &Settings, name: &str, host: &impl Host) -> Result<(Value, Start)> {
    let members = initial_members(settings).context("--initial-cluster")?;
    let count = members.iter().map(|member| member.0).collect::<BTreeSet<_>>().len();
    let own = members.iter().find(|member| member.0 == name).map(|member| member.1);
    if own.is_none() && count > 0 {
        bail!("--initial-cluster has no member {name:?}: add it, or correct --name");
    }
    let start = match settings.text("initial-cluster-state").unwrap_or("new") {
        "new" if count > 1 => Start::Together,
        "new" => Start::Alone,
        "existing" if count > 1 => Start::Join,
        "existing" => Start::Restart,
        other => bail!("--initial-cluster-state: {other:?} is neither new nor existing"),
    };
    let advertised = match settings.list("initial-advertise-peer-urls").first() {
        Some(url) => Some(split_url(url).context("--initial-advertise-peer-urls")?.1),
        None => own,
    };
    let bind = bind(settings, advertised).context("--listen-peer-urls")?;
    let advertise = advertised.and_then(|address| advertise(address, bind, host));
    let others = members.iter().filter(|member| member.0 != name);
    let join: Vec<&str> = others.map(|member| member.1).collect();
    let mut section = json!({ "bind": bind, "advertise": advertise, "join": join });
    if start == Start::Together {
        section["expect"] = json!(count);
        if count > MIN_VOTERS {
            section["voters"] = json!(count);
        }
    }
    Ok((section, start))
}

/// Returns the names and addresses. A member with several URLs appears once for each.
fn initial_members(settings: &Settings) -> Result<Vec<(&str, &str)>> {
    let mut members = Vec::new();
    for entry in settings.list("initial-cluster") {
        let (name, url) =
            entry.split_once('=').with_context(|| format!("{entry:?} is not NAME=URL"))?;
        members.push((name, split_url(url)?.1));
    }
    Ok(members)
}

/// Chooses the one peer listener: the advertised one, or else one that other hosts can reach.
fn bind(settings: &Settings, advertised: Option<&str>) -> Result<SocketAddr> {
    let urls = settings.list("listen-peer-urls").into_iter();
    let addresses = urls.map(listen_address).collect::<Result<Vec<_>>>()?;
    let advertised = advertised.and_then(|address| address.parse().ok());
    let best = addresses
        .into_iter()
        .min_by_key(|&address| (Some(address) != advertised, remora_net::is_loopback(address)));
    Ok(best.unwrap_or(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), PEER_PORT)))
}

/// Returns the IP address and port to advertise. `None` leaves the choice to the agent, which takes
/// the listener's address or that of the default route.
fn advertise(address: &str, bind: SocketAddr, host: &impl Host) -> Option<SocketAddr> {
    let port = address.rsplit_once(':')?.1.parse().ok()?;
    let name = host_of(address);
    let ip = match name.parse::<IpAddr>() {
        Ok(ip) => ip,
        Err(_) if !bind.ip().is_unspecified() => bind.ip(),
        Err(_) if name == "localhost" => Ipv4Addr::LOCALHOST.into(),
        // /etc/hosts may map the host's own name to loopback, which no other host can use.
        Err(_) => host
            .resolve(name)
            .into_iter()
            .find(|ip| !ip.is_loopback() && (ip.is_ipv4() || bind.is_ipv6()))?,
    };
    (!ip.is_unspecified()).then_some(SocketAddr::new(ip, port))
}
