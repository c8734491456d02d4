//! The schema of a service under `services:` and in files of `remora register -f`.

use std::collections::BTreeMap;

use serde::Deserialize;

use remora_consul::{Attributes, NamedPort, RawLocality};
use remora_model::{
    CheckDef, ServiceDef, SortedMap, TaggedAddress, Weights, catalog_limits, host_of,
    validate_service_name,
};

use super::check::Check;
use super::error::{ConfigError, Result};
use super::value_types::{given, texts};

/// A service as written. Consul's keys are accepted too.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawService {
    name: String,
    id: Option<String>,
    port: Option<u16>,
    #[serde(default, deserialize_with = "given")]
    ports: Vec<NamedPort>,
    address: Option<String>,
    #[serde(default, deserialize_with = "given")]
    tagged_addresses: BTreeMap<String, RawTaggedAddress>,
    socket_path: Option<String>,
    locality: Option<RawLocality>,
    #[serde(default, deserialize_with = "texts")]
    tags: Vec<String>,
    #[serde(default, deserialize_with = "given")]
    meta: SortedMap<String>,
    weights: Option<RawWeights>,
    #[serde(default, deserialize_with = "given")]
    enable_tag_override: bool,
    #[serde(default, deserialize_with = "given")]
    checks: Vec<Check>,
    check: Option<Check>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawWeights {
    passing: u16,
    #[serde(default, deserialize_with = "given")]
    warning: u16,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawTaggedAddress {
    address: String,
    #[serde(default, deserialize_with = "given")]
    port: u16,
}

/// A valid service with its checks. Ids and names of checks that were left out are still empty.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "RawService")]
pub struct Service {
    pub def: ServiceDef,
    pub checks: Vec<CheckDef>,
}

impl TryFrom<RawService> for Service {
    type Error = Box<dyn std::error::Error>;

    fn try_from(raw: RawService) -> Result<Self, Self::Error> {
        validate_service_name(&raw.name)?;
        let id = raw.id.as_deref().unwrap_or(&raw.name);
        if id.is_empty() {
            return Err(ConfigError::setting("id", "must not be empty").into());
        }
        meta(&raw.meta)?;
        let mut def = ServiceDef::new(id, &raw.name);
        def.tags = raw.tags.iter().map(|tag| tag.as_str().into()).collect();
        def.meta = raw.meta;
        def.port = i32::from(raw.port.unwrap_or(0));
        def.address = address(raw.address.as_deref().unwrap_or(""))?.into();
        let tagged = raw.tagged_addresses.into_iter().map(|(name, tagged)| {
            let address = address(&tagged.address)?.to_owned();
            Ok((name, TaggedAddress { address, port: tagged.port.into() }))
        });
        def.tagged_addresses = tagged.collect::<Result<_>>()?;
        def.enable_tag_override = raw.enable_tag_override;
        if let Some(weights) = raw.weights {
            if weights.passing == 0 {
                let error = ConfigError::setting("weights.passing", "must be greater than 0");
                return Err(error.into());
            }
            def.weights = Weights { passing: weights.passing, warning: weights.warning };
        }
        let attributes = Attributes {
            ports: raw.ports,
            locality: raw.locality.unwrap_or_default(),
            socket_path: raw.socket_path.unwrap_or_default(),
        };
        attributes.put(&mut def)?;
        let checks: Vec<CheckDef> =
            raw.checks.into_iter().chain(raw.check).map(|check| check.0).collect();
        catalog_limits::check_service(&def)?;
        catalog_limits::check_count(checks.len())?;
        checks.iter().try_for_each(catalog_limits::check_health_check)?;
        Ok(Service { def, checks })
    }
}

fn address(address: &str) -> Result<&str> {
    let host = host_of(address);
    let why = if host != address {
        format!("{address:?} is more than a host: write {host}")
    } else if address.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        format!("{address} is a wildcard address, which clients cannot connect to")
    } else {
        return Ok(address);
    };
    Err(ConfigError::setting("address", why))
}

fn meta(meta: &SortedMap<String>) -> Result<()> {
    let named = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if let Some(key) = meta.keys().find(|key| key.is_empty() || !key.chars().all(named)) {
        let why = format!("{key:?} is not a valid key: use letters, digits, '-' or '_'");
        return Err(ConfigError::setting("meta", why));
    }
    Ok(())
}
