//! Converts a decoded service to an entry of `services`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use remora_model::{
    CheckDef, CheckKind, Locality, NamedPort, ServiceDef, Target, TlsTarget, given_meta,
};

pub(super) fn service(def: &ServiceDef, checks: &[CheckDef]) -> Value {
    let mut entry = service_fields(def);
    entry["checks"] = checks.iter().map(check).collect();
    let mut defaults = service_fields(&ServiceDef::new(&def.name, ""));
    defaults["checks"] = json!([]);
    without_defaults(entry, &defaults)
}

fn service_fields(def: &ServiceDef) -> Value {
    let port = |port: &NamedPort| {
        let NamedPort { name, port, default } = port;
        json!({ "name": name, "port": port, "default": default })
    };
    let ports: Vec<_> = def.ports().iter().map(port).collect();
    let locality = |Locality { region, zone }| json!({ "region": region, "zone": zone });
    let tagged = def.tagged_addresses.iter();
    let tagged = tagged.map(|(name, to)| (name, json!({ "address": to.address, "port": to.port })));
    json!({
        "name": def.name,
        "id": def.id,
        "port": if ports.is_empty() { def.port } else { 0 },
        "ports": ports,
        "address": def.address,
        "tags": def.tags,
        "meta": given_meta(&def.meta).collect::<BTreeMap<_, _>>(),
        "tagged_addresses": tagged.collect::<BTreeMap<_, _>>(),
        "socket_path": def.socket_path(),
        "locality": Locality::of(&def.meta).map(locality),
        "weights": { "passing": def.weights.passing, "warning": def.weights.warning },
        "enable_tag_override": def.enable_tag_override,
    })
}

pub(super) fn check(def: &CheckDef) -> Value {
    let mut entry = match &def.kind {
        CheckKind::Ttl { ttl } => json!({ "ttl": duration(*ttl) }),
        CheckKind::Alias { node, service } | CheckKind::RestrictedAlias { node, service, .. } => {
            let alias = json!({ "node": node, "service": service });
            json!({ "alias": without_defaults(alias, &Value::Null) })
        }
        CheckKind::Probe { target, interval, timeout } => {
            let mut probe = probe(target);
            probe["interval"] = duration(*interval).into();
            probe["timeout"] = duration(*timeout).into();
            probe
        }
        CheckKind::Presence
        | CheckKind::Static
        | CheckKind::Maintenance
        | CheckKind::Session { .. } => json!({}),
    };
    entry["id"] = json!(def.id);
    entry["name"] = json!(def.name);
    entry["notes"] = json!(def.notes);
    entry["initial"] = json!(def.initial.as_str());
    entry["rise"] = json!(def.flaps.rise);
    entry["warn"] = json!(def.flaps.warn);
    entry["fall"] = json!(def.flaps.fall);
    entry["output_max"] = json!(def.output_max);
    let deregister_after = def.deregister_after.filter(|after| !after.is_zero());
    entry["deregister_after"] = json!(deregister_after.map(duration));
    let defaults = json!({
        "id": "", "name": "", "notes": "", "initial": "critical", "rise": 1, "fall": 1,
        "output_max": remora_model::limits::CHECK_OUTPUT, "method": "GET", "headers": {},
        "body": "", "redirects": true, "tls": false, "tls_skip_verify": false,
    });
    without_defaults(entry, &defaults)
}

fn probe(target: &Target) -> Value {
    let (mut probe, tls): (Value, Option<&TlsTarget>) = match target {
        Target::Http(http) => {
            let method = Some(&http.method).filter(|method| !method.is_empty());
            let probe = json!({
                "http": http.url, "method": method, "headers": http.headers, "body": http.body,
                "redirects": http.redirects,
            });
            (probe, Some(&http.tls))
        }
        Target::Tcp { address, tls } => {
            (json!({ "tcp": address, "tls": tls.is_some() }), tls.as_ref())
        }
        Target::Grpc { address, service, tls } => {
            let slash = if service.is_empty() { "" } else { "/" };
            let target = format!("{address}{slash}{service}");
            (json!({ "grpc": target, "tls": tls.is_some() }), tls.as_ref())
        }
        Target::H2Ping { address, tls } => {
            (json!({ "h2ping": address, "tls": tls.is_some() }), tls.as_ref())
        }
        Target::Udp { address } => (json!({ "udp": address }), None),
        Target::Exec { argv } => (json!({ "exec": argv }), None),
        Target::PodReadiness { .. } => (json!({}), None),
    };
    if let Some(tls) = tls {
        probe["tls_server_name"] = json!(tls.server_name);
        probe["tls_skip_verify"] = json!(tls.skip_verify);
    }
    probe
}

/// Removes the members that equal their default. A missing default is `null`.
fn without_defaults(mut entry: Value, defaults: &Value) -> Value {
    if let Value::Object(members) = &mut entry {
        members.retain(|key, value| !value.is_null() && *value != defaults[key]);
    }
    entry
}

fn duration(duration: Duration) -> String {
    humantime::format_duration(duration).to_string()
}
