//! Translates services and checks.
//!
//! A service is translated with all of its checks or not at all: without one of them, it would be
//! healthy when it should not be.

use serde_json::Value as Json;

use remora_access::hcl::{Item, Value};
use remora_consul::{Definition, DefinitionFile};
use remora_model::{CheckDef, CheckKind, ServiceDef, Target};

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
    attach_checks(settings, &mut services);
    let mut entries = Vec::new();
    for mut service in services {
        if secrets::redact(&mut service.checks) {
            let reason = format!(
                "a check of {:?} contains a credential, which is not copied: replace {}",
                service.def.id,
                secrets::PLACEHOLDER
            );
            settings.note(&service.place, reason);
        }
        match entry(&service, allows_scripts) {
            Ok(entry) => entries.push(entry),
            Err(reason) => {
                settings
                    .note(&service.place, format!("{:?} is left out: {reason}", service.def.id));
            }
        }
    }
    if !entries.is_empty() {
        config.set("services", entries);
    }
}

fn entry(service: &Service, allows_scripts: bool) -> Result<Json, String> {
    let is_script = |check: &CheckDef| match &check.kind {
        CheckKind::Probe { target, .. } => matches!(**target, Target::Exec { .. }),
        _ => false,
    };
    if !service.is_complete {
        return Err("one of its checks cannot be translated".to_owned());
    }
    if !allows_scripts && service.checks.iter().any(is_script) {
        return Err("it has a script check, which these files do not allow: add \
                    `enable_local_script_checks = true` to them if Consul got it as a flag"
            .to_owned());
    }
    let entry = service_yaml::service(&service.def, &service.checks);
    validate("services", Json::Array(vec![entry.clone()]))?;
    Ok(entry)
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

/// Adds the checks that are defined outside of a service to their services.
fn attach_checks(settings: &mut Settings, services: &mut [Service]) {
    for found in settings.take(&["check", "checks"]) {
        let id = text_of(&found.value, "serviceid").filter(|id| !id.is_empty());
        let service = services.iter_mut().find(|service| Some(&*service.def.id) == id);
        let decoded = decode(settings, "check", &found).and_then(|mut file| file.definitions.pop());
        match (decoded, service) {
            (Some(Definition::Check(check)), Some(service)) => service.checks.push(check),
            (Some(Definition::Check(check)), None) => {
                let reason = match id {
                    Some(id) => format!("its service {id:?} is not translated"),
                    None => "the config has no node checks; use `remora register -f`".to_owned(),
                };
                settings.note(&found.place, format!("{:?} is left out: {reason}", check.name));
            }
            (_, Some(service)) => service.is_complete = false,
            (_, None) => {}
        }
    }
}

/// Decodes one `service` or `check` as the agent does, and reports its keys that have no effect.
fn decode(settings: &mut Settings, kind: &str, found: &Found<Value>) -> Option<DefinitionFile> {
    let mut value = found.value.clone();
    report_ignored(settings, &found.place, &mut value);
    let item = Item { names: vec![kind.to_owned()], value, line: found.place.line.unwrap_or(1) };
    match remora_consul::definitions_of_items(&[item]) {
        Ok(file) => Some(file),
        Err(error) => {
            // The rest of the text is the invalid value, which may be a secret.
            let reason = error.text.split(", not ").next().unwrap_or_default();
            let place = Place { line: error.line.or(found.place.line), ..found.place.clone() };
            let name = text_of(&found.value, "name").unwrap_or_default();
            settings.note(&place, format!("{name:?} is left out: {reason}"));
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
