//! Lists the data of Consul that Remora has no place for.

use anyhow::Result;
use serde_json::Value;

use super::client::Consul;
use super::items::text_at;
use crate::report::{Report, omitted};

const MESH: &str = "Remora has no service mesh";
const CONFIG_KINDS: [&str; 16] = [
    "proxy-defaults",
    "service-defaults",
    "service-router",
    "service-splitter",
    "service-resolver",
    "ingress-gateway",
    "terminating-gateway",
    "api-gateway",
    "mesh",
    "http-route",
    "tcp-route",
    "inline-certificate",
    "file-system-certificate",
    "jwt-provider",
    "sameness-group",
    "exported-services",
];

pub(super) async fn list(consul: &Consul, agent: &Value, report: &mut Report) -> Result<()> {
    for session in rows(consul, report, "/v1/session/list").await? {
        let name = format!("session {} {}", text_at(&session, "/ID"), text_at(&session, "/Name"));
        let reason = "a session stays in Consul: its client creates a new one";
        report.omit(omitted::SESSIONS, name.trim_end(), reason);
    }
    for intention in rows(consul, report, "/v1/connect/intentions").await? {
        let source = text_at(&intention, "/SourceName");
        let name = format!("intention {source} to {}", text_at(&intention, "/DestinationName"));
        report.omit(omitted::MESH, name, MESH);
    }
    for kind in CONFIG_KINDS {
        for entry in rows(consul, report, &format!("/v1/config/{kind}")).await? {
            let name = format!("config entry {kind} {}", text_at(&entry, "/Name"));
            report.omit(omitted::MESH, name, MESH);
        }
    }
    let datacenters = rows(consul, report, "/v1/catalog/datacenters").await?;
    let own = text_at(agent, "/Config/Datacenter");
    for name in datacenters.iter().filter_map(Value::as_str).filter(|name| *name != own) {
        let reason = "import each datacenter into its own cluster";
        report.omit(omitted::FEDERATION, format!("datacenter {name}"), reason);
    }
    for word in ["namespace", "partition", "peering"] {
        for row in rows(consul, report, &format!("/v1/{word}s")).await? {
            let name = text_at(&row, "/Name");
            if name != "default" {
                let reason = "Remora has no namespaces, partitions or peerings";
                report.omit(omitted::FEDERATION, format!("{word} {name}"), reason);
            }
        }
    }
    Ok(())
}

/// Returns a list. Consul rejects the request if its release or edition lacks the feature.
async fn rows(consul: &Consul, report: &mut Report, path: &str) -> Result<Vec<Value>> {
    let response = consul.send(path).await?;
    let rows = consul.decode::<Option<_>>(path, &response);
    if let Err(error) = &rows
        && !response.is_unsupported()
    {
        report.omit(omitted::COMPARISON, path, format!("it cannot be listed: {error:#}"));
    }
    Ok(rows.ok().flatten().unwrap_or_default())
}
