//! Nodes, instances and checks of either side, in a form that can be compared and written.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Map, Value, json};

use remora_model::{
    CheckDef, CheckKind, Feature, Meta, ServiceDef, TaggedAddress, catalog_limits, limits,
};
use remora_state::{IMPORT_MARK, LEFT, MIRRORED_NODE_CHECK, PRESENCE_CHECK};

use crate::consul::items::is_blank;

const NODE_FIELDS: [&str; 6] = ["ID", "Node", "Address", "TaggedAddresses", "Meta", "Locality"];
const INSTANCE_FIELDS: [&str; 12] = [
    "ID",
    "Service",
    "Tags",
    "Address",
    "TaggedAddresses",
    "Meta",
    "Port",
    "Ports",
    "SocketPath",
    "Locality",
    "Weights",
    "EnableTagOverride",
];
const CHECK_FIELDS: [&str; 7] =
    ["CheckID", "Name", "Status", "Notes", "Output", "ServiceID", "Definition"];
/// The fields of a check's definition that are compared. Remora fills in defaults for the others.
const TARGET_FIELDS: [&str; 5] = ["HTTP", "TCP", "UDP", "GRPC", "H2PING"];
/// The characters of a check's output that are compared. Remora truncates long ones.
const COMPARED_OUTPUT: usize = 512;

/// A node as `/v1/internal/ui/nodes` lists it.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct NodeDump {
    pub(super) services: Option<Vec<Value>>,
    pub(super) checks: Option<Vec<Value>>,
    #[serde(flatten)]
    pub(super) node: Map<String, Value>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Row {
    /// Without empty ones, which the two sides write differently.
    pub(super) fields: Map<String, Value>,
    /// The index for compare-and-set.
    pub(super) index: u64,
}

/// A node or an instance, with its own checks by id.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Subject {
    pub(super) row: Row,
    pub(super) checks: BTreeMap<String, Row>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Node {
    pub(super) own: Subject,
    pub(super) instances: BTreeMap<String, Subject>,
    pub(super) created: u64,
}

fn is_empty(value: &Value) -> bool {
    is_blank(value) && !value.is_number()
}

impl Row {
    fn new(json: &Value, names: &[&str]) -> Row {
        let set = names.iter().filter(|name| !is_empty(&json[**name]));
        let fields = set.map(|name| ((*name).to_owned(), json[*name].clone())).collect();
        Row { fields, index: json["ModifyIndex"].as_u64().unwrap_or_default() }
    }

    fn of_instance(json: &Value) -> Row {
        let mut row = Row::new(json, &INSTANCE_FIELDS);
        // Consul stores 0 beside named ports, and Remora the default one.
        if row.fields.contains_key("Ports") {
            row.fields.remove("Port");
        }
        if json["Weights"]["Passing"].as_u64().unwrap_or_default() == 0 {
            row.fields.insert("Weights".to_owned(), json!({ "Passing": 1, "Warning": 1 }));
        }
        row
    }

    fn of_check(json: &Value) -> Row {
        let mut row = Row::new(json, &CHECK_FIELDS);
        // Its session stays in Consul.
        if json["Type"] == "session" {
            row.fields.insert("Type".to_owned(), "session".into());
            row.fields.retain(|name, _| name != "Status" && name != "Output");
        }
        // Consul accepts any status, and Remora stores an unknown one as critical.
        if !matches!(row.text("Status"), "passing" | "warning") {
            row.fields.insert("Status".to_owned(), "critical".into());
        }
        row
    }

    pub(super) fn text(&self, field: &str) -> &str {
        self.fields.get(field).and_then(Value::as_str).unwrap_or_default()
    }

    fn strings(&self, field: &str) -> Meta {
        self.fields.get(field).and_then(|map| Meta::deserialize(map).ok()).unwrap_or_default()
    }

    /// Returns the mark of the import that wrote the row.
    pub(super) fn mark(&self) -> Option<&str> {
        self.fields.get("Meta")?.get(IMPORT_MARK)?.as_str()
    }

    pub(super) fn set_mark(&mut self, mark: &str) {
        let mut meta = self.strings("Meta");
        meta.insert(IMPORT_MARK.to_owned(), mark.to_owned());
        self.fields.insert("Meta".to_owned(), json!(meta));
    }

    /// Returns true if writing `other` would change nothing but the mark.
    pub(super) fn is_like(&self, other: &Row) -> bool {
        self.compared() == other.compared()
    }

    fn compared(&self) -> Map<String, Value> {
        let mut fields = self.fields.clone();
        let mut meta = self.strings("Meta");
        meta.remove(IMPORT_MARK);
        fields.insert("Meta".to_owned(), json!(meta));
        let output: String = self.text("Output").chars().take(COMPARED_OUTPUT).collect();
        fields.insert("Output".to_owned(), output.into());
        let definition = fields.remove("Definition").unwrap_or_default();
        fields.extend(Row::new(&definition, &TARGET_FIELDS).fields);
        fields
    }
}

