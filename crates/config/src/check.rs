//! The schema of a health check under `services[].checks`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;

use remora_model::{CheckDef, CheckKind, Flaps, Health, HttpTarget, Target, TlsTarget, limits};

use super::error::{ConfigError, Result};
use super::value_types::Period;

const INTERVAL: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(2);
const KINDS: &str = "http, tcp, udp, grpc, h2ping, exec, alias and ttl";

/// A check as written. Exactly one of `KINDS` must be set. Consul's keys are accepted too.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawCheck {
    #[serde(alias = "check_id")]
    id: Option<String>,
    name: Option<String>,
    notes: Option<String>,
    http: Option<String>,
    tcp: Option<String>,
    udp: Option<String>,
    grpc: Option<String>,
    h2ping: Option<String>,
    #[serde(alias = "args", alias = "script_args")]
    exec: Option<Vec<String>>,
    alias: Option<RawAlias>,
    ttl: Option<Period>,
    method: Option<String>,
    #[serde(alias = "header")]
    headers: Option<BTreeMap<String, Vec<String>>>,
    body: Option<String>,
    redirects: Option<bool>,
    #[serde(alias = "tcp_use_tls", alias = "grpc_use_tls", alias = "h2ping_use_tls")]
    tls: Option<bool>,
    tls_server_name: Option<String>,
    tls_skip_verify: Option<bool>,
    interval: Option<Period>,
    timeout: Option<Period>,
    #[serde(alias = "success_before_passing")]
    rise: Option<u32>,
    #[serde(alias = "failures_before_warning")]
    warn: Option<u32>,
    #[serde(alias = "failures_before_critical")]
    fall: Option<u32>,
    #[serde(alias = "status")]
    initial: Option<Health>,
    #[serde(alias = "output_max_size")]
    output_max: Option<usize>,
    #[serde(alias = "deregister_critical_service_after")]
    deregister_after: Option<Period>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawAlias {
    service: Option<String>,
    node: Option<String>,
}

/// A valid check. An id or a name that was left out is empty, and the owner fills it in.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "RawCheck")]
pub struct Check(pub CheckDef);

impl TryFrom<RawCheck> for Check {
    type Error = String;

    fn try_from(raw: RawCheck) -> Result<Self, Self::Error> {
        let id = raw.id.as_deref().unwrap_or_default();
        let name = raw.name.as_deref().unwrap_or_default();
        let mut def = CheckDef::new(id, name, raw.kind()?);
        def.flaps = raw.flaps()?;
        def.notes = raw.notes.unwrap_or_default();
        def.initial = raw.initial.unwrap_or(Health::Critical);
        def.output_max = raw.output_max.unwrap_or(limits::CHECK_OUTPUT);
        if !(1..=limits::CHECK_OUTPUT).contains(&def.output_max) {
            return Err(format!("output_max: must be 1 to {} bytes", limits::CHECK_OUTPUT));
        }
        def.deregister_after = raw.deregister_after.map(|period| period.0);
        Ok(Check(def))
    }
}

impl RawCheck {
    fn flaps(&self) -> Result<Flaps, String> {
        let (rise, fall) = (self.rise.unwrap_or(1), self.fall.unwrap_or(1));
        if rise == 0 || fall == 0 || self.warn == Some(0) {
            return Err("rise, warn and fall must be at least 1".to_owned());
        }
        if self.warn.is_some_and(|warn| warn > fall) {
            return Err("warn: a check warns before it turns critical: at most fall".to_owned());
        }
        Ok(Flaps { rise, warn: self.warn, fall })
    }

    fn kind(&self) -> Result<CheckKind, String> {
        let kinds = [
            self.http.is_some(),
            self.tcp.is_some(),
            self.udp.is_some(),
            self.grpc.is_some(),
            self.h2ping.is_some(),
            self.exec.is_some(),
            self.alias.is_some(),
            self.ttl.is_some(),
        ];
        match kinds.iter().filter(|given| **given).count() {
            0 => return Err(format!("a check needs one of {KINDS}")),
            1 => {}
            _ => return Err(format!("a check takes only one of {KINDS}")),
        }
        self.check_combination()?;
        if let Some(ttl) = self.ttl {
            return Ok(CheckKind::Ttl { ttl: ttl.0 });
        }
        if let Some(RawAlias { service, node }) = &self.alias {
            let (service, node) = (service.as_deref(), node.as_deref());
            if service.is_none() && node.is_none() {
                return Err("alias: needs a service (its id), a node, or both".to_owned());
            }
            let (node, service) = (node.map(Into::into), service.map(Into::into));
            return Ok(CheckKind::Alias { node, service });
        }
        let interval = self.interval.map_or(INTERVAL, |period| period.0);
        let timeout = self.timeout.map_or(TIMEOUT.min(interval), |period| period.0);
        Ok(CheckKind::probe(self.target().map_err(|error| error.to_string())?, interval, timeout))
    }

