//! The `http` section of the config, resolved.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use remora_cluster::ConfiguredRole;
use remora_identity::{ApiAuthority, ApiIssuer, Key};
use remora_tls::{CertificateSource, TlsFiles, read_private_key};

use super::error::{ConfigError, Result, check_exposure};
use super::resolved::HttpConfig;
use super::schema::{HttpSection, TlsSection};
use super::upstream::UpstreamSection;
use super::value_types::HttpListen;

const HTTP: [SocketAddr; 2] = [
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8500),
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 2379),
];

pub(super) fn addresses(section: &HttpSection) -> Vec<HttpListen> {
    section.listen.clone().unwrap_or_else(|| HTTP.map(HttpListen::Plain).to_vec())
}

/// Checks that listeners and TLS settings fit each other.
pub(super) fn check(section: &HttpSection, upstreams: &[UpstreamSection]) -> Result<()> {
    let listen = addresses(section);
    let apis = listen.iter().enumerate().map(|(i, it)| (format!("http.listen[{i}]"), it));
    let metrics = section.metrics_listen.iter().enumerate();
    for (key, listen) in
        apis.chain(metrics.map(|(i, it)| (format!("http.metrics_listen[{i}]"), it)))
    {
        match listen {
            HttpListen::Plain(addr) => {
                let allow = "https:// with http.tls secures it, `http.insecure: true` allows it";
                check_exposure(&key, *addr, section.insecure, allow)?;
            }
            HttpListen::Secure(_) if section.tls.is_none() => {
                let message =
                    "https:// needs http.tls: { cert: FILE, key: FILE } or { auto: true }";
                return Err(ConfigError::setting(key, message));
            }
            HttpListen::Secure(_) | HttpListen::Unix(_) => {}
        }
    }
    let is_secure = |listen: &HttpListen| matches!(listen, HttpListen::Secure(_));
    let secure_upstream = upstreams.iter().position(|upstream| is_secure(&upstream.listen));
    if let Some(i) = secure_upstream
        && section.tls.is_none()
    {
        let message = "https:// needs http.tls: { cert: FILE, key: FILE }";
        return Err(ConfigError::setting(format!("upstreams[{i}].listen"), message));
    }
    let is_used =
        secure_upstream.is_some() || listen.iter().chain(&section.metrics_listen).any(is_secure);
    if section.tls.is_some() && !is_used {
        let message = "no address of http.listen begins with https://, so it secures nothing";
        return Err(ConfigError::setting("http.tls", message));
    }
    if section.tls.as_ref().is_some_and(|tls| tls.client_crl.is_some() && tls.client_ca.is_none()) {
        let message = "needs http.tls.client_ca: without it no client presents a certificate";
        return Err(ConfigError::setting("http.tls.client_crl", message));
    }
    Ok(())
}

pub(super) fn resolve(section: &HttpSection, agent: &remora_cluster::Config) -> Result<HttpConfig> {
    let automatic = section.tls.as_ref().filter(|tls| tls.auto);
    let issuer = automatic.map(|tls| issuer(section, tls, agent).map(Arc::new)).transpose()?;
    Ok(HttpConfig {
        listen: addresses(section),
        metrics_listen: section.metrics_listen.clone(),
        tls: section.tls.clone().map(|tls| tls_files(tls, issuer.clone())).transpose()?,
        issuer,
        hosts: section.hosts.clone(),
        ui: section.ui.unwrap_or(true),
        audit_log: section.audit_log.clone(),
        control_socket: section.control_socket.clone(),
        require_token: section.require_token,
    })
}

fn tls_files(tls: TlsSection, issuer: Option<Arc<ApiIssuer>>) -> Result<TlsFiles> {
    let certificate = match (tls.cert, tls.key, issuer) {
        (_, _, None) if tls.ca_key.is_some() => {
            return Err(ConfigError::setting("http.tls.ca_key", "needs http.tls.auto: true"));
        }
        (Some(cert), Some(key), None) => CertificateSource::Files { cert, key },
        (None, None, Some(issuer)) => CertificateSource::Issuer(issuer),
        _ => {
            return Err(ConfigError::setting(
                "http.tls",
                "needs either `cert` and `key`, or `auto: true`",
            ));
        }
    };
    Ok(TlsFiles { certificate, client_ca: tls.client_ca, client_crl: tls.client_crl })
}

fn issuer(
    section: &HttpSection,
    tls: &TlsSection,
    agent: &remora_cluster::Config,
) -> Result<ApiIssuer> {
    // An agent that joins nobody bootstraps a cluster, and so is a server.
    if agent.role != ConfiguredRole::Server && !agent.join.is_empty() {
        let why = "needs `role: server`: other agents must not pass as servers";
        return Err(ConfigError::setting("http.tls.auto", why));
    }
    let mut names = BTreeSet::from(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
    let bound = addresses(section).into_iter().filter_map(|listen| listen.addr());
    let ips = bound.chain([agent.advertise]).map(|addr| addr.ip());
    names.extend(ips.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()));
    names.extend(Some(agent.name.to_string()).filter(|name| is_host(name)));
    for (i, host) in section.hosts.iter().enumerate() {
        let host = host.trim_end_matches('.');
        if !is_host(host) {
            let why = format!("{host:?} is neither a host name nor an IP address");
            return Err(ConfigError::setting(format!("http.hosts[{i}]"), why));
        }
        names.insert(host.to_owned());
    }
    let authority = tls.ca_key.as_deref().map(read_authority).transpose()?;
    ApiIssuer::new(names.into_iter().collect(), agent.lifetimes, authority)
        .map_err(|error| ConfigError::setting("http.tls.auto", error))
}

/// Returns whether a certificate can be issued for this name.
pub fn is_host(name: &str) -> bool {
    rustls::pki_types::ServerName::try_from(name).is_ok()
}

pub(super) fn read_authority(file: &Path) -> Result<ApiAuthority> {
    let key = read_private_key("ca_key", file);
    let key = key.map_err(|error| ConfigError::setting("http.tls", error))?;
    Key::from_pkcs8(&key).and_then(ApiAuthority::new).map_err(|error| {
        ConfigError::setting("http.tls.ca_key", format!("{}: {error}", file.display()))
    })
}
