//! The config section `upstreams`: its schema, and its conversion into the proxy's config.

mod requests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;

use remora_model::limits;
use remora_proxy::{EVERY_SERVICE, HashOn, InstanceTls, Policy, Protocol, Target};
use remora_tls::ClientFiles;

use super::error::{ConfigError, Result, check_exposure};
use super::value_types::{HttpListen, Period, Span, given, texts};
use requests::RetrySection;

/// Default idle timeout of a UDP session, during which a client keeps its instance.
const UDP_IDLE: Duration = Duration::from_secs(60);

/// The key of a setting below its upstream, and what is wrong with it.
type Invalid = (&'static str, String);

/// An entry of `upstreams`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpstreamSection {
    pub service: String,
    pub tag: Option<String>,
    datacenter: Option<String>,
    #[serde(default, deserialize_with = "given")]
    fallback: Vec<FallbackSection>,
    pub listen: HttpListen,
    #[serde(default, deserialize_with = "given")]
    pub protocol: Protocol,
    #[serde(default, deserialize_with = "given")]
    pub balance: Policy,
    pub hash_on: Option<String>,
    pub timeout: Option<Period>,
    pub try_timeout: Option<Period>,
    pub connect_timeout: Option<Period>,
    pub retries: Option<usize>,
    retry_on: Option<RetrySection>,
    host: Option<String>,
    #[serde(default, deserialize_with = "given")]
    set_headers: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "texts")]
    remove_headers: Vec<String>,
    max_connection_age: Option<Period>,
    pub idle: Option<Period>,
    pub drain: Option<Span>,
    #[serde(default, deserialize_with = "given")]
    pub close_on_failed_check: bool,
    pub slow_start: Option<Span>,
    pub max_connections: Option<usize>,
    pub max_requests: Option<u32>,
    pub max_pending: Option<usize>,
    pub tls: Option<InstanceTlsSection>,
    #[serde(default, deserialize_with = "given")]
    pub accept_proxy: bool,
    #[serde(default, deserialize_with = "given")]
    pub send_proxy: bool,
    #[serde(default, deserialize_with = "given")]
    pub access_log: bool,
    #[serde(default, deserialize_with = "given")]
    pub insecure: bool,
}

/// An entry of an upstream's `fallback`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct FallbackSection {
    service: Option<String>,
    tag: Option<String>,
    datacenter: Option<String>,
}

/// TLS to the instances. All keys are optional: `tls: {}` verifies the instances by the system's
/// authorities.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct InstanceTlsSection {
    #[serde(alias = "ca_file")]
    pub ca: Option<PathBuf>,
    #[serde(alias = "cert_file")]
    pub cert: Option<PathBuf>,
    #[serde(alias = "key_file")]
    pub key: Option<PathBuf>,
    pub server_name: Option<String>,
    #[serde(deserialize_with = "given")]
    pub skip_verify: bool,
}

/// `datacenter` is the agent's own, or empty if it inherits that.
pub(super) fn upstreams(
    sections: Vec<UpstreamSection>,
    datacenter: &str,
) -> Result<Vec<remora_proxy::UpstreamConfig>> {
    sections.into_iter().enumerate().map(|(i, section)| section.resolve(i, datacenter)).collect()
}

/// Returns the datacenter, unless it is the `own` one.
fn linked(datacenter: Option<String>, own: &str) -> Result<Option<String>, String> {
    let linked = datacenter.filter(|name| name != own);
    linked.as_deref().map(super::datacenters::check_name).transpose()?;
    Ok(linked)
}

