//! Instances, checks and nodes with the fields that consul-template gives them.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use remora_state::{CheckRow, InstanceRow, InstanceView, NodeRow};

use super::catalog::{INSTANCE, meta, status, tags_of, texts};
use crate::go::types::{TEXTS, Type};
use crate::go::value::{Key, Record, Value};

/// A struct whose fields exist already.
pub(super) struct PlainRecord {
    kind: Type,
    names: &'static [&'static str],
    values: Vec<Value>,
}

impl PlainRecord {
    pub(super) fn value(kind: Type, names: &'static [&'static str], values: Vec<Value>) -> Value {
        Value::Record(Rc::new(PlainRecord { kind, names, values }))
    }
}

impl Record for PlainRecord {
    fn kind(&self) -> Type {
        self.kind
    }

    fn fields(&self) -> &'static [&'static str] {
        self.names
    }

    fn field(&self, position: usize) -> Value {
        self.values.get(position).cloned().unwrap_or(Value::Nil)
    }
}

/// An instance of a service with its health.
pub(super) struct Instance {
    pub(super) status: &'static str,
    row: Arc<InstanceRow>,
    node: Arc<NodeRow>,
    checks: Vec<Arc<CheckRow>>,
}

impl Instance {
    pub(super) fn new(view: &InstanceView<'_>) -> Instance {
        let checks: Vec<Arc<CheckRow>> = view.all_checks().cloned().collect();
        let (row, node) = (view.instance.clone(), view.node.clone());
        Instance { status: status(&checks), row, node, checks }
    }

    /// Returns the sort key of an instance.
    pub(super) fn place(&self) -> (&str, &str) {
        (&self.node.def.name, &self.row.def.id)
    }
}

impl Record for Instance {
    fn kind(&self) -> Type {
        INSTANCE
    }

    fn fields(&self) -> &'static [&'static str] {
        &[
            "Node",
            "NodeID",
            "NodeAddress",
            "NodeTaggedAddresses",
            "NodeMeta",
            "ServiceMeta",
            "Address",
            "ServiceTaggedAddresses",
            "ID",
            "Name",
            "Tags",
            "Checks",
            "Status",
            "Port",
            "Weights",
        ]
    }

    fn field(&self, position: usize) -> Value {
        let (node, def) = (&self.node.def, &self.row.def);
        match position {
            0 => Value::text(node.name.clone()),
            1 => Value::text(node.uuid.as_str()),
            2 => Value::text(node.address.clone()),
            3 => texts(node.tagged_addresses.iter()),
            4 => meta(&node.meta),
            5 => meta(&def.meta),
            6 if def.address.is_empty() => Value::text(node.address.clone()),
            6 => Value::text(def.address.clone()),
            7 => self.tagged_addresses(),
            8 => Value::text(def.id.clone()),
            9 => Value::text(def.name.clone()),
            10 => tags_of(&def.tags),
            11 => {
                let checks = self.checks.iter().map(|check| self.check(check));
                Value::list_of(CHECKS, checks.collect())
            }
            12 => Value::text(self.status),
            13 => Value::Int(def.port.into()),
            _ => {
                let weights = [def.weights.passing, def.weights.warning];
                let weights = weights.map(|weight| Value::Int(weight.into()));
                PlainRecord::value(WEIGHTS, &["Passing", "Warning"], weights.to_vec())
            }
        }
    }
}

const WEIGHTS: Type = Type::Struct("api.AgentWeights");
const ADDRESS: Type = Type::Struct("api.ServiceAddress");
const CHECK: Type = Type::Pointer("api.HealthCheck");
const CHECKS: Type = Type::List(&CHECK);

impl Instance {
    fn tagged_addresses(&self) -> Value {
        let kind = Type::Map(&Type::Text, &ADDRESS);
        let address = |(name, address): (&String, &remora_model::TaggedAddress)| {
            let values =
                vec![Value::text(address.address.as_str()), Value::Int(address.port.into())];
            (Key::text(name), PlainRecord::value(ADDRESS, &["Address", "Port"], values))
        };
        let entries: BTreeMap<Key, Value> =
            self.row.def.tagged_addresses.iter().map(address).collect();
        match entries.is_empty() {
            true => Value::nil_map(kind),
            false => Value::map_of(kind, entries),
        }
    }

    fn check(&self, check: &CheckRow) -> Value {
        let of_instance = check.def.service_id.is_some();
        let (name, tags) = match of_instance {
            true => (self.row.def.name.clone(), self.row.def.tags.clone()),
            false => ("".into(), Vec::new()),
        };
        let id = check.def.service_id.clone().unwrap_or_else(|| "".into());
        let names: &[&str] = &[
            "Node",
            "CheckID",
            "Name",
            "Status",
            "Notes",
            "Output",
            "ServiceID",
            "ServiceName",
            "ServiceTags",
            "Type",
            "ExposedPort",
            "Definition",
            "CreateIndex",
            "ModifyIndex",
        ];
        PlainRecord::value(
            CHECK,
            names,
            vec![
                Value::text(self.node.def.name.clone()),
                Value::text(check.def.id.clone()),
                Value::text(check.def.name.clone()),
                Value::text(check.status.as_str()),
                Value::text(check.def.notes.as_str()),
                Value::text(check.output.as_str()),
                Value::text(id),
                Value::text(name),
                Value::list_of(TEXTS, tags.into_iter().map(Value::text).collect()),
                Value::text(check.def.type_name()),
                Value::Int(0),
                definition(),
                Value::Uint64(check.create),
                Value::Uint64(check.modified),
            ],
        )
    }
}

/// Returns the definition of a check. The definition is empty, because the catalog doesn't have it.
fn definition() -> Value {
    let names: &[&str] = &[
        "Interval",
        "Timeout",
        "DeregisterCriticalServiceAfter",
        "HTTP",
        "Header",
        "Method",
        "Body",
        "TLSServerName",
        "TLSSkipVerify",
        "TCP",
        "TCPUseTLS",
        "UDP",
        "GRPC",
        "OSService",
        "GRPCUseTLS",
    ];
    let value = |name: &&str| match *name {
        "Interval" | "Timeout" | "DeregisterCriticalServiceAfter" => Value::text("0s"),
        "Header" => Value::nil_map(Type::Map(&Type::Text, &TEXTS)),
        "TLSSkipVerify" | "TCPUseTLS" | "GRPCUseTLS" => Value::Bool(false),
        _ => Value::text(""),
    };
    let values = names.iter().map(value).collect();
    PlainRecord::value(Type::Struct("api.HealthCheckDefinition"), names, values)
}

/// A node of the catalog.
pub(super) struct NodeRecord {
    row: Arc<NodeRow>,
    datacenter: Arc<str>,
}

impl NodeRecord {
    pub(super) fn value(row: Arc<NodeRow>, datacenter: &str) -> Value {
        Value::Record(Rc::new(NodeRecord { row, datacenter: datacenter.into() }))
    }
}

impl Record for NodeRecord {
    fn kind(&self) -> Type {
        Type::Pointer("dependency.Node")
    }

    fn fields(&self) -> &'static [&'static str] {
        &["ID", "Node", "Address", "Datacenter", "TaggedAddresses", "Meta"]
    }

    fn field(&self, position: usize) -> Value {
        let def = &self.row.def;
        match position {
            0 => Value::text(def.uuid.as_str()),
            1 => Value::text(def.name.clone()),
            2 => Value::text(def.address.clone()),
            3 => Value::Text(self.datacenter.clone()),
            4 => texts(def.tagged_addresses.iter()),
            _ => meta(&def.meta),
        }
    }
}
