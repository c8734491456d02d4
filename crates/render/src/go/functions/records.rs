//! Instances, checks and nodes with the fields that consul-template gives them.

use std::rc::Rc;
use std::sync::Arc;

use remora_model::Namespace;
use remora_state::{CheckRow, InstanceRow, InstanceView, NodeRow};

use super::catalog::{INSTANCE, map_or_nil, meta, status, tags_of, texts};
use crate::go::types::{TEXTS, Type};
use crate::go::value::{Key, Record, Value};

/// A struct whose fields exist already.
pub(super) struct PlainRecord {
    kind: Type,
    fields: Vec<(&'static str, Value)>,
}

impl PlainRecord {
    pub(super) fn value(kind: Type, fields: Vec<(&'static str, Value)>) -> Value {
        Value::Record(Rc::new(PlainRecord { kind, fields }))
    }
}

impl Record for PlainRecord {
    fn kind(&self) -> Type {
        self.kind
    }

    fn name(&self, position: usize) -> Option<&'static str> {
        self.fields.get(position).map(|(name, _)| *name)
    }

    fn field(&self, position: usize) -> Value {
        self.fields.get(position).map_or(Value::Nil, |(_, value)| value.clone())
    }
}

/// The name of a field, and the function that builds its value.
pub(super) type Field<T> = (&'static str, fn(&T) -> Value);

/// A struct whose fields are built when they are read.
pub(super) trait FieldTable: Sized + 'static {
    const KIND: Type;
    const FIELDS: &'static [Field<Self>];
}

impl<T: FieldTable> Record for T {
    fn kind(&self) -> Type {
        T::KIND
    }

    fn name(&self, position: usize) -> Option<&'static str> {
        T::FIELDS.get(position).map(|(name, _)| *name)
    }

    fn field(&self, position: usize) -> Value {
        T::FIELDS.get(position).map_or(Value::Nil, |(_, build)| build(self))
    }
}

/// An instance of a service with its health.
pub(super) struct Instance {
    pub(super) status: &'static str,
    /// The name by which the template can read the service.
    name: Arc<str>,
    row: Arc<InstanceRow>,
    node: Arc<NodeRow>,
    checks: Vec<Arc<CheckRow>>,
}

impl Instance {
    pub(super) fn new(view: &InstanceView<'_>, namespace: &Namespace) -> Instance {
        let checks: Vec<Arc<CheckRow>> = view.all_checks().cloned().collect();
        let (row, node) = (view.instance.clone(), view.node.clone());
        Instance {
            status: status(&checks),
            name: namespace.localize(&row.def.name),
            row,
            node,
            checks,
        }
    }

    /// Returns the sort key of an instance.
    pub(super) fn place(&self) -> (&str, &str) {
        (&self.node.def.name, &self.row.def.id)
    }
}

impl FieldTable for Instance {
    const KIND: Type = INSTANCE;
    const FIELDS: &'static [Field<Self>] = &[
        ("Node", |it| Value::text(it.node.def.name.clone())),
        ("NodeID", |it| Value::text(&*it.node.def.uuid)),
        ("NodeAddress", |it| Value::text(it.node.def.address.clone())),
        ("NodeTaggedAddresses", |it| texts(it.node.def.tagged_addresses.iter())),
        ("NodeMeta", |it| meta(&it.node.def.meta)),
        ("ServiceMeta", |it| meta(&it.row.def.meta)),
        ("Address", |it| {
            let own = &it.row.def.address;
            Value::text(if own.is_empty() { it.node.def.address.clone() } else { own.clone() })
        }),
        ("ServiceTaggedAddresses", |it| it.tagged_addresses()),
        ("ID", |it| Value::text(it.row.def.id.clone())),
        ("Name", |it| Value::text(it.name.clone())),
        ("Tags", |it| tags_of(&it.row.def.tags)),
        ("Checks", |it| {
            Value::list_of(CHECKS, it.checks.iter().map(|row| it.check(row)).collect())
        }),
        ("Status", |it| Value::text(it.status)),
        ("Port", |it| Value::Int(it.row.def.port.into())),
        ("Weights", |it| {
            let passing = Value::Int(it.row.def.weights.passing.into());
            let warning = Value::Int(it.row.def.weights.warning.into());
            PlainRecord::value(WEIGHTS, vec![("Passing", passing), ("Warning", warning)])
        }),
    ];
}

