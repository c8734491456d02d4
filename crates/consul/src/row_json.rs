//! The JSON shapes of rows as Consul's clients know them.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::ser::{SerializeMap as _, SerializeStruct};
use serde::{Serialize, Serializer};

use remora_access::{Level, Resource};
use remora_go::duration;
use remora_model::{
    CheckDef, CheckKind, Health, Index, ServiceDef, SortedMap, Source, TaggedAddress, Weights,
};
use remora_state::{CheckRow, InstanceRow, InstanceView, KeyRow, NodeRow, State};

use crate::attributes::{self, LocalityJson, MetaJson, PortJson};
use crate::check_target::CheckFieldsWriter;
use crate::http::acl_filter::AclFilter;

/// A key of `/v1/kv`.
pub struct KeyJson<'a> {
    pub key: &'a str,
    pub row: &'a KeyRow,
}

impl Serialize for KeyJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("DirEntry", 7)?;
        fields.serialize_field("LockIndex", &self.row.lock_index())?;
        fields.serialize_field("Key", self.key)?;
        fields.serialize_field("Flags", &self.row.flags)?;
        let value = (!self.row.value.is_empty()).then(|| STANDARD.encode(&self.row.value));
        fields.serialize_field("Value", &value)?;
        if let Some(holder) = self.row.holder() {
            fields.serialize_field("Session", &holder.to_string())?;
        }
        fields.serialize_field("CreateIndex", &self.row.create)?;
        fields.serialize_field("ModifyIndex", &self.row.modified)?;
        fields.end()
    }
}

/// A node in the responses of catalog and health.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: Option<&'a SortedMap<Arc<str>>>,
    meta: Option<MetaJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    locality: Option<LocalityJson<'a>>,
    create_index: Index,
    modify_index: Index,
}

/// Returns `None`, which is encoded as `null`, for an empty map.
fn set<V>(map: &SortedMap<V>) -> Option<&SortedMap<V>> {
    (!map.is_empty()).then_some(map)
}

impl<'a> NodeJson<'a> {
    pub fn new(row: &'a NodeRow, datacenter: &'a str) -> NodeJson<'a> {
        NodeJson {
            id: &row.def.uuid,
            node: &row.def.name,
            address: &row.def.address,
            datacenter,
            tagged_addresses: set(&row.def.tagged_addresses),
            meta: MetaJson::if_set(&row.def.meta),
            locality: LocalityJson::of(&row.def.meta),
            create_index: row.create,
            modify_index: row.modified,
        }
    }
}

/// A tagged address of an instance.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct AddressJson<'a> {
    address: &'a str,
    port: i32,
}

type Addresses<'a> = BTreeMap<&'a str, AddressJson<'a>>;

fn addresses(tagged: &SortedMap<TaggedAddress>) -> Addresses<'_> {
    tagged
        .iter()
        .map(|(name, to)| (name.as_str(), AddressJson { address: &to.address, port: to.port }))
        .collect()
}

/// The weights of an instance while it is passing and while it is warning.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct WeightsJson {
    passing: u16,
    warning: u16,
}

impl From<Weights> for WeightsJson {
    fn from(weights: Weights) -> WeightsJson {
        WeightsJson { passing: weights.passing, warning: weights.warning }
    }
}

/// An object without members.
#[derive(Serialize)]
struct Empty {}

/// Fields of the service mesh, which Remora does not have. They are always empty.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ProxyJson {
    mesh_gateway: Empty,
    expose: Empty,
}

const PROXY: ProxyJson = ProxyJson { mesh_gateway: Empty {}, expose: Empty {} };

/// A service instance in the responses of health and catalog.
pub struct ServiceJson<'a>(pub &'a InstanceRow);

impl Serialize for ServiceJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let InstanceRow { def, create, modified, .. } = self.0;
        let mut fields = serializer.serialize_struct("NodeService", 16)?;
        fields.serialize_field("ID", &*def.id)?;
        fields.serialize_field("Service", &*def.name)?;
        fields.serialize_field("Tags", &def.tags[..])?;
        fields.serialize_field("Address", &*def.address)?;
        if !def.tagged_addresses.is_empty() {
            fields.serialize_field("TaggedAddresses", &addresses(&def.tagged_addresses))?;
        }
        fields.serialize_field("Meta", &MetaJson::if_set(&def.meta))?;
        fields.serialize_field("Port", &def.port)?;
        let ports = attributes::ports(def);
        if !ports.is_empty() {
            fields.serialize_field("Ports", &ports)?;
        }
        if !def.socket_path().is_empty() {
            fields.serialize_field("SocketPath", def.socket_path())?;
        }
        if let Some(locality) = LocalityJson::of(&def.meta) {
            fields.serialize_field("Locality", &locality)?;
        }
        fields.serialize_field("Weights", &WeightsJson::from(def.weights))?;
        fields.serialize_field("EnableTagOverride", &def.enable_tag_override)?;
        fields.serialize_field("Proxy", &PROXY)?;
        fields.serialize_field("Connect", &Empty {})?;
        fields.serialize_field("CreateIndex", create)?;
        fields.serialize_field("ModifyIndex", modified)?;
        fields.end()
    }
}

