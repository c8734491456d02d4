//! Services, instances and keys as templates see them.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::sync::Arc;

use bytes::Bytes;
use minijinja::value::{Enumerator, Object, ObjectRepr};
use minijinja::{Value, context};

use remora_model::{Health, Meta, Namespace, given_meta};
use remora_state::{CheckRow, InstanceRow, InstanceView, KeyRow, NodeRow};

use super::binary::key_value;

/// A row of `services()`: `name`, `tags`.
#[derive(Debug)]
pub(super) struct Service {
    pub(super) name: Arc<str>,
    pub(super) tags: Vec<Arc<str>>,
}

impl Object for Service {
    fn get_value(self: &Arc<Self>, field: &Value) -> Option<Value> {
        match field.as_str()? {
            "name" => Some(Value::from(self.name.as_ref())),
            "tags" => Some(words(&self.tags)),
            _ => None,
        }
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Str(&["name", "tags"])
    }
}

/// A row of `service(…)`. Values are created on access: a template rarely needs all of them.
#[derive(Debug)]
pub(super) struct Instance {
    /// The name by which the template can read the service.
    name: Arc<str>,
    row: Arc<InstanceRow>,
    node: Arc<NodeRow>,
    address: Arc<str>,
    health: Health,
    checks: Vec<Arc<CheckRow>>,
}

impl Instance {
    pub(super) fn new(view: &InstanceView<'_>, namespace: &Namespace) -> Instance {
        Instance {
            name: namespace.localize(&view.instance.def.name),
            row: view.instance.clone(),
            node: view.node.clone(),
            address: view.host(),
            health: view.health(),
            checks: view.all_checks().cloned().collect(),
        }
    }
}

impl Object for Instance {
    fn get_value(self: &Arc<Self>, field: &Value) -> Option<Value> {
        let def = &self.row.def;
        match field.as_str()? {
            "id" => Some(Value::from(def.id.as_ref())),
            "name" => Some(Value::from(self.name.as_ref())),
            "address" => Some(Value::from(self.address.as_ref())),
            // Not among the enumerated fields, so that the JSON of an instance doesn't change.
            "host" => Some(Value::from(host(&self.address))),
            "port" => Some(Value::from(def.port)),
            "tags" => Some(words(&def.tags)),
            "meta" => Some(meta(&def.meta)),
            // The fields from here on are not among the enumerated ones either.
            "node_meta" => Some(meta(&self.node.def.meta)),
            "checks" => Some(self.checks.iter().map(|check| check_value(check)).collect()),
            "tagged_addresses" => {
                let addresses = def.tagged_addresses.iter().map(|(name, one)| {
                    let address = context! { address => one.address.as_str(), port => one.port };
                    (name.clone(), address)
                });
                Some(Value::from_pairs(addresses))
            }
            "weight" => Some(Value::from(def.weights.at(self.health))),
            "node" => Some(Value::from(self.node.def.name.as_ref())),
            "health" => Some(Value::from(self.health.as_str())),
            _ => None,
        }
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Str(&[
            "id", "name", "address", "port", "tags", "meta", "weight", "node", "health",
        ])
    }
}

/// A row of `nodes()`: `node`, `address`, `meta`.
#[derive(Debug)]
pub(super) struct Node(pub(super) Arc<NodeRow>);

impl Object for Node {
    fn get_value(self: &Arc<Self>, field: &Value) -> Option<Value> {
        let def = &self.0.def;
        match field.as_str()? {
            "node" => Some(Value::from(def.name.as_ref())),
            "address" => Some(Value::from(def.address.as_ref())),
            "meta" => Some(meta(&def.meta)),
            _ => None,
        }
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Str(&["node", "address", "meta"])
    }
}

/// Returns the metadata that a client gave.
fn meta(meta: &Meta) -> Value {
    let given = given_meta(meta).map(|(key, value)| (key.clone(), value.clone()));
    Value::from(given.collect::<BTreeMap<_, _>>())
}

fn check_value(check: &CheckRow) -> Value {
    context! {
        id => &*check.def.id,
        name => &*check.def.name,
        status => check.status.as_str(),
        output => &*check.output,
    }
}

/// A row of `ls` and `tree`: unpacks into name and value (`for k, v in …`), and has `key` (the name
/// relative to the prefix), `value` and `path` (the whole key). It shares them with the state, as
/// the values below a prefix may not fit into memory twice.
#[derive(Debug)]
pub(super) struct Pair {
    pub(super) path: Bytes,
    /// The length of the prefix.
    pub(super) folder: usize,
    pub(super) row: Arc<KeyRow>,
}

impl Object for Pair {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn get_value(self: &Arc<Self>, field: &Value) -> Option<Value> {
        let bytes = match (field.as_usize(), field.as_str()) {
            (Some(0), _) | (_, Some("key")) => &self.path.slice_ref(self.path.get(self.folder..)?),
            (Some(1), _) | (_, Some("value")) => &self.row.value,
            (_, Some("path")) => &self.path,
            _ => return None,
        };
        Some(key_value(&self.path, bytes))
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Seq(2)
    }
}

/// Returns the address as it is written before a port: IPv6 is in brackets (RFC 3986).
fn host(address: &str) -> String {
    let without_zone = address.split('%').next().unwrap_or_default();
    match without_zone.parse::<Ipv6Addr>() {
        Ok(_) => format!("[{address}]"),
        Err(_) => address.to_owned(),
    }
}

fn words(words: &[Arc<str>]) -> Value {
    words.iter().map(|word| Value::from(word.as_ref())).collect()
}
