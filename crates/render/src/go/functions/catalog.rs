//! Functions that read services, their instances and nodes.

use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;

use remora_model::{Folded, Health, Meta, given_meta};
use remora_state::CheckRow;

use super::queries::Query;
use super::records::{Instance, NodeRecord, PlainRecord};
use super::{Arguments, Function, function, missing};
use crate::dependencies::Dependency;
use crate::functions::OWN_NODE;
use crate::go::machine::{Machine, Stop};
use crate::go::types::{TAGS, TEXT, TEXT_MAP, Type};
use crate::go::value::{Key, Value};
use crate::sort::sorted;

pub(super) const SNIPPET: Type = Type::Pointer("dependency.CatalogSnippet");
const NODE_SERVICE: Type = Type::Pointer("dependency.CatalogNodeService");
const NODE: Type = Type::Pointer("dependency.Node");
pub(super) const INSTANCE: Type = Type::Pointer("dependency.HealthService");
pub(super) const INSTANCES: Type = Type::List(&INSTANCE);

pub(super) static FUNCTIONS: &[Function] = &[
    function("service", &[], service).and(TEXT),
    function("services", &[], services).and(TEXT),
    function("nodes", &[], nodes).and(TEXT),
    function("node", &[], node).and(TEXT),
    function("datacenters", &[], datacenters).and(Type::Bool),
    missing(&["connect", "caRoots", "caLeaf"], "there is no service mesh"),
    missing(&["partitions"], "there are no partitions"),
    missing(
        &["peerings", "exportedServices", "importedServices"],
        "cluster peering is not supported",
    ),
    missing(&["secret", "secrets", "pkiCert", "pkiSign"], "Vault is not supported"),
    missing(
        &[
            "nomadServices",
            "nomadService",
            "nomadVarList",
            "nomadVarListSafe",
            "nomadVar",
            "nomadVarExists",
        ],
        "Nomad is not supported",
    ),
];

/// Parses a status filter into the statuses that it accepts.
fn accepted(filter: Option<&str>) -> Result<Vec<&str>, Stop> {
    let words = filter.unwrap_or("passing").split(',').map(str::trim).filter(|w| !w.is_empty());
    let words: Vec<&str> = words.collect();
    let known = ["any", "passing", "warning", "critical", "maintenance"];
    match words.iter().find(|word| !known.contains(word)) {
        Some(word) => Err(format!("there is no status {word:?}: use {}", known.join(", ")).into()),
        None => Ok(words),
    }
}

/// Returns the worst status of an instance, where maintenance is worse than critical.
pub(super) fn status(checks: &[Arc<CheckRow>]) -> &'static str {
    if checks.iter().any(|check| check.def.is_maintenance()) {
        return "maintenance";
    }
    Health::worst(checks.iter().map(|check| check.status)).as_str()
}

/// With `true`, leaves out the datacenters whose lookups fail.
fn datacenters(m: &mut Machine<'_>, a: &Arguments) -> Result<Value, Stop> {
    Ok(Value::texts(m.session.datacenters(a.len() > 0 && a.is_true(0))?))
}

fn service(m: &mut Machine<'_>, a: &Arguments) -> Result<Value, Stop> {
    if a.text(0).is_empty() {
        return Ok(Value::list_of(INSTANCES, Vec::new()));
    }
    // consul-template joins the arguments to one query.
    let text = a.texts(0).join("|");
    let query = Query::parse(&text)?;
    let accepted = accepted(query.filter)?;
    let (tag, name) = match query.name.rsplit_once('.') {
        Some((tag, name)) => (Some(tag), name),
        None => (None, query.name),
    };
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if name.is_empty() || tag == Some("") || !name.chars().all(is_word) {
        return Err(format!("{text:?} does not specify a service: use \"tag.name|status\"").into());
    }
    let namespace = m.session.namespace();
    let name = &*namespace.qualify(name);
    let state = m.session.read(query.datacenter, Dependency::Service(Folded::new(name)))?;
    let mut found: Vec<Rc<Instance>> = Vec::new();
    for view in state.instances(name) {
        m.spend(0)?;
        if tag.is_some_and(|tag| !view.instance.def.has_tag(tag)) {
            continue;
        }
        let instance = Instance::new(&view, &namespace);
        if accepted.contains(&"any") || accepted.contains(&instance.status) {
            found.push(Rc::new(instance));
        }
    }
    let found = sorted(&found, |a, b| a.place().cmp(&b.place()));
    let instances = found.into_iter().map(|instance| Value::Record(instance));
    Ok(Value::list_of(INSTANCES, instances.collect()))
}