/// An instance in the responses of the agent that runs it.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct AgentServiceJson<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    kind: &'a str,
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: &'a [Arc<str>],
    meta: MetaJson<'a>,
    port: i32,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<PortJson>,
    address: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    socket_path: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tagged_addresses: Addresses<'a>,
    weights: WeightsJson,
    enable_tag_override: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    locality: Option<LocalityJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_hash: Option<&'a str>,
    datacenter: &'a str,
}

impl<'a> AgentServiceJson<'a> {
    pub fn new(row: &'a InstanceRow, datacenter: &'a str) -> AgentServiceJson<'a> {
        let def = &row.def;
        AgentServiceJson {
            kind: def.kind(),
            id: &def.id,
            service: &def.name,
            tags: &def.tags,
            meta: MetaJson(&def.meta),
            port: def.port,
            ports: attributes::ports(def),
            address: &def.address,
            socket_path: def.socket_path(),
            tagged_addresses: addresses(&def.tagged_addresses),
            weights: def.weights.into(),
            enable_tag_override: def.enable_tag_override,
            locality: LocalityJson::of(&def.meta),
            content_hash: None,
            datacenter,
        }
    }

    pub fn with_hash(row: &'a InstanceRow, datacenter: &'a str, hash: &'a str) -> Self {
        AgentServiceJson { content_hash: Some(hash), ..AgentServiceJson::new(row, datacenter) }
    }
}

/// A row of `catalog/service/:name`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceNodeJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: Option<&'a SortedMap<Arc<str>>>,
    node_meta: Option<MetaJson<'a>>,
    service_kind: &'static str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [Arc<str>],
    service_address: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    service_tagged_addresses: Addresses<'a>,
    service_weights: WeightsJson,
    service_meta: MetaJson<'a>,
    service_port: i32,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    service_ports: Vec<PortJson>,
    #[serde(skip_serializing_if = "str::is_empty")]
    service_socket_path: &'a str,
    service_enable_tag_override: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    service_locality: Option<LocalityJson<'a>>,
    service_proxy: ProxyJson,
    service_connect: Empty,
    create_index: Index,
    modify_index: Index,
}

impl<'a> ServiceNodeJson<'a> {
    pub fn new(view: &InstanceView<'a>, datacenter: &'a str) -> ServiceNodeJson<'a> {
        let (node, def) = (&view.node.def, &view.instance.def);
        ServiceNodeJson {
            id: &node.uuid,
            node: &node.name,
            address: &node.address,
            datacenter,
            tagged_addresses: set(&node.tagged_addresses),
            node_meta: MetaJson::if_set(&node.meta),
            service_kind: "",
            service_id: &def.id,
            service_name: &def.name,
            service_tags: &def.tags,
            service_address: &def.address,
            service_tagged_addresses: addresses(&def.tagged_addresses),
            service_weights: def.weights.into(),
            service_meta: MetaJson(&def.meta),
            service_port: def.port,
            service_ports: attributes::ports(def),
            service_socket_path: def.socket_path(),
            service_enable_tag_override: def.enable_tag_override,
            service_locality: LocalityJson::of(&def.meta),
            service_proxy: PROXY,
            service_connect: Empty {},
            create_index: view.instance.create,
            modify_index: view.instance.modified,
        }
    }
}

/// A health check, with the name and tags of the instance that it belongs to.
pub struct CheckJson<'a> {
    row: &'a CheckRow,
    node: &'a str,
    instance: Option<&'a ServiceDef>,
    /// True if the indexes are encoded. In an agent's own list they are 0.
    indexed: bool,
    /// True if the definition is omitted, because it may have a password.
    is_redacted: bool,
}

impl<'a> CheckJson<'a> {
    pub fn new(row: &'a CheckRow, node: &'a str, instance: Option<&'a ServiceDef>) -> Self {
        let is_redacted = row.source == Source::Catalog && row.def.kind.has_credentials();
        CheckJson { row, node, instance, indexed: true, is_redacted }
    }

    /// Shows credentials if the caller may write the check, as a program that runs external checks may.
    pub fn for_caller(self, acl_filter: &AclFilter<'_>) -> Self {
        let may_write =
            |resource, name| acl_filter.authorizer.check_rule(resource, name, Level::Write).is_ok();
        // A transaction may have removed the instance, and its node's writer must not take its place.
        let is_writer = || match self.row.def.service_id {
            Some(_) => self.instance.is_some_and(|def| may_write(Resource::Service, &*def.name)),
            None => may_write(Resource::Node, self.node),
        };
        CheckJson { is_redacted: self.is_redacted && !is_writer(), ..self }
    }

