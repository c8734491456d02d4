//! `remora register`: registers services and checks with the agent.

mod service_flags;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use remora_consul::{Definition, DefinitionFile};
use remora_model::{
    CheckDef, CheckKind, Locality, NamedPort, ServiceDef, Target, TlsTarget, given_meta, limits,
};
use remora_text::units::count;
use remora_text::{printable, shell};

use super::api::Api;
use super::input::read_file;
use super::output::{self, CommonArgs};
use super::{CliError, Result, local_catalog};
use service_flags::ServiceFlags;

#[derive(clap::Args)]
#[command(override_usage = "remora register [OPTIONS] <FILE>...\n       \
                            remora register [OPTIONS] --name <NAME>")]
pub(super) struct Args {
    /// One service in YAML or JSON, as under `services:` in the config. Consul's definitions of
    /// services and checks in HCL or JSON work, too. `-` is standard input
    #[arg(value_name = "FILE", required_unless_present_any = ["file", "service"])]
    files: Vec<PathBuf>,
    /// Same as FILE
    #[arg(short, long, value_name = "FILE")]
    file: Vec<PathBuf>,
    #[command(flatten)]
    service: ServiceFlags,
    #[command(flatten)]
    common: CommonArgs,
}

/// Reads the definitions in a file. A file without any is an error.
pub(super) fn read_definitions(file: &Path) -> Result<DefinitionFile> {
    let bytes = read_file(file, limits::HTTP_BODY)?;
    let text = remora_config::decode(file, &bytes).map_err(CliError::usage)?;
    let parsed = remora_config::parse_definitions(file, &text).map_err(CliError::usage)?;
    if parsed.definitions.is_empty() {
        let why = format!("{}: defines no service and no check", file.display());
        return Err(CliError::usage(anyhow::Error::msg(why)));
    }
    Ok(parsed)
}

pub(super) fn run(args: &Args) -> Result {
    let mut definitions = Vec::from_iter(args.service.definition()?);
    for file in args.file.iter().chain(&args.files) {
        let parsed = read_definitions(file)?;
        for upstream in parsed.dropped_upstreams {
            note!("remora: warning: {}: {upstream}", file.display());
        }
        definitions.extend(parsed.definitions);
    }
    let api = args.common.api.open()?;
    let existing = local_catalog::instances(&api).unwrap_or_default();
    let mut bodies = Vec::new();
    for definition in &definitions {
        let (path, body) = match definition {
            Definition::Service(def, checks) => ("service", service(def, checks)),
            Definition::Check(def) => ("check", check(def)),
        };
        let path = format!("/v1/agent/{path}/register");
        api.put(&path, body.to_string().into_bytes())?.success()?;
        if !args.common.output.json {
            output::print(&success_message(&api, definition, &existing))?;
        }
        bodies.push(body);
    }
    match &bodies[..] {
        _ if !args.common.output.json => Ok(()),
        [body] => output::print_json(body),
        bodies => output::print_json(&bodies),
    }
}

fn success_message(
    api: &Api,
    definition: &Definition,
    existing: &local_catalog::Registered,
) -> String {
    match definition {
        Definition::Service(def, checks) => {
            let id = printable(&def.id);
            let again = if existing.contains_key(&*def.id) { " again" } else { "" };
            // As in Consul, the checks of an earlier registration stay.
            let all = local_catalog::checks(api).unwrap_or_default();
            let total = all.values().filter(|check| check["ServiceID"] == *def.id).count();
            let checks = match total.saturating_sub(checks.len()) {
                0 => count(checks.len(), "check"),
                kept => format!("{} ({kept} kept from before)", count(total, "check")),
            };
            let end_of_flags = if def.id.starts_with('-') { "-- " } else { "" };
            let undo = format!("remora deregister {end_of_flags}{}", shell::quote(&def.id));
            format!("registered {id}{again} with {checks}; remove it with `{undo}`")
        }
        Definition::Check(def) => format!("registered the check {}", printable(&def.id)),
    }
}

/// Returns the request body for Consul's `agent/service/register`.
fn service(def: &ServiceDef, checks: &[CheckDef]) -> Value {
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

fn check(def: &CheckDef) -> Value {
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
        CheckKind::Alias { node, service } => {
            json!({ "AliasNode": node, "AliasService": service })
        }
        CheckKind::Presence | CheckKind::Static | CheckKind::Maintenance => json!({}),
    };
    let after = def
        .deregister_after
        .map(|after| json!({ "DeregisterCriticalServiceAfter": duration(after) }));
    if let Value::Object(body) = &mut body {
        for part in [Some(kind), after].into_iter().flatten() {
            if let Value::Object(part) = part {
                body.extend(part);
            }
        }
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
    }
}

/// Formats a duration in Go's syntax. Checks need no finer unit than milliseconds.
fn duration(duration: std::time::Duration) -> String {
    format!("{}ms", duration.as_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(file: &str, text: &str) -> Value {
        let parsed = remora_config::parse_definitions(Path::new(file), text).expect("a definition");
        match &parsed.definitions[..] {
            [Definition::Service(def, checks)] => service(def, checks),
            other => panic!("{other:?} is not one service"),
        }
    }

    #[test]
    fn a_service_is_sent_as_consul_wants_it() {
        let text = "name: web\nport: 8080\ntags: [v1]\nmeta: { zone: eu }\nchecks:\n\
                    \x20 - { http: \"http://127.0.0.1:8080/\", interval: 5s, timeout: 1s }\n\
                    \x20 - { ttl: 15s, deregister_after: 2m, fall: 3 }\n";
        let body = sent("web.yaml", text);
        assert_eq!(body["ID"], "web");
        assert_eq!(body["Port"], 8080);
        assert_eq!(body["Tags"], json!(["v1"]));
        assert_eq!(body["Meta"], json!({ "zone": "eu" }));
        assert_eq!(body["Checks"][0]["HTTP"], "http://127.0.0.1:8080/");
        assert_eq!(body["Checks"][0]["Interval"], "5000ms");
        assert_eq!(body["Checks"][1]["TTL"], "15000ms");
        assert_eq!(body["Checks"][1]["FailuresBeforeCritical"], 3);
        assert_eq!(body["Checks"][1]["DeregisterCriticalServiceAfter"], "120000ms");
    }

    #[test]
    fn a_consul_definition_is_sent_with_all_its_fields() {
        let text = r#"service {
            name = "web"
            ports = [{ name = "http", port = 80, default = true }, { name = "admin", port = 81 }]
            tagged_addresses { wan { address = "198.51.100.1" port = 80 } }
            locality { region = "eu" }
            check { http = "http://127.0.0.1/" interval = "10s" header { Host = ["web"] } }
        }"#;
        let body = sent("web.hcl", text);
        assert_eq!((&body["Port"], &body["Ports"][1]["Name"]), (&json!(80), &json!("admin")));
        assert_eq!(
            body["TaggedAddresses"]["wan"],
            json!({ "Address": "198.51.100.1", "Port": 80 })
        );
        assert_eq!(body["Locality"], json!({ "Region": "eu", "Zone": "" }));
        assert_eq!(body["Checks"][0]["Header"], json!({ "Host": ["web"] }));
    }
}
