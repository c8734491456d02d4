//! `remora register`: registers services and checks with the agent.

mod service_flags;

use std::path::{Path, PathBuf};

use remora_client::{Client, Definitions, Delivery, registration};
use remora_config::{Definition, DefinitionFile};
use remora_model::limits;
use remora_text::units::count;
use remora_text::{printable, shell};

use crate::cli::console::input::read_file;
use crate::cli::console::output::{self, CommonArgs};
use crate::cli::pending::is_accepted;
use crate::cli::{CliError, Result, local_catalog};
use service_flags::ServiceFlags;

#[derive(clap::Args)]
#[command(override_usage = "remora register [OPTIONS] <FILE>...\n       \
                            remora register [OPTIONS] --name <NAME>")]
pub(in crate::cli) struct Args {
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

pub(super) async fn run(args: &Args) -> Result {
    let mut definitions = Vec::from_iter(args.service.definition()?);
    for file in args.file.iter().chain(&args.files) {
        let parsed = read_definitions(file)?;
        for upstream in parsed.dropped_upstreams {
            note!("remora: warning: {}: {upstream}", file.display());
        }
        definitions.extend(parsed.definitions);
    }
    let api = args.common.api.open()?;
    let existing = local_catalog::instances(&api).await.unwrap_or_default();
    let (mut bodies, mut pending) = (Vec::new(), Vec::new());
    for definition in &definitions {
        let (id, delivery, body) = match definition {
            Definition::Service(def, checks) => (
                &def.id,
                api.register_service(def, checks).await?,
                registration::service(def, checks),
            ),
            Definition::Check(def) => {
                (&def.id, api.register_check(def).await?, registration::check(def))
            }
        };
        // One wait in vain is enough, however many definitions follow.
        let has_waited = !pending.is_empty() && delivery == Delivery::Pending;
        if has_waited || !is_accepted(&api, delivery).await? {
            pending.push(printable(id));
        } else if !args.common.output.json {
            output::print(&success_message(&api, definition, &existing).await)?;
        }
        bodies.push(body);
    }
    match &bodies[..] {
        _ if !args.common.output.json => {}
        [body] => output::print_json(body)?,
        bodies => output::print_json(&bodies)?,
    }
    if !pending.is_empty() {
        return Err(CliError::pending(&format!("the registration of {}", pending.join(", "))));
    }
    Ok(())
}

async fn success_message(api: &Client, definition: &Definition, existing: &Definitions) -> String {
    match definition {
        Definition::Service(def, checks) => {
            let id = printable(&def.id);
            let again = if existing.contains_key(&*def.id) { " again" } else { "" };
            // As in Consul, the checks of an earlier registration stay.
            let total = local_catalog::count_checks(api, &def.id).await;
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

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn sent(file: &str, text: &str) -> Value {
        let parsed = remora_config::parse_definitions(Path::new(file), text).expect("a definition");
        match &parsed.definitions[..] {
            [Definition::Service(def, checks)] => registration::service(def, checks),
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