impl UpstreamSection {
    fn resolve(self, i: usize, own: &str) -> Result<remora_proxy::UpstreamConfig> {
        let invalid = |(key, message): Invalid| {
            ConfigError::setting(format!("upstreams[{i}].{key}"), message)
        };
        self.check().map_err(invalid)?;
        let datacenter =
            linked(self.datacenter.clone(), own).map_err(|why| invalid(("datacenter", why)))?;
        let fallback = self.fallback(datacenter.clone(), own).map_err(invalid)?;
        let headers = requests::header_rules(&self).map_err(invalid)?;
        let retry_on =
            self.retry_on.as_ref().map(RetrySection::resolve).transpose().map_err(invalid)?;
        let protocol = self.protocol;
        let hash_on = self.hash_on().ok_or_else(|| {
            let message = "write source; or, with `protocol: http`, header:NAME or cookie:NAME";
            ConfigError::setting(format!("upstreams[{i}].hash_on"), message)
        })?;
        let listen = match self.listen {
            HttpListen::Plain(addr) => {
                let allow =
                    format!("https:// secures it, `upstreams[{i}].insecure: true` allows it");
                check_exposure(&format!("upstreams[{i}].listen"), addr, self.insecure, &allow)?;
                match protocol {
                    Protocol::Udp => remora_proxy::Listen::Udp(addr),
                    Protocol::Tcp | Protocol::Http => remora_proxy::Listen::Tcp(addr),
                }
            }
            HttpListen::Secure(addr) => remora_proxy::Listen::Tls(addr),
            HttpListen::Unix(path) => remora_proxy::Listen::Unix(path),
        };
        let tls = self.tls.map(|tls| tls.resolve(&format!("upstreams[{i}].tls"))).transpose()?;
        let default = remora_proxy::UpstreamConfig::new(&self.service, listen, protocol);
        let period =
            |set: Option<Period>, default: Duration| set.map_or(default, |period| period.0);
        let idle = match protocol {
            // Nothing else ends the session of a client that has gone.
            Protocol::Udp => UDP_IDLE,
            Protocol::Tcp | Protocol::Http => default.timeouts.idle,
        };
        let timeouts = remora_proxy::Timeouts {
            response: period(self.timeout, default.timeouts.response),
            attempt: self.try_timeout.map(|period| period.0),
            connect: period(self.connect_timeout, default.timeouts.connect),
            handshake: period(self.connect_timeout.or(self.timeout), default.timeouts.handshake),
            idle: period(self.idle, idle),
            drain: self.drain.map_or(default.timeouts.drain, |span| span.0),
            max_age: self.max_connection_age.map(|period| period.0),
            ..default.timeouts
        };
        Ok(remora_proxy::UpstreamConfig {
            tag: self.tag,
            datacenter,
            fallback,
            headers,
            retry_on: retry_on.unwrap_or_default(),
            balance: self.balance,
            hash_on,
            insecure: self.insecure,
            tls,
            accept_proxy: self.accept_proxy,
            send_proxy: self.send_proxy,
            connections: self.max_connections.unwrap_or(default.connections),
            instance_requests: self.max_requests.unwrap_or(default.instance_requests),
            pending: self.max_pending.unwrap_or(default.pending),
            retries: self.retries.unwrap_or(default.retries),
            slow_start: self.slow_start.map_or(default.slow_start, |span| span.0),
            access_log: self.access_log,
            close_on_failed_check: self.close_on_failed_check,
            timeouts,
            ..default
        })
    }

