//! The settings of an upstream that change its requests, or allow more retries.

use std::collections::BTreeSet;

use http::uri::Authority;
use http::{HeaderName, HeaderValue, Method};
use serde::Deserialize;

use remora_http::GRPC_CODES;
use remora_model::limits;
use remora_proxy::{HeaderRules, INSTANCE_HOST, RetryOn, is_reserved_header};

use super::{Invalid, UpstreamSection};
use crate::value_types::{Size, given, texts};

/// The value of `retry_on`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct RetrySection {
    #[serde(deserialize_with = "texts")]
    methods: Vec<String>,
    #[serde(deserialize_with = "given")]
    statuses: Vec<u16>,
    #[serde(deserialize_with = "texts")]
    grpc_methods: Vec<String>,
    #[serde(deserialize_with = "texts")]
    grpc_statuses: Vec<String>,
    max_body: Option<Size>,
}

impl RetrySection {
    pub(super) fn resolve(&self) -> Result<RetryOn, Invalid> {
        for method in &self.methods {
            if method.parse::<Method>().is_err()
                || method.contains(char::is_lowercase)
                || method == "*"
            {
                return Err((
                    "retry_on.methods",
                    format!("{method:?} is not a method such as POST"),
                ));
            }
        }
        if let Some(status) = self.statuses.iter().find(|status| !(400..600).contains(*status)) {
            return Err(("retry_on.statuses", format!("{status} is not from 400 to 599")));
        }
        if self.grpc_methods.is_empty() && !self.grpc_statuses.is_empty() {
            return Err(("retry_on.grpc_statuses", "needs grpc_methods".to_owned()));
        }
        let max_body = self.max_body.map_or(limits::PROXY_REPLAY, |size| size.0);
        let grpc_paths = self.grpc_methods.iter().map(|it| grpc_path(it));
        let grpc_statuses = self.grpc_statuses.iter().map(|it| grpc_error(it));
        Ok(RetryOn {
            methods: self.methods.clone(),
            statuses: self.statuses.clone(),
            grpc_paths: grpc_paths.collect::<Result<_, _>>()?,
            grpc_statuses: grpc_statuses.collect::<Result<_, _>>()?,
            max_body,
        })
    }
}

fn grpc_path(text: &str) -> Result<String, Invalid> {
    match text.trim_start_matches('/').split_once('/') {
        Some((service, "*")) if is_grpc_name(service) => Ok(format!("/{service}/")),
        Some((service, method)) if is_grpc_name(service) && is_grpc_name(method) => {
            Ok(format!("/{service}/{method}"))
        }
        _ => Err((
            "retry_on.grpc_methods",
            format!("{text:?} is not package.Service/Method or package.Service/*"),
        )),
    }
}

fn is_grpc_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_'))
}

fn grpc_error(name: &str) -> Result<&'static str, Invalid> {
    let found =
        GRPC_CODES.into_iter().find(|code| *code != "OK" && code.eq_ignore_ascii_case(name));
    found.ok_or_else(|| {
        ("retry_on.grpc_statuses", format!("{name:?} is not an error such as RESOURCE_EXHAUSTED"))
    })
}

fn is_host_and_port(authority: Authority) -> bool {
    let port = authority.port_u16().map(|port| format!(":{port}")).unwrap_or_default();
    !authority.host().is_empty() && authority == format!("{}{port}", authority.host())
}

pub(super) fn header_rules(section: &UpstreamSection) -> Result<HeaderRules, Invalid> {
    let UpstreamSection { host, set_headers, remove_headers, .. } = section.clone();
    if let Some(host) = host.as_ref().filter(|host| *host != INSTANCE_HOST)
        && !host.parse().is_ok_and(is_host_and_port)
    {
        return Err(("host", format!("{host:?} is not HOST, HOST:PORT or \"{INSTANCE_HOST}\"")));
    }
    let mut seen = BTreeSet::new();
    let set = set_headers.keys().map(|name| ("set_headers", name));
    for (key, name) in set.chain(remove_headers.iter().map(|name| ("remove_headers", name))) {
        let folded = name.to_ascii_lowercase().replace('_', "-");
        let problem = if name.parse::<HeaderName>().is_err() || name.contains('*') {
            "is not a header name"
        } else if folded == "host" {
            "has its own setting, `host`"
        } else if is_reserved_header(&folded) {
            "cannot be changed: it describes the connection or the framing of the body"
        } else if !seen.insert(folded) {
            "is listed twice"
        } else {
            continue;
        };
        return Err((key, format!("{name:?} {problem}")));
    }
    // The value may be a secret.
    if let Some((name, _)) =
        set_headers.iter().find(|(_, value)| HeaderValue::from_bytes(value.as_bytes()).is_err())
    {
        return Err(("set_headers", format!("the value of {name:?} has a control character")));
    }
    Ok(HeaderRules { host, set: set_headers.into_iter().collect(), remove: remove_headers })
}