    /// Rejects settings that the check's kind does not have.
    fn check_combination(&self) -> Result<(), String> {
        let request = self.method.is_some() || self.headers.is_some() || self.body.is_some();
        if (request || self.redirects.is_some()) && self.http.is_none() {
            return Err("method, headers, body and redirects belong to an http check".to_owned());
        }
        if self.tls.is_some() && self.tcp.is_none() && self.grpc.is_none() && self.h2ping.is_none()
        {
            return Err("tls belongs to a tcp, grpc or h2ping check".to_owned());
        }
        let verification = self.tls_server_name.is_some() || self.tls_skip_verify.is_some();
        let uses_tls = self.http.is_some() || self.tls == Some(true);
        if verification && !uses_tls {
            return Err("tls_server_name and tls_skip_verify belong to a check over TLS: an http \
                        check, or one with tls: true"
                .to_owned());
        }
        let probes = self.interval.is_some() || self.timeout.is_some();
        if probes && self.ttl.is_some() {
            let why = "a ttl check is reported by the app: it has no interval or timeout";
            return Err(why.to_owned());
        }
        if probes && self.alias.is_some() {
            let why = "an alias follows other checks: it has no interval or timeout";
            return Err(why.to_owned());
        }
        Ok(())
    }

    fn target(&self) -> Result<Target> {
        let tls_target = TlsTarget {
            server_name: self.tls_server_name.clone(),
            skip_verify: self.tls_skip_verify.unwrap_or(false),
        };
        let tls = (self.tls == Some(true)).then(|| tls_target.clone());
        if let Some(url) = &self.http {
            let scheme = url.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
            if !matches!(scheme.as_deref(), Some("http" | "https"))
                || http::Uri::try_from(url.as_str()).is_err()
            {
                let why = format!("{url:?} is not an http:// or https:// URL");
                return Err(ConfigError::setting("http", why));
            }
            return Ok(Target::Http(HttpTarget {
                method: self.method.clone().unwrap_or_else(|| "GET".to_owned()),
                headers: self.headers.clone().unwrap_or_default(),
                body: self.body.clone().unwrap_or_default(),
                redirects: self.redirects.unwrap_or(true),
                tls: tls_target,
                ..HttpTarget::get(url)
            }));
        }
        if let Some(argv) = &self.exec {
            if argv.first().is_none_or(String::is_empty) {
                return Err(ConfigError::setting("exec", "needs a program, then its arguments"));
            }
            return Ok(Target::Exec { argv: argv.clone() });
        }
        if let Some(whole) = &self.grpc {
            let (address, service) = whole.split_once('/').unwrap_or((whole, ""));
            let (address, service) = (host_port("grpc", address)?, service.to_owned());
            return Ok(Target::Grpc { address, service, tls });
        }
        if let Some(address) = &self.udp {
            return Ok(Target::Udp { address: host_port("udp", address)? });
        }
        if let Some(address) = &self.h2ping {
            return Ok(Target::H2Ping { address: host_port("h2ping", address)?, tls });
        }
        let address = host_port("tcp", self.tcp.as_deref().unwrap_or_default())?;
        Ok(Target::Tcp { address, tls })
    }
}

fn host_port(key: &str, address: &str) -> Result<String> {
    // As in Consul, an empty host is this machine, and the port may be a name such as `https`.
    let (_, port) = address.rsplit_once(':').unwrap_or_default();
    let is_name = port.starts_with(|c: char| c.is_ascii_alphabetic())
        && port.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    if !is_name && port.parse::<u16>().is_err() {
        return Err(ConfigError::setting(key, format!("{address:?} is not host:port")));
    }
    Ok(address.to_owned())
}