    /// Returns the key of a setting that does not fit to the others, and why.
    fn check(&self) -> Result<(), Invalid> {
        let error = |key, message: &str| Err((key, message.to_owned()));
        let is_http = self.protocol == Protocol::Http;
        let is_for_every_service = self.service == EVERY_SERVICE;
        let is_udp = self.protocol == Protocol::Udp;
        let http_settings = [
            ("try_timeout", self.try_timeout.is_some()),
            ("access_log", self.access_log),
            ("retry_on", self.retry_on.is_some()),
            ("host", self.host.is_some()),
            ("set_headers", !self.set_headers.is_empty()),
            ("remove_headers", !self.remove_headers.is_empty()),
        ];
        if !is_http && let Some((key, _)) = http_settings.into_iter().find(|(_, is_set)| *is_set) {
            return error(key, "needs `protocol: http`");
        }
        match () {
            () if is_udp && !matches!(self.listen, HttpListen::Plain(_)) => {
                error("listen", "with `protocol: udp`, write HOST:PORT")
            }
            () if is_udp && self.tls.is_some() => error("tls", "is not possible over UDP"),
            () if is_udp && self.accept_proxy => error("accept_proxy", "needs TCP"),
            () if is_udp && self.send_proxy => error("send_proxy", "needs `protocol: tcp`"),
            () if is_for_every_service && !self.fallback.is_empty() => {
                error("fallback", "needs a listener for one service")
            }
            () if is_for_every_service && self.datacenter.is_some() => {
                error("datacenter", "needs a listener for one service")
            }
            () if self.retry_on.is_some() && self.retries == Some(0) => {
                error("retry_on", "has no effect with `retries: 0`")
            }
            () if !is_http && is_for_every_service => {
                error("service", "a listener for every service needs `protocol: http`")
            }
            () if is_http && self.send_proxy => error(
                "send_proxy",
                "needs `protocol: tcp`: over HTTP, X-Forwarded-For has the client's address",
            ),
            () if is_for_every_service && self.tag.is_some() => {
                error("tag", "a request names the tag itself, as in v2.web.service.remora")
            }
            () if self.hash_on.is_some() && self.balance != Policy::RingHash => {
                error("hash_on", "needs `balance: ring_hash`")
            }
            () if self.retries.is_some_and(|retries| retries > limits::PROXY_RETRIES) => {
                Err(("retries", format!("at most {} are allowed", limits::PROXY_RETRIES)))
            }
            () if self.max_requests == Some(0) => error("max_requests", "must be at least 1"),
            () if self.max_connections == Some(0) => error("max_connections", "must be at least 1"),
            () => Ok(()),
        }
    }

    /// Replaces the names of its services by those of the catalog.
    pub(super) fn qualify_names(&mut self, namespace: &remora_model::Namespace) {
        let fallbacks = self.fallback.iter_mut().filter_map(|it| it.service.as_mut());
        for name in fallbacks.chain([&mut self.service]) {
            *name = namespace.qualify(name).into_owned();
        }
    }

    fn fallback(&self, primary: Option<String>, own: &str) -> Result<Vec<Target>, Invalid> {
        if self.fallback.len() > limits::PROXY_FALLBACKS {
            return Err(("fallback", format!("at most {} are allowed", limits::PROXY_FALLBACKS)));
        }
        let (service, tag) = (self.service.clone(), self.tag.clone());
        let mut targets = vec![Target { service, tag, datacenter: primary.clone() }];
        for FallbackSection { service, tag, datacenter } in self.fallback.clone() {
            let is_own = datacenter.as_deref().is_some_and(|name| name == own || own.is_empty());
            // Another datacenter alone keeps the tag: traffic must not spread to other versions.
            let is_same_service = datacenter.is_some() && service.is_none();
            let target = Target {
                service: service.unwrap_or_else(|| self.service.clone()),
                tag: tag.or_else(|| self.tag.clone().filter(|_| is_same_service)),
                datacenter: linked(datacenter.or(primary.clone()), own)
                    .map_err(|why| ("fallback", why))?,
            };
            if matches!(&*target.service, "" | EVERY_SERVICE) || target.tag.as_deref() == Some("") {
                return Err((
                    "fallback",
                    format!("\"{target}\" is not a service with an optional tag"),
                ));
            }
            if let Some(earlier) = targets.iter().find(|earlier| {
                earlier.service.eq_ignore_ascii_case(&target.service)
                    && earlier.datacenter == target.datacenter
                    && (earlier.tag.is_none() || earlier.tag == target.tag)
            }) {
                // All sites may share one list of datacenters.
                if is_own {
                    continue;
                }
                return Err((
                    "fallback",
                    format!("{target} is never used: {earlier} has all its instances"),
                ));
            }
            targets.push(target);
        }
        Ok(targets.split_off(1))
    }