const WEIGHTS: Type = Type::Struct("api.AgentWeights");
const ADDRESS: Type = Type::Struct("api.ServiceAddress");
const CHECK: Type = Type::Pointer("api.HealthCheck");
const CHECKS: Type = Type::List(&CHECK);

impl Instance {
    fn tagged_addresses(&self) -> Value {
        let entries = self.row.def.tagged_addresses.iter().map(|(name, tagged)| {
            let address = ("Address", Value::text(tagged.address.as_str()));
            let port = ("Port", Value::Int(tagged.port.into()));
            (Key::text(name), PlainRecord::value(ADDRESS, vec![address, port]))
        });
        map_or_nil(Type::Map(&Type::Text, &ADDRESS), entries.collect())
    }

    fn check(&self, check: &CheckRow) -> Value {
        let of_instance = check.def.service_id.is_some();
        let (name, tags) = match of_instance {
            true => (self.row.def.name.clone(), self.row.def.tags.clone()),
            false => ("".into(), Vec::new()),
        };
        let id = check.def.service_id.clone().unwrap_or_else(|| "".into());
        let fields = vec![
            ("Node", Value::text(self.node.def.name.clone())),
            ("CheckID", Value::text(check.def.id.clone())),
            ("Name", Value::text(check.def.name.clone())),
            ("Status", Value::text(check.status.as_str())),
            ("Notes", Value::text(check.def.notes.as_str())),
            ("Output", Value::text(&*check.output)),
            ("ServiceID", Value::text(id)),
            ("ServiceName", Value::text(name)),
            ("ServiceTags", Value::list_of(TEXTS, tags.into_iter().map(Value::text).collect())),
            ("Type", Value::text(check.def.type_name())),
            ("ExposedPort", Value::Int(0)),
            ("Definition", definition()),
            ("CreateIndex", Value::Uint64(check.create)),
            ("ModifyIndex", Value::Uint64(check.modified)),
        ];
        PlainRecord::value(CHECK, fields)
    }
}

/// Returns the definition of a check. The definition is empty, because the catalog doesn't have it.
fn definition() -> Value {
    let fields = vec![
        ("Interval", Value::text("0s")),
        ("Timeout", Value::text("0s")),
        ("DeregisterCriticalServiceAfter", Value::text("0s")),
        ("HTTP", Value::text("")),
        ("Header", Value::nil_map(Type::Map(&Type::Text, &TEXTS))),
        ("Method", Value::text("")),
        ("Body", Value::text("")),
        ("TLSServerName", Value::text("")),
        ("TLSSkipVerify", Value::Bool(false)),
        ("TCP", Value::text("")),
        ("TCPUseTLS", Value::Bool(false)),
        ("UDP", Value::text("")),
        ("GRPC", Value::text("")),
        ("OSService", Value::text("")),
        ("GRPCUseTLS", Value::Bool(false)),
    ];
    PlainRecord::value(Type::Struct("api.HealthCheckDefinition"), fields)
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

impl FieldTable for NodeRecord {
    const KIND: Type = Type::Pointer("dependency.Node");
    const FIELDS: &'static [Field<Self>] = &[
        ("ID", |it| Value::text(&*it.row.def.uuid)),
        ("Node", |it| Value::text(it.row.def.name.clone())),
        ("Address", |it| Value::text(it.row.def.address.clone())),
        ("Datacenter", |it| Value::Text(it.datacenter.clone())),
        ("TaggedAddresses", |it| texts(it.row.def.tagged_addresses.iter())),
        ("Meta", |it| meta(&it.row.def.meta)),
    ];
}
