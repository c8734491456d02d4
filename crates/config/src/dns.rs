//! The `dns` section of the config, resolved.

use std::net::{IpAddr, SocketAddr};

use super::error::{ConfigError, Result, check_count, check_exposure};
use super::schema::{DnsSection, ForwardSetting, SoaSection};
use super::value_types::{Listen, Span};

pub(super) fn dns(section: DnsSection, flags: &[Listen]) -> Result<remora_dns::Config> {
    let default = remora_dns::Config::default();
    let written = if flags.is_empty() { section.listen.as_deref() } else { Some(flags) };
    let listen = written.map_or(default.listen, |all| all.iter().map(|listen| listen.0).collect());
    for (i, addr) in listen.iter().enumerate() {
        check_exposure(
            &format!("dns.listen[{i}]"),
            *addr,
            section.insecure,
            "`dns.insecure: true` allows it",
        )?;
    }
    let workers = section.workers.unwrap_or(default.workers);
    check_count("dns.workers", workers, 64, "")?;
    let weight_scale = section.weight_scale.unwrap_or(default.weight_scale);
    check_count("dns.weight_scale", weight_scale.into(), u16::MAX.into(), "")?;
    if section.ignore_acls && section.token_file.is_some() {
        return Err(ConfigError::setting("dns.token_file", "has no effect with dns.ignore_acls"));
    }
    let ttl = section.ttl;
    Ok(remora_dns::Config {
        namespace: Default::default(),
        listen,
        insecure: section.insecure,
        domains: section.domains.unwrap_or(default.domains),
        datacenter: default.datacenter,
        node_ttl: ttl.node.map_or(default.node_ttl, |span| span.0),
        service_ttl: ttl.services.into_iter().map(|(name, span)| (name, span.0)).collect(),
        ignore_acls: section.ignore_acls,
        only_passing: section.only_passing,
        a_record_limit: section.a_record_limit,
        udp_answer_limit: section.udp_answer_limit,
        forward: forward(section.forward)?,
        soa: soa(section.soa, default.soa),
        weight_scale,
        max_stale: section.max_stale.map(|span| span.0),
        rate_limit: section.rate_limit.unwrap_or(default.rate_limit),
        workers,
    })
}

fn soa(section: SoaSection, default: remora_dns::Soa) -> remora_dns::Soa {
    let seconds =
        |span: Option<Span>, default| span.map_or(default, |span| remora_dns::seconds(span.0));
    remora_dns::Soa {
        refresh: seconds(section.refresh, default.refresh),
        retry: seconds(section.retry, default.retry),
        expire: seconds(section.expire, default.expire),
        min_ttl: seconds(section.min_ttl, default.min_ttl),
    }
}

fn forward(setting: Option<ForwardSetting>) -> Result<remora_dns::Forward> {
    let invalid = |what: &str| {
        let message = format!("{what:?} is neither `system`, `off` nor a list of IP addresses");
        ConfigError::setting("dns.forward", message)
    };
    let servers = match setting {
        None | Some(ForwardSetting::Switch(false)) => return Ok(remora_dns::Forward::Off),
        Some(ForwardSetting::Switch(true)) => return Err(invalid("on")),
        Some(ForwardSetting::Word(word)) if word == "off" => return Ok(remora_dns::Forward::Off),
        Some(ForwardSetting::Word(word)) if word == "system" => {
            return Ok(remora_dns::Forward::System);
        }
        Some(ForwardSetting::Word(word)) => return Err(invalid(&word)),
        Some(ForwardSetting::Servers(servers)) => servers,
    };
    let mut addresses = Vec::new();
    for server in &servers {
        let addr = server.parse::<SocketAddr>().ok();
        let ip = || server.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, 53));
        addresses.push(addr.or_else(ip).ok_or_else(|| invalid(server))?);
    }
    Ok(remora_dns::Forward::Servers(addresses))
}