    fn hash_on(&self) -> Option<HashOn> {
        let Some(text) = &self.hash_on else { return Some(HashOn::Source) };
        if text == "source" {
            return Some(HashOn::Source);
        }
        let (kind, name) = text.split_once(':')?;
        let name = Some(name.trim().to_owned()).filter(|name| !name.is_empty())?;
        match kind {
            _ if self.protocol != Protocol::Http => None,
            "header" => Some(HashOn::Header(name)),
            "cookie" => Some(HashOn::Cookie(name)),
            _ => None,
        }
    }
}

impl InstanceTlsSection {
    pub(super) fn resolve(self, section: &str) -> Result<InstanceTls> {
        let named = |key: &str, file: Option<PathBuf>| Some((format!("{section}.{key}"), file?));
        let ca = named("ca", self.ca);
        let files = ClientFiles::new(ca, named("cert", self.cert), named("key", self.key));
        let Some(files) = files else {
            return Err(ConfigError::setting(section, "cert and key belong together: set both"));
        };
        if self.skip_verify && files.ca.is_some() {
            let message = "conflicts with `ca`: remove one of them";
            return Err(ConfigError::setting(format!("{section}.skip_verify"), message));
        }
        let files = ClientFiles { skip_verify: self.skip_verify, ..files };
        Ok(InstanceTls { files, server_name: self.server_name })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::parse;

    #[test]
    fn errors_of_fallbacks_and_request_options_name_their_key() {
        for (setting, expected) in [
            ("fallback: [{ tag: v1 }]", "fallback: v1.db is never used"),
            ("fallback: [{ service: '*' }]", "fallback: \"*\" is not a service"),
            ("host: http://a", "host: \"http://a\" is not"),
            ("host: 'a:99999'", "host: \"a:99999\" is not"),
            ("host: user@a", "host: \"user@a\" is not"),
            ("set_headers: { Host: a }", "set_headers: \"Host\" has its own setting"),
            ("set_headers: { a: \"1\\r\\nb: 2\" }", "set_headers: the value of \"a\""),
            ("set_headers: { a: b }, remove_headers: [A]", "remove_headers: \"A\" is listed twice"),
            ("remove_headers: [Content_Length]", "remove_headers: \"Content_Length\" cannot be"),
            ("remove_headers: ['a b']", "remove_headers: \"a b\" is not a header name"),
            ("retry_on: { methods: [post] }", "retry_on.methods: \"post\""),
            ("retry_on: { statuses: [200] }", "retry_on.statuses: 200"),
            ("retry_on: { grpc_methods: [Get] }", "retry_on.grpc_methods: \"Get\""),
            ("retry_on: { grpc_statuses: [ABORTED] }", "retry_on.grpc_statuses: needs"),
            (
                "retry_on: { grpc_methods: [a/b], grpc_statuses: [OK] }",
                "retry_on.grpc_statuses: \"OK\"",
            ),
        ] {
            let text = format!(
                "upstreams: [{{ service: db, listen: '127.0.0.1:1', protocol: http, {setting} }}]"
            );
            let file = parse(Path::new("remora.yaml"), &text).unwrap();
            let error = upstreams(file.upstreams, "dc1").unwrap_err().to_string();
            assert!(error.contains(&format!("upstreams[0].{expected}")), "{error}");
        }
    }

    #[test]
    fn a_failed_check_closes_connections_only_if_configured() {
        for (setting, expected) in [
            ("", false),
            (", close_on_failed_check: false", false),
            (", close_on_failed_check: true", true),
        ] {
            let text = format!("upstreams: [{{ service: db, listen: \"127.0.0.1:1\"{setting} }}]");
            let file = parse(Path::new("remora.yaml"), &text).unwrap();
            let resolved = upstreams(file.upstreams, "dc1").unwrap();
            assert_eq!(resolved[0].close_on_failed_check, expected, "{setting}");
        }
    }
}
