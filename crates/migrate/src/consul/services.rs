//! Translates services and checks.
//!
//! A service is translated with all of its checks or not at all: without one of them, it would be
//! healthy when it should not be.

use std::collections::BTreeSet;
use std::slice;

use anyhow::{Result, bail, ensure};
use serde_json::Value as Json;

use remora_access::hcl::{Item, Value};
use remora_config::{Definition, DefinitionFile};
use remora_model::{CheckDef, CheckKind, ServiceDef, Target};
use remora_registration::name_checks;

use super::config::{Config, validate};
use super::settings::{Found, Settings};
use super::{reasons, secrets, service_yaml};
use crate::note::Place;

const TOKEN: &str = "not needed: services in the agent's config need no ACL token";

/// Keys of a service or check that have no effect in Remora, without underscores.
const IGNORED: [(&str, &str); 6] = [
    ("token", TOKEN),
    ("connect", reasons::MESH),
    ("proxy", reasons::MESH),
    ("namespace", reasons::ONE_CLUSTER),
    ("partition", reasons::ONE_CLUSTER),
    ("shell", "only Docker checks use it"),
];

struct Service {
    place: Place,
    def: ServiceDef,
    checks: Vec<CheckDef>,
    /// False if one of its checks could not be read.
    is_complete: bool,
}

pub(super) fn translate(settings: &mut Settings, config: &mut Config) {
    let allows_remote_scripts = settings.is_enabled("enable_script_checks");
    let allows_scripts = settings.is_enabled("enable_local_script_checks") || allows_remote_scripts;
    if allows_remote_scripts {
        config.set("exec_checks", true);
    }
    let mut services = read_services(settings);
    let mut node_checks = Vec::new();
    for (place, mut check) in attach_checks(settings, &mut services) {
        redact(settings, &place, "the node", slice::from_mut(&mut check));
        let entry = service_yaml::check(&check);
        let checked = check_scripts(slice::from_ref(&check), allows_scripts);
        match checked.and_then(|()| validate("checks", Json::Array(vec![entry]))) {
            Ok(()) => node_checks.push((place, check)),
            Err(reason) => settings.note(&place, format!("{:?} is left out: {reason}", check.name)),
        }
    }
    let mut valid = Vec::new();
    for mut service in services {
        redact(settings, &service.place, &format!("{:?}", service.def.id), &mut service.checks);
        rename_duplicate_checks(settings, slice::from_mut(&mut service), &mut []);
        match check_service(&service, allows_scripts) {
            Ok(()) => valid.push(service),
            Err(reason) => {
                settings
                    .note(&service.place, format!("{:?} is left out: {reason}", service.def.id));
            }
        }
    }
    rename_duplicate_checks(settings, &mut valid, &mut node_checks);
    if !node_checks.is_empty() {
        let entries = node_checks.iter().map(|(_, check)| service_yaml::check(check));
        config.set("checks", entries.collect::<Vec<_>>());
    }
    if !valid.is_empty() {
        let entries =
            valid.iter().map(|service| service_yaml::service(&service.def, &service.checks));
        config.set("services", entries.collect::<Vec<_>>());
    }
}

/// Makes the ids of checks unique, as the agent requires. In Consul, a check replaces an earlier
/// one with its id, so the last one keeps the id.
fn rename_duplicate_checks(
    settings: &mut Settings,
    services: &mut [Service],
    node_checks: &mut [(Place, CheckDef)],
) {
    // Each check with the id that the agent would give it.
    let mut checks = Vec::new();
    for service in services {
        let named = name_checks(&service.def, service.checks.clone());
        for (check, named) in service.checks.iter_mut().zip(named) {
            checks.push((named.id.to_string(), &service.place, check));
        }
    }
    for (place, check) in node_checks {
        let id = if check.id.is_empty() { check.name.to_string() } else { check.id.to_string() };
        checks.push((id, &*place, check));
    }
    let mut taken: BTreeSet<String> = checks.iter().map(|(id, ..)| id.clone()).collect();
    let mut kept = BTreeSet::new();
    for (id, place, check) in checks.into_iter().rev() {
        if kept.insert(id.clone()) {
            continue;
        }
        let mut number = 2_usize;
        while !taken.insert(format!("{id}-{number}")) {
            number += 1;
        }
        check.id = format!("{id}-{number}").into();
        let is_reported = matches!(check.kind, CheckKind::Ttl { .. });
        let advice = if is_reported { ", to which its app must report" } else { "" };
        settings.note(
            place,
            format!("another check has the id {id:?}: renamed to {:?}{advice}", check.id),
        );
    }
}

fn redact(settings: &mut Settings, place: &Place, owner: &str, checks: &mut [CheckDef]) {
    if secrets::redact(checks) {
        let reason = format!(
            "a check of {owner} contains a credential, which is not copied: replace {}",
            secrets::PLACEHOLDER
        );
        settings.note(place, reason);
    }
}

