//! Lists the data of Consul that Remora has no place for.

use anyhow::Result;
use serde_json::Value;

use super::client::Consul;
use super::items::text_at;
use crate::report::Report;

const MESH: &str = "Remora has no service mesh";
const CONFIG_KINDS: [&str; 10] = [
    "proxy-defaults",
    "service-defaults",
    "service-router",
    "service-splitter",
    "service-resolver",
    "ingress-gateway",
    "terminating-gateway",
    "api-gateway",
    "mesh",
    "exported-services",
];

pub(super) async fn list(consul: &Consul, agent: &Value, report: &mut Report) -> Result<()> {
    for session in rows(consul, "/v1/session/list").await? {
        let name = format!("session {} {}", text_at(&session, "/ID"), text_at(&session, "/Name"));
        report.skip(name.trim_end(), "a session stays in Consul: its client creates a new one");
    }
    for intention in rows(consul, "/v1/connect/intentions").await? {
        let source = text_at(&intention, "/SourceName");
        report.skip(
            format!("intention {source} to {}", text_at(&intention, "/DestinationName")),
            MESH,
        );
    }
    for kind in CONFIG_KINDS {
        for entry in rows(consul, &format!("/v1/config/{kind}")).await? {
            report.skip(format!("config entry {kind} {}", text_at(&entry, "/Name")), MESH);
        }
    }
    let datacenters = rows(consul, "/v1/catalog/datacenters").await?;
    let own = text_at(agent, "/Config/Datacenter");
    for name in datacenters.iter().filter_map(Value::as_str).filter(|name| *name != own) {
        report.skip(format!("datacenter {name}"), "import each datacenter into its own cluster");
    }
    for word in ["namespace", "partition", "peering"] {
        for row in rows(consul, &format!("/v1/{word}s")).await? {
            let name = text_at(&row, "/Name");
            if name != "default" {
                report.skip(
                    format!("{word} {name}"),
                    "Remora has no namespaces, partitions or peerings",
                );
            }
        }
    }
    Ok(())
}

/// Returns a list. Consul rejects the request if its release or edition lacks the feature.
async fn rows(consul: &Consul, path: &str) -> Result<Vec<Value>> {
    let response = consul.send(path).await?;
    Ok(consul.decode(path, &response).unwrap_or_default())
}
