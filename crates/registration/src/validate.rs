//! Validates services, checks and metadata.

use remora_model::catalog_limits;
use remora_model::{
    CheckDef, CheckKind, SERVERS, ServiceDef, SortedMap, given_meta, limits, validate_service_name,
};

use super::RegistrationError;

pub(super) fn service(def: &ServiceDef) -> Result<(), RegistrationError> {
    let field = format!("services[{:.1$}]", def.id, limits::SERVICE_NAME);
    catalog_limits::check_service(def)
        .map_err(|error| RegistrationError::invalid(&field, error))?;
    if &*def.id == SERVERS {
        return Err(RegistrationError::Reserved(SERVERS.to_owned()));
    }
    if def.id.is_empty() {
        return Err(RegistrationError::invalid("services[].id", "must not be empty"));
    }
    validate_service_name(&def.id)
        .and_then(|()| validate_service_name(&def.name))
        .map_err(|error| RegistrationError::invalid(&field, error))?;
    if !fits_dns(&def.name) {
        let why = "its name needs ASCII labels of 1 to 63 bytes";
        tracing::warn!(service = %def.name, "service cannot be found by DNS: {why}");
    }
    meta(&format!("{field}.meta"), &def.meta)
}

/// Returns whether a name can be part of a DNS name, which has at most 253 bytes.
fn fits_dns(name: &str) -> bool {
    let has_labels = name.split('.').all(|label| (1..=63).contains(&label.len()));
    has_labels && name.is_ascii() && name.len() + ".service.consul".len() <= 253
}

/// Checks metadata by Consul's rules.
pub(super) fn meta(field: &str, meta: &SortedMap<String>) -> Result<(), RegistrationError> {
    catalog_limits::check_meta(meta).map_err(|error| RegistrationError::invalid(field, error))?;
    for (key, _) in given_meta(meta) {
        let allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        if key.is_empty() {
            return Err(RegistrationError::invalid(field, "a key must not be blank"));
        }
        if !key.chars().all(allowed) {
            let reason = format!("key {key:?} contains invalid characters");
            return Err(RegistrationError::invalid(field, reason));
        }
    }
    Ok(())
}

pub(super) fn check(def: &CheckDef) -> Result<(), RegistrationError> {
    let field = format!("checks[{:.1$}]", def.id, limits::CHECK_NAME);
    catalog_limits::check_health_check(def)
        .map_err(|error| RegistrationError::invalid(&field, error))?;
    let refuse = |part: &str, reason: &str| {
        Err(RegistrationError::invalid(format!("{field}.{part}"), reason))
    };
    if def.id.is_empty() {
        return refuse("id", "must not be empty");
    }
    if def.output_max > limits::CHECK_OUTPUT {
        return refuse("output_max", &format!("must be at most {}", limits::CHECK_OUTPUT));
    }
    match &def.kind {
        CheckKind::Ttl { ttl } if ttl.is_zero() => refuse("ttl", "must be more than 0"),
        CheckKind::Presence => refuse("kind", "only the agent itself has this check"),
        CheckKind::Probe { interval, .. } if *interval < limits::CHECK_INTERVAL => {
            let min = humantime::format_duration(limits::CHECK_INTERVAL);
            refuse("interval", &format!("must be at least {min}"))
        }
        CheckKind::Probe { timeout, .. } if timeout.is_zero() => {
            refuse("timeout", "must be more than 0")
        }
        CheckKind::Probe { .. }
        | CheckKind::Ttl { .. }
        | CheckKind::Alias { .. }
        | CheckKind::RestrictedAlias { .. }
        | CheckKind::Static
        | CheckKind::Session { .. }
        | CheckKind::Maintenance => Ok(()),
    }
}

pub(super) fn counts(services: usize, checks: usize) -> Result<(), RegistrationError> {
    check_count("services", services, limits::INSTANCES_PER_AGENT)?;
    check_count("checks", checks, limits::CHECKS_PER_AGENT)
}

fn check_count(what: &'static str, count: usize, max: usize) -> Result<(), RegistrationError> {
    if count > max { Err(RegistrationError::Limit { what, max }) } else { Ok(()) }
}