fn services(m: &mut Machine<'_>, a: &Arguments) -> Result<Value, Stop> {
    let text = a.texts(0).concat();
    let services = m.session.services(Query::parse(&text)?.datacenter)?;
    let mut rows = Vec::with_capacity(services.len());
    for (name, tags) in sorted(&services, Ord::cmp) {
        m.spend(0)?;
        let fields = vec![("Name", Value::text(name)), ("Tags", tags_of(&tags))];
        rows.push(PlainRecord::value(SNIPPET, fields));
    }
    Ok(Value::list_of(Type::List(&SNIPPET), rows))
}

fn nodes(m: &mut Machine<'_>, a: &Arguments) -> Result<Value, Stop> {
    let text = a.texts(0).concat();
    let datacenter = Query::parse(&text)?.datacenter;
    let state = m.session.read(datacenter, Dependency::Nodes)?;
    let rows: Vec<_> = state.nodes().map(|(_, row)| row.clone()).collect();
    m.spend(rows.len() * 64)?;
    let rows =
        sorted(&rows, |a, b| (&a.def.name, &a.def.address).cmp(&(&b.def.name, &b.def.address)));
    let place = datacenter.map_or_else(|| m.session.datacenter(), str::to_owned);
    let nodes = rows.into_iter().map(|row| NodeRecord::value(row, &place));
    Ok(Value::list_of(Type::List(&NODE), nodes.collect()))
}

/// Returns a node with its services. Without a name it is the agent's own one.
fn node(m: &mut Machine<'_>, a: &Arguments) -> Result<Value, Stop> {
    let text = a.texts(0).concat();
    let query = Query::parse(&text)?;
    let session = m.session;
    let own = session.environment.get(OWN_NODE).map_or("", String::as_str);
    let name = if query.name.is_empty() { own } else { query.name };
    let state = session.read_node(query.datacenter, name)?;
    let kind = Type::Pointer("dependency.CatalogNode");
    let Some(row) = state.node(name) else {
        let none = Value::nil_list(Type::List(&NODE_SERVICE));
        return Ok(PlainRecord::value(kind, vec![("Node", Value::Nil), ("Services", none)]));
    };
    let folded = Folded::new(name);
    // Each service that runs there is read, so that its changes render the template again.
    session.read(query.datacenter, Dependency::Services)?;
    let mut instances: Vec<_> = state.instances_on_node(&folded).cloned().collect();
    instances.retain(|row| state.holds_service(&row.def.name));
    let instances =
        sorted(&instances, |a, b| (&a.def.name, &a.def.id).cmp(&(&b.def.name, &b.def.id)));
    let mut services = Vec::with_capacity(instances.len());
    for instance in instances {
        m.spend(0)?;
        let def = &instance.def;
        session.read(query.datacenter, Dependency::Service(Folded::new(&def.name)))?;
        let fields = vec![
            ("ID", Value::text(def.id.clone())),
            ("Service", Value::text(session.namespace().localize(&def.name))),
            ("Tags", tags_of(&def.tags)),
            ("Meta", meta(&def.meta)),
            ("Port", Value::Int(def.port.into())),
            ("Address", Value::text(def.address.clone())),
            ("EnableTagOverride", Value::Bool(def.enable_tag_override)),
        ];
        services.push(PlainRecord::value(NODE_SERVICE, fields));
    }
    let node = NodeRecord::value(row.clone(), query.datacenter.unwrap_or(&session.datacenter()));
    let services = Value::list_of(Type::List(&NODE_SERVICE), services);
    Ok(PlainRecord::value(kind, vec![("Node", node), ("Services", services)]))
}

pub(super) fn tags_of(tags: &[Arc<str>]) -> Value {
    Value::list_of(TAGS, sorted(tags, Ord::cmp).into_iter().map(Value::text).collect())
}

/// Returns the metadata that a client gave.
pub(super) fn meta(given: &Meta) -> Value {
    texts(given_meta(given))
}

/// Returns a `map[string]string`.
pub(super) fn texts<'a, T: Deref<Target = str> + 'a>(
    entries: impl Iterator<Item = (&'a String, &'a T)>,
) -> Value {
    map_or_nil(TEXT_MAP, entries.map(|(key, it)| (Key::text(key), Value::text(&**it))).collect())
}

/// Returns a map; Go's nil if it is empty, as the API then has `null`.
pub(super) fn map_or_nil(kind: Type, entries: Vec<(Key, Value)>) -> Value {
    if entries.is_empty() { Value::nil_map(kind) } else { Value::map_from(kind, entries) }
}