    /// Returns a check for the agent's own list.
    pub fn own(state: &'a State, row: &'a CheckRow) -> CheckJson<'a> {
        CheckJson { indexed: false, ..CheckJson::of(state, row) }
    }

    /// Looks up the node and the instance of the check.
    pub fn of(state: &'a State, row: &'a CheckRow) -> CheckJson<'a> {
        let (node, instance) = node_and_instance(state, row);
        CheckJson::new(row, node, instance)
    }
}

/// Returns the name of a check's node as it was registered, and the check's instance.
pub fn node_and_instance<'a>(
    state: &'a State,
    row: &'a CheckRow,
) -> (&'a str, Option<&'a ServiceDef>) {
    let node = state.node(row.node.as_str()).map_or(row.node.as_str(), |node| &*node.def.name);
    let instance = row.def.service_id.as_deref().and_then(|id| state.instance(&row.node, id));
    (node, instance.map(|instance| &*instance.def))
}

impl Serialize for CheckJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let CheckRow { def, status, output, create, modified, .. } = self.row;
        let (create, modified) = if self.indexed { (*create, *modified) } else { (0, 0) };
        let (interval, timeout) = interval_and_timeout(def);
        let mut fields = serializer.serialize_struct("HealthCheck", 16)?;
        fields.serialize_field("Node", self.node)?;
        fields.serialize_field("CheckID", &*def.id)?;
        fields.serialize_field("Name", &*def.name)?;
        fields.serialize_field("Status", status)?;
        fields.serialize_field("Notes", &def.notes)?;
        fields.serialize_field("Output", output)?;
        fields.serialize_field("ServiceID", def.service_id.as_deref().unwrap_or_default())?;
        fields.serialize_field("ServiceName", self.instance.map_or("", |def| &def.name))?;
        let tags = self.instance.map_or(&[][..], |def| &def.tags);
        fields.serialize_field("ServiceTags", tags)?;
        fields.serialize_field("Type", def.type_name())?;
        fields.serialize_field("Interval", &interval)?;
        fields.serialize_field("Timeout", &timeout)?;
        fields.serialize_field("ExposedPort", &0)?;
        fields.serialize_field("Definition", &Definition(self))?;
        fields.serialize_field("CreateIndex", &create)?;
        fields.serialize_field("ModifyIndex", &modified)?;
        fields.end()
    }
}

/// Returns the interval and the timeout of a check. Both are empty if no agent runs it.
pub fn interval_and_timeout(def: &CheckDef) -> (String, String) {
    match &def.kind {
        CheckKind::Probe { interval, timeout, .. } => {
            (duration::format(*interval), duration::format(*timeout))
        }
        _ => (String::new(), String::new()),
    }
}

/// How a check is run. Only shown for rows that were registered through the catalog.
struct Definition<'a>(&'a CheckJson<'a>);

impl Serialize for Definition<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut members = CheckFieldsWriter(serializer.serialize_map(None)?);
        let CheckRow { def, source, .. } = self.0.row;
        if *source != Source::Catalog || self.0.is_redacted {
            return members.0.end();
        }
        if let CheckKind::Probe { interval, timeout, .. } = def.kind {
            members.span("Interval", interval)?;
            members.span("Timeout", timeout)?;
        }
        members.span("DeregisterCriticalServiceAfter", def.deregister_after.unwrap_or_default())?;
        members.asked(&def.kind)?;
        members.0.end()
    }
}

/// A row of `health/service/:name`.
pub struct HealthJson<'a> {
    pub view: InstanceView<'a>,
    pub datacenter: &'a str,
}

impl Serialize for HealthJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("CheckServiceNode", 3)?;
        fields.serialize_field("Node", &NodeJson::new(self.view.node, self.datacenter))?;
        fields.serialize_field("Service", &ServiceJson(self.view.instance))?;
        fields.serialize_field("Checks", &ChecksOf(&self.view))?;
        fields.end()
    }
}

struct ChecksOf<'a>(&'a InstanceView<'a>);

impl Serialize for ChecksOf<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let node = &*self.0.node.def.name;
        let own = |row| CheckJson::new(row, node, Some(&*self.0.instance.def));
        let of_node = self.0.node_checks.iter().map(|row| CheckJson::new(row, node, None));
        serializer.collect_seq(of_node.chain(self.0.checks.iter().map(|row| own(row))))
    }
}

/// Parses the health state in a path. `any` matches all states, and an unknown one returns `None`.
pub fn state_filter(word: &[u8]) -> Option<Option<Health>> {
    match word {
        b"any" => Some(None),
        b"passing" => Some(Some(Health::Passing)),
        b"warning" => Some(Some(Health::Warning)),
        b"critical" => Some(Some(Health::Critical)),
        _ => None,
    }
}

/// Returns whether a client or a config file registered the row with this agent. `/v1/agent` shows
/// neither rows from the catalog API nor the agent's own.
pub fn is_registered(source: Source) -> bool {
    matches!(source, Source::Api | Source::Config)
}
