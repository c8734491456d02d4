//! Refuses requests for a namespace, a partition or a peer. Remora has none, and ignoring one would
//! read or overwrite local data in its place.

use http::HeaderMap;
use serde_json::Value;

use super::decode::DecodeError;
use super::error::{ConsulError, Result};
use super::params::Params;

struct Scope {
    params: &'static [&'static str],
    header: Option<&'static str>,
    fields: &'static [&'static str],
    /// The value that means the local data, besides the empty one.
    local: &'static str,
    why: &'static str,
}

const NAMESPACES: &str = "Namespaces are a Consul Enterprise feature";
const SCOPES: [Scope; 3] = [
    Scope {
        params: &["ns", "authmethod-ns"],
        header: Some("X-Consul-Namespace"),
        fields: &["Namespace"],
        local: "default",
        why: NAMESPACES,
    },
    Scope {
        params: &["partition"],
        header: Some("X-Consul-Partition"),
        fields: &["Partition"],
        local: "default",
        why: "Partitions are a Consul Enterprise feature",
    },
    Scope {
        params: &["peer", "sameness-group"],
        header: None,
        fields: &["Peer", "PeerName", "peer_name", "SamenessGroup"],
        local: "",
        why: "cluster peering is not supported",
    },
];

impl Scope {
    fn is_foreign(&self, value: impl AsRef<[u8]>) -> bool {
        !value.as_ref().is_empty() && value.as_ref() != self.local.as_bytes()
    }
}

pub fn check_request(params: &Params<'_>, headers: &HeaderMap) -> Result<()> {
    for scope @ Scope { why, .. } in &SCOPES {
        if let Some(name) =
            scope.params.iter().find(|name| params.all(name).any(|value| scope.is_foreign(value)))
        {
            return Err(invalid_param(name, why));
        }
        if let Some(name) = scope
            .header
            .filter(|name| headers.get_all(*name).iter().any(|value| scope.is_foreign(value)))
        {
            return Err(ConsulError::bad(format!("Bad request: Invalid header: {name:?} - {why}")));
        }
    }
    Ok(())
}

/// Among query options, Consul's free edition refuses even the namespace `default`.
pub fn check_options(params: &Params<'_>) -> Result<()> {
    match params.get("ns") {
        None | Some("") => Ok(()),
        Some(_) => Err(invalid_param("ns", NAMESPACES)),
    }
}

fn invalid_param(name: &str, why: &str) -> ConsulError {
    ConsulError::bad(format!("Bad request: Invalid query parameter: {name:?} - {why}"))
}

/// Checks one member of any object in a body.
pub fn check_field(name: &str, value: &Value) -> Result<(), DecodeError> {
    for scope @ Scope { fields, why, .. } in &SCOPES {
        let is_foreign = !value.is_null() && value.as_str().is_none_or(|it| scope.is_foreign(it));
        if is_foreign && fields.iter().any(|field| field.eq_ignore_ascii_case(name)) {
            return Err(DecodeError::new(format!("json: unknown field {name:?} - {why}")));
        }
    }
    Ok(())
}
