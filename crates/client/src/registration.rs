//! Encodes services and checks for Consul's `/v1/agent/`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use remora_model::{
    CheckDef, CheckKind, Locality, NamedPort, ServiceDef, Target, TlsTarget, given_meta,
};

/// Returns the request body for Consul's `agent/service/register`.
pub fn service(def: &ServiceDef, checks: &[CheckDef]) -> Value {
    let port = |port: &NamedPort| {
        let NamedPort { name, port, default } = port;
        json!({ "Name": name, "Port": port, "Default": default })
    };
    let locality = |Locality { region, zone }| json!({ "Region": region, "Zone": zone });
    let tagged = def.tagged_addresses.iter();
    let tagged =
        tagged.map(|(name, to)| (name.clone(), json!({ "Address": to.address, "Port": to.port })));
    json!({
        "ID": def.id,
        "Name": def.name,
        "Tags": def.tags,
        "Meta": given_meta(&def.meta).collect::<BTreeMap<_, _>>(),
        "Address": def.address,
        "TaggedAddresses": tagged.collect::<serde_json::Map<_, _>>(),
        "Port": def.port,
        "Ports": def.ports().iter().map(port).collect::<Vec<_>>(),
        "SocketPath": def.socket_path(),
        "Locality": Locality::of(&def.meta).map(locality),
        "Weights": { "Passing": def.weights.passing, "Warning": def.weights.warning },
        "EnableTagOverride": def.enable_tag_override,
        "Checks": checks.iter().map(check).collect::<Vec<_>>(),
    })
}

pub fn check(def: &CheckDef) -> Value {
    let mut body = json!({
        "CheckID": def.id,
        "Name": def.name,
        "Notes": def.notes,
        "ServiceID": def.service_id,
        "Status": def.initial.as_str(),
        "SuccessBeforePassing": def.flaps.rise,
        "FailuresBeforeWarning": def.flaps.warn,
        "FailuresBeforeCritical": def.flaps.fall,
        "OutputMaxSize": def.output_max,
    });
    let kind = match &def.kind {
        CheckKind::Ttl { ttl } => json!({ "TTL": duration(*ttl) }),
        CheckKind::Probe { target, interval, timeout } => {
            let mut probe = probe_fields(target);
            probe["Interval"] = json!(duration(*interval));
            probe["Timeout"] = json!(duration(*timeout));
            probe
        }
        CheckKind::Alias { node, service } | CheckKind::RestrictedAlias { node, service, .. } => {
            json!({ "AliasNode": node, "AliasService": service })
        }
        CheckKind::Presence
        | CheckKind::Static
        | CheckKind::Maintenance
        | CheckKind::Session { .. } => json!({}),
    };
    if let (Value::Object(body), Value::Object(kind)) = (&mut body, kind) {
        body.extend(kind);
    }
    if let Some(after) = def.deregister_after {
        body["DeregisterCriticalServiceAfter"] = json!(duration(after));
    }
    body
}

/// Returns the fields of Consul's check definition that describe a probe's target.
fn probe_fields(target: &Target) -> Value {
    let with_tls = |mut probe: Value, tls_field: &str, tls: Option<&TlsTarget>| {
        probe[tls_field] = json!(tls.is_some());
        if let Some(tls) = tls {
            probe["TLSServerName"] = json!(tls.server_name);
            probe["TLSSkipVerify"] = json!(tls.skip_verify);
        }
        probe
    };
    match target {
        Target::Http(http) => json!({
            "HTTP": http.url,
            "Method": http.method,
            "Header": http.headers,
            "Body": http.body,
            "DisableRedirects": !http.redirects,
            "TLSServerName": http.tls.server_name,
            "TLSSkipVerify": http.tls.skip_verify,
        }),
        Target::Tcp { address, tls } => {
            with_tls(json!({ "TCP": address }), "TCPUseTLS", tls.as_ref())
        }
        Target::Udp { address } => json!({ "UDP": address }),
        Target::Grpc { address, service, tls } => {
            let whole = match service.is_empty() {
                true => address.clone(),
                false => format!("{address}/{service}"),
            };
            with_tls(json!({ "GRPC": whole }), "GRPCUseTLS", tls.as_ref())
        }
        Target::H2Ping { address, tls } => {
            with_tls(json!({ "H2PING": address }), "H2PingUseTLS", tls.as_ref())
        }
        Target::Exec { argv } => json!({ "Args": argv }),
        Target::PodReadiness { .. } => json!({}),
    }
}

/// Formats a duration in Go's syntax. Checks need no finer unit than milliseconds.
fn duration(duration: std::time::Duration) -> String {
    format!("{}ms", duration.as_millis())
}