impl Subject {
    pub(super) fn is_like(&self, other: &Subject) -> bool {
        self.row.is_like(&other.row)
            && self.checks.keys().eq(other.checks.keys())
            && self.checks.values().zip(other.checks.values()).all(|(a, b)| a.is_like(b))
    }

    pub(super) fn is_critical(&self) -> bool {
        self.checks.values().any(|check| check.text("Status") == "critical")
    }

    /// Gives an instance a critical check in place of those of its node.
    pub(super) fn add_node_failure(&mut self) {
        let instance = self.row.text("ID");
        let id = format!("{MIRRORED_NODE_CHECK}{instance}");
        let check = json!({ "CheckID": id, "Name": "The node in Consul", "ServiceID": instance });
        self.checks.insert(id, Row::of_check(&check));
    }
}

impl Node {
    pub(super) fn new(dump: NodeDump) -> Node {
        let subject = |row| Subject { row, checks: BTreeMap::new() };
        let created = dump.node.get("CreateIndex").and_then(Value::as_u64).unwrap_or_default();
        let mut own = subject(Row::new(&Value::Object(dump.node), &NODE_FIELDS));
        let rows = dump.services.iter().flatten().map(Row::of_instance);
        let mut instances: BTreeMap<String, Subject> =
            rows.map(|row| (row.text("ID").to_owned(), subject(row))).collect();
        for check in dump.checks.iter().flatten().map(Row::of_check) {
            let subject = match check.text("ServiceID") {
                "" => Some(&mut own),
                id => instances.get_mut(id),
            };
            if let Some(subject) = subject {
                subject.checks.insert(check.text("CheckID").to_owned(), check);
            }
        }
        Node { own, instances, created }
    }

    pub(super) fn name(&self) -> &str {
        self.own.row.text("Node")
    }

    pub(super) fn has_heartbeat(&self) -> bool {
        self.own.checks.contains_key(PRESENCE_CHECK)
    }

    pub(super) fn has_remora_agent(&self) -> bool {
        self.own.row.mark().is_none() && self.has_heartbeat()
    }

    pub(super) fn mirrors(&self, id: &str) -> bool {
        self.instances.get(id).is_some_and(|instance| instance.row.mark().is_some())
    }

    pub(super) fn heartbeat(&self) -> Option<&Row> {
        self.own.checks.get(PRESENCE_CHECK)
    }

    pub(super) fn is_down(&self) -> bool {
        self.heartbeat().is_some_and(|check| check.text("Status") == "critical")
    }

    /// Returns true if a Remora agent has left the node, and keeps nothing there for its next run.
    /// One with sessions leaves a second check.
    pub(super) fn is_vacated(&self) -> bool {
        self.heartbeat().is_some_and(|check| check.text("Output") == LEFT)
            && self.own.checks.len() == 1
            && self.instances.values().all(|instance| instance.row.mark().is_some())
    }

    /// Returns true for the node of a Consul agent. The leader adds the check some time after the
    /// agent has registered its node, which always has this metadata.
    pub(super) fn has_consul_agent(&self) -> bool {
        self.has_heartbeat() || self.own.row.strings("Meta").contains_key("consul-network-segment")
    }

    /// Fails if Remora would not accept the node or something on it.
    pub(super) fn check_limits(&self, feature_level: u32) -> anyhow::Result<()> {
        let row = &self.own.row;
        let tagged = row.strings("TaggedAddresses").map(Into::into);
        catalog_limits::check_node(
            self.name(),
            row.text("Address"),
            &tagged,
            &row.strings("Meta"),
        )?;
        for Subject { row, .. } in self.instances.values() {
            let mut def = ServiceDef::new(row.text("ID"), row.text("Service"));
            let tags = row.fields.get("Tags").and_then(Value::as_array).into_iter().flatten();
            def.tags = tags.filter_map(Value::as_str).map(Into::into).collect();
            def.address = row.text("Address").into();
            def.meta = row.strings("Meta");
            let tagged = row.fields.get("TaggedAddresses").and_then(Value::as_object);
            let tagged = tagged.into_iter().flatten().map(|(name, tagged)| {
                let address = tagged["Address"].as_str().unwrap_or_default().to_owned();
                (name.clone(), TaggedAddress { address, port: 0 })
            });
            def.tagged_addresses = tagged.collect();
            catalog_limits::check_service(&def)?;
        }
        for Subject { checks, .. } in self.instances.values().chain([&self.own]) {
            let max = limits::TXN_OPS - 1;
            anyhow::ensure!(checks.len() <= max, "an instance or node has more than {max} checks");
            for (id, check) in checks {
                anyhow::ensure!(
                    check.text("Type") != "session"
                        || feature_level >= Feature::SessionChecks.level(),
                    "the session check {id} needs a newer release on all agents"
                );
                let mut def = CheckDef::new(id, check.text("Name"), CheckKind::Static);
                def.notes = check.text("Notes").to_owned();
                catalog_limits::check_health_check(&def)?;
            }
        }
        Ok(())
    }
}
