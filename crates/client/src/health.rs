//! The instances of a service as the health endpoint returns them.

use serde::Deserialize;

use remora_admin_api::check_title;
use remora_model::{CheckDef, Health};

use crate::Document;

/// One instance with its node and all its checks.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceEntry {
    pub node: Node,
    pub service: Service,
    pub checks: Vec<Document<Check>>,
}

/// The node of an instance.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Node {
    #[serde(rename = "Node")]
    pub name: String,
    address: String,
}

/// The registration of an instance.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Service {
    #[serde(rename = "ID")]
    pub id: String,
    pub tags: Vec<String>,
    address: String,
    port: i32,
}

/// A health check of an instance or of a node.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Check {
    #[serde(default)]
    pub node: String,
    #[serde(rename = "CheckID", default)]
    pub id: String,
    pub name: String,
    pub status: Health,
    #[serde(default)]
    pub notes: String,
    pub output: String,
    /// Empty for a check of a node, as is `service_id`.
    #[serde(default)]
    pub service_name: String,
    #[serde(rename = "ServiceID", default)]
    pub service_id: String,
}

/// Returns whether a check with this ID stands for maintenance or a drain. Its notes then hold the reason.
pub fn is_maintenance(check_id: &str) -> bool {
    [CheckDef::NODE_MAINTENANCE, CheckDef::DRAINED].contains(&check_id)
        || check_id.starts_with(CheckDef::SERVICE_MAINTENANCE)
}

impl ServiceEntry {
    /// Returns the worst status of the instance's checks.
    pub fn health(&self) -> Health {
        Health::worst(self.checks.iter().map(|check| check.status))
    }

    /// Returns `maintenance`, or the instance's health.
    pub fn state(&self) -> &'static str {
        let in_maintenance = self.checks.iter().any(|check| is_maintenance(&check.id));
        if in_maintenance { "maintenance" } else { self.health().as_str() }
    }

    /// Returns the instance's `host:port`, with an IPv6 address in brackets.
    pub fn endpoint(&self) -> String {
        let own = &self.service.address;
        let host = if own.is_empty() { &self.node.address } else { own };
        let port = self.service.port;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    /// Returns the reason of a maintenance, then the checks that don't pass, on one line.
    pub fn failure_summary(&self) -> String {
        let mut failing: Vec<_> =
            self.checks.iter().filter(|check| check.status != Health::Passing).collect();
        failing.sort_by_key(|check| !is_maintenance(&check.id));
        failing.iter().map(|check| check.summary()).collect::<Vec<_>>().join("; ")
    }
}

impl Check {
    fn summary(&self) -> String {
        let (title, text) = match self.id.as_str() {
            CheckDef::NODE_MAINTENANCE => ("node maintenance", &self.notes),
            id if is_maintenance(id) => return self.notes.clone(),
            id => (check_title(id, &self.name), &self.output),
        };
        match text.lines().map(str::trim).find(|line| !line.is_empty()) {
            Some(line) => format!("{title}: {line}"),
            None => title.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(json: &str) -> ServiceEntry {
        serde_json::from_str(json).expect("an entry")
    }

    #[test]
    fn an_entry_has_an_endpoint_a_health_and_a_failure_summary() {
        let entry = entry(
            r#"{"Node": {"Node": "n1", "Address": "10.0.0.1", "ID": "x"},
                "Service": {"ID": "web", "Service": "web", "Tags": ["a"], "Address": "",
                            "Port": 80},
                "Checks": [{"Name": "heartbeat", "Status": "passing", "Output": ""},
                           {"Name": "http", "Status": "critical", "Output": "refused\nmore"}]}"#,
        );
        assert_eq!(entry.endpoint(), "10.0.0.1:80");
        assert_eq!(entry.health(), Health::Critical);
        assert_eq!(entry.failure_summary(), "http: refused");
    }

    #[test]
    fn maintenance_and_a_dead_agent_are_called_by_their_names() {
        let entry = entry(
            r#"{"Node": {"Node": "n1", "Address": "10.0.0.1"},
                "Service": {"ID": "web", "Tags": [], "Address": "", "Port": 80},
                "Checks": [{"CheckID": "serfHealth", "Name": "Serf Health Status",
                            "Status": "critical", "Output": "unreachable"},
                           {"CheckID": "_node_maintenance", "Name": "Node Maintenance Mode",
                            "Status": "critical", "Notes": "new disk", "Output": ""}]}"#,
        );
        assert_eq!(entry.state(), "maintenance");
        let summary = "node maintenance: new disk; agent heartbeat: unreachable";
        assert_eq!(entry.failure_summary(), summary);
    }

    #[test]
    fn an_ipv6_address_is_bracketed() {
        let entry = entry(
            r#"{"Node": {"Node": "n1", "Address": "10.0.0.1"},
                "Service": {"ID": "w", "Tags": [], "Address": "fd00::1", "Port": 80},
                "Checks": []}"#,
        );
        assert_eq!(entry.endpoint(), "[fd00::1]:80");
    }
}
