//! Translates etcd's client URLs and their TLS settings.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, bail};
use serde_json::{Value, json};

use remora_config::{HttpListen, Listen};

use super::settings::Settings;

const TLS_FLAGS: [&str; 8] = [
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "client-cert-auth",
    "client-crl-file",
    "auto-tls",
    "cipher-suites",
    "tls-min-version",
];

/// The suites that Remora offers for TLS 1.2. Go also knows two of them without the `_SHA256`.
const CIPHER_SUITES: [&str; 6] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

/// Splits `http[s]://host:port` into scheme and address.
pub(super) fn split_url(url: &str) -> Result<(&str, &str)> {
    let parts = url.trim_end_matches('/').split_once("://").filter(|(scheme, address)| {
        let port = address.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
        matches!(*scheme, "http" | "https") && matches!(port, Some(Ok(_)))
    });
    parts.with_context(|| format!("{url:?} is not a URL like http://HOST:PORT"))
}

/// Returns the host of `host:port`, without the brackets of an IPv6 address.
pub(super) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// Returns the address of a URL to listen on. As in etcd, the only host name is `localhost`.
pub(super) fn listen_address(url: &str) -> Result<SocketAddr> {
    let listen = split_url(url)?.1.parse::<Listen>().ok();
    Ok(listen.with_context(|| format!("{url:?}: the host must be an IP address or localhost"))?.0)
}

/// Translates a URL into an entry of `http.listen`.
fn listener(flag: &'static str, url: &str) -> Result<String> {
    match url.strip_prefix("unix://") {
        Some(path) if url.parse::<HttpListen>().is_ok() => Ok(format!("unix:{path}")),
        Some(_) => bail!(
            "{flag}: {url:?}: a socket needs a short absolute path, like unix:///run/etcd.sock"
        ),
        None => {
            let address = listen_address(url).context(flag)?;
            Ok(format!("{}://{address}", split_url(url)?.0))
        }
    }
}

/// Returns the section `http`.
pub(super) fn section(settings: &Settings, warnings: &mut Vec<String>) -> Result<Value> {
    let mut urls = settings.list("listen-client-urls");
    if urls.is_empty() {
        urls.push(if settings.is_bitnami {
            "http://0.0.0.0:2379"
        } else {
            "http://localhost:2379"
        });
    }
    let http_urls = settings.list("listen-client-http-urls");
    let urls = urls.into_iter().map(|url| ("--listen-client-urls", url));
    let http_urls = http_urls.into_iter().map(|url| ("--listen-client-http-urls", url));
    let mut listen = Vec::new();
    for (flag, url) in urls.chain(http_urls) {
        let listener = listener(flag, url)?;
        if !listen.contains(&listener) {
            listen.push(listener);
        }
    }
    let metrics = settings.list("listen-metrics-urls").into_iter();
    let metrics: Vec<_> =
        metrics.map(|url| listener("--listen-metrics-urls", url)).collect::<Result<_>>()?;
    let insecure = listen.iter().chain(&metrics).any(|listener| {
        matches!(listener.parse(), Ok(HttpListen::Plain(addr)) if !remora_net::is_loopback(addr))
    });
    let tls = if listen.iter().chain(&metrics).any(|listener| listener.starts_with("https://")) {
        tls(settings)?
    } else {
        let is_set = |name: &&str| settings.text(name).is_some_and(|value| value != "false");
        for name in TLS_FLAGS.into_iter().filter(is_set) {
            warnings.push(format!("--{name} has no effect: no client URL begins with https://"));
        }
        Value::Null
    };
    let advertise = settings.list("advertise-client-urls");
    let addresses = advertise.iter().filter_map(|url| split_url(url).ok());
    let hosts: Vec<&str> = addresses.map(|(_, address)| host_of(address)).collect();
    Ok(json!({
        "listen": listen,
        "metrics_listen": metrics,
        "advertise": advertise,
        "hosts": hosts,
        "insecure": insecure,
        "tls": tls,
        // etcd's users do not protect the catalog, so nobody gets it without asking for it.
        "block": ["/v1/"],
        "ui": false,
    }))
}

fn tls(settings: &Settings) -> Result<Value> {
    let (Some(cert), Some(key)) = (settings.text("cert-file"), settings.text("key-file")) else {
        bail!(
            "an https:// client URL needs --cert-file and --key-file; --auto-tls is not supported"
        );
    };
    let client_ca = settings.text("trusted-ca-file");
    for name in ["client-cert-auth", "client-crl-file"] {
        if client_ca.is_none() && settings.text(name).is_some_and(|value| value != "false") {
            bail!("--{name} needs --trusted-ca-file");
        }
    }
    if settings.text("tls-min-version").is_some_and(|version| version != "TLS1.2") {
        bail!("--tls-min-version is not supported: TLS 1.2 cannot be disabled; remove the flag");
    }
    let allowed = settings.list("cipher-suites");
    let is_allowed = |suite: &&str| {
        allowed.iter().any(|name| name == suite || Some(*name) == suite.strip_suffix("_SHA256"))
    };
    let missing: Vec<&str> = CIPHER_SUITES.into_iter().filter(|suite| !is_allowed(suite)).collect();
    if !allowed.is_empty() && !missing.is_empty() {
        bail!("--cipher-suites cannot disable a suite: remove it, or add {}", missing.join(","));
    }
    // etcd requires client certificates if it has a CA, even without --client-cert-auth.
    let client_crl = settings.text("client-crl-file");
    Ok(json!({ "cert": cert, "key": key, "client_ca": client_ca, "client_crl": client_crl }))
}