fn check_scripts(checks: &[CheckDef], allows_scripts: bool) -> Result<()> {
    let is_script = |check: &CheckDef| match &check.kind {
        CheckKind::Probe { target, .. } => matches!(**target, Target::Exec { .. }),
        _ => false,
    };
    if !allows_scripts && checks.iter().any(is_script) {
        bail!(
            "it has a script check, which these files do not allow: add \
                    `enable_local_script_checks = true` to them if Consul got it as a flag"
        );
    }
    Ok(())
}

fn check_service(service: &Service, allows_scripts: bool) -> Result<()> {
    ensure!(service.is_complete, "one of its checks cannot be translated");
    check_scripts(&service.checks, allows_scripts)?;
    let entry = service_yaml::service(&service.def, &service.checks);
    validate("services", Json::Array(vec![entry]))
}

fn read_services(settings: &mut Settings) -> Vec<Service> {
    let mut services: Vec<Service> = Vec::new();
    for found in settings.take(&["service", "services"]) {
        let Some(file) = decode(settings, "service", &found) else { continue };
        for upstream in &file.dropped_upstreams {
            settings.note(&found.place, upstream.to_string());
        }
        if text_of(&found.value, "kind").is_some_and(|kind| !kind.is_empty() && kind != "typical") {
            let reason = format!("a proxy or gateway is left out: {}", reasons::MESH);
            settings.note(&found.place.child("kind", None), reason);
            continue;
        }
        for definition in file.definitions {
            let Definition::Service(def, checks) = definition else { continue };
            for earlier in services.extract_if(.., |earlier| earlier.def.id == def.id) {
                let reason = format!("{:?} is overridden by {}", def.id, found.place.file);
                settings.note(&earlier.place, reason);
            }
            services.push(Service { place: found.place.clone(), def, checks, is_complete: true });
        }
    }
    services
}

/// Adds the checks that are defined outside of a service to their services. Returns the node's.
fn attach_checks(settings: &mut Settings, services: &mut [Service]) -> Vec<(Place, CheckDef)> {
    let mut node_checks = Vec::new();
    for found in settings.take(&["check", "checks"]) {
        let id = text_of(&found.value, "serviceid").filter(|id| !id.is_empty());
        let service = services.iter_mut().find(|service| Some(&*service.def.id) == id);
        let decoded = decode(settings, "check", &found).and_then(|mut file| file.definitions.pop());
        match (decoded, service) {
            (Some(Definition::Check(check)), Some(service)) => service.checks.push(check),
            (Some(Definition::Check(check)), None) => {
                let Some(id) = id else {
                    node_checks.push((found.place, check));
                    continue;
                };
                let reason = format!("its service {id:?} is not translated");
                settings.note(&found.place, format!("{:?} is left out: {reason}", check.name));
            }
            (_, Some(service)) => service.is_complete = false,
            (_, None) => {}
        }
    }
    node_checks
}

/// Decodes one `service` or `check` as the agent does, and reports its keys that have no effect.
fn decode(settings: &mut Settings, kind: &str, found: &Found<Value>) -> Option<DefinitionFile> {
    let mut value = found.value.clone();
    report_ignored(settings, &found.place, &mut value);
    let item = Item { names: vec![kind.to_owned()], value, line: found.place.line.unwrap_or(1) };
    match remora_config::definitions_of_items(&[item]) {
        Ok(file) => Some(file),
        Err(error) => {
            let place = Place { line: error.line.or(found.place.line), ..found.place.clone() };
            let name = text_of(&found.value, "name").unwrap_or_default();
            // The whole error has the invalid value, which may be a secret.
            settings.note(&place, format!("{name:?} is left out: {}", error.text));
            None
        }
    }
}

/// Reports the ignored keys of a definition and its checks, and removes those that the decoder
/// rejects.
fn report_ignored(settings: &mut Settings, place: &Place, value: &mut Value) {
    match value {
        Value::List(values) => {
            values.iter_mut().for_each(|value| report_ignored(settings, place, value));
        }
        Value::Object(items) => items.retain_mut(|item| {
            let key = normalized_key(item);
            let place = place.child(&item.names.join("."), Some(item.line));
            if let Some((_, reason)) = IGNORED.iter().find(|(ignored, _)| *ignored == key) {
                settings.note(&place, *reason);
            } else if key == "check" || key == "checks" {
                report_ignored(settings, &place, &mut item.value);
            }
            key != "namespace" && key != "partition"
        }),
        Value::Text(_) | Value::Other(_) => {}
    }
}

fn normalized_key(item: &Item) -> String {
    item.names.first().map(|name| name.replace('_', "").to_ascii_lowercase()).unwrap_or_default()
}

fn text_of<'a>(block: &'a Value, key: &str) -> Option<&'a str> {
    let Value::Object(items) = block else { return None };
    match &items.iter().rfind(|item| normalized_key(item) == key)?.value {
        Value::Text(text) => Some(text),
        _ => None,
    }
}
