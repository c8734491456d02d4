//! Decodes the catalog of another datacenter, which is not trusted. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;

use remora_health::truncate_note;
use remora_model::catalog_limits::{self, LimitError};
use remora_model::{
    CheckDef, CheckKind, Folded, Health, Locality, Meta, NamedPort, ServiceDef, SortedMap,
    TaggedAddress, Weights, given_meta, limits,
};
use remora_state::{NodeDef, PRESENCE_CHECK};

use crate::LinkConfig;
use crate::translate::WAN;

/// A complete catalog.
#[derive(Debug, Default)]
pub struct Catalog {
    pub nodes: BTreeMap<Folded, Node>,
    /// What is missing, and why.
    pub omission: Option<String>,
}

#[derive(Debug)]
pub struct Node {
    pub def: NodeDef,
    pub checks: Vec<Check>,
    pub instances: BTreeMap<Arc<str>, (ServiceDef, Vec<Check>)>,
}

#[derive(Debug)]
pub struct Check {
    pub def: CheckDef,
    pub status: Health,
    pub output: String,
}

#[derive(Debug, thiserror::Error)]
pub enum InvalidCatalog {
    #[error("the response is not a catalog: {0}")]
    Malformed(#[from] serde_json::Error),
    /// It looks like the response to a token that has lost its policy.
    #[error("the catalog has no node: the link's token needs node:read, also for the servers")]
    Empty,
    #[error("the catalog has the {0} {1:?} twice")]
    Duplicate(&'static str, String),
    #[error("the catalog has more than {0} {1}: narrow the policy of the link's token")]
    TooLarge(usize, &'static str),
}

/// An entry of `/v1/internal/ui/nodes`. Go writes empty lists and maps as `null`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeJson {
    #[serde(rename = "ID", default)]
    id: String,
    node: Arc<str>,
    address: Arc<str>,
    tagged_addresses: Option<SortedMap<String>>,
    meta: Option<Meta>,
    locality: Option<LocalityJson>,
    #[serde(default)]
    peer_name: String,
    // Required, though they may be null: a list of bare nodes must not pass for an empty catalog.
    #[serde(deserialize_with = "Option::deserialize")]
    services: Option<Vec<ServiceJson>>,
    #[serde(deserialize_with = "Option::deserialize")]
    checks: Option<Vec<CheckJson>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceJson {
    #[serde(rename = "ID")]
    id: String,
    service: String,
    #[serde(default)]
    kind: String,
    tags: Option<Vec<Arc<str>>>,
    meta: Option<Meta>,
    address: Arc<str>,
    tagged_addresses: Option<BTreeMap<String, AddressJson>>,
    #[serde(default)]
    port: i64,
    ports: Option<Vec<PortJson>>,
    weights: Option<WeightsJson>,
    locality: Option<LocalityJson>,
    #[serde(default)]
    enable_tag_override: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CheckJson {
    #[serde(rename = "CheckID")]
    id: String,
    name: String,
    status: String,
    #[serde(rename = "ServiceID")]
    service_id: String,
    #[serde(default)]
    notes: String,
    #[serde(default)]
    output: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AddressJson {
    address: String,
    port: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PortJson {
    name: String,
    port: u16,
    #[serde(default)]
    default: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct WeightsJson {
    passing: i64,
    warning: i64,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct LocalityJson {
    region: String,
    zone: String,
}

pub fn decode(body: &[u8], config: &LinkConfig) -> Result<Catalog, InvalidCatalog> {
    if body.iter().filter(|byte| **byte == b',').count() > limits::LINK_VALUES {
        return Err(InvalidCatalog::TooLarge(limits::LINK_VALUES, "values"));
    }
    let dump: Option<Vec<NodeJson>> = serde_json::from_slice(body)?;
    // A link reads only the other side's own catalog.
    let own: Vec<_> = dump.into_iter().flatten().filter(|node| node.peer_name.is_empty()).collect();
    if own.is_empty() {
        return Err(InvalidCatalog::Empty);
    }
    let mut catalog = Catalog::default();
    check_unique("node", own.iter().map(|json| Folded::new(&json.node).as_str().to_owned()))?;
    for json in own {
        catalog.add(json, config)?;
    }
    if catalog.nodes.values().map(Node::rows).sum::<usize>() > limits::LINK_ROWS {
        return Err(InvalidCatalog::TooLarge(limits::LINK_ROWS, "nodes, instances and checks"));
    }
    Ok(catalog)
}

fn check_unique(
    kind: &'static str,
    mut names: impl Iterator<Item = impl AsRef<str> + Ord>,
) -> Result<(), InvalidCatalog> {
    let mut seen = BTreeSet::new();
    match names.find_map(|name| seen.replace(name)) {
        Some(name) => Err(InvalidCatalog::Duplicate(kind, name.as_ref().to_owned())),
        None => Ok(()),
    }
}

impl Catalog {
    /// Adds a node. A row above a local limit is omitted, so that it cannot stop the whole link. So is
    /// the subject of such a check, which might otherwise seem healthy.
    fn add(&mut self, mut json: NodeJson, config: &LinkConfig) -> Result<(), InvalidCatalog> {
        let services = json.services.take().unwrap_or_default();
        let all_checks = json.checks.take().unwrap_or_default();
        check_unique("instance", services.iter().map(|service| &service.id))?;
        check_unique("check", all_checks.iter().map(|check| &check.id))?;
        let mut checks: BTreeMap<String, Vec<Check>> = BTreeMap::new();
        for check in all_checks {
            checks.entry(check.service_id.clone()).or_default().push(check.into());
        }
        let own_checks = checks.remove("").unwrap_or_default();
        let def = json.into_def(config.translates_wan);
        let mut node = Node { def, checks: own_checks, instances: BTreeMap::new() };
        for service in services.into_iter().filter(|service| service.is_linked(config)) {
            let checks = checks.remove(&service.id).unwrap_or_default();
            let def = service.into_def(config.translates_wan);
            match catalog_limits::check_service(&def).and(check_limits(&checks)) {
                Ok(()) => _ = node.instances.insert(def.id.clone(), (def, checks)),
                Err(why) => self.omit(&format!("the instance {:.64}", def.id), why),
            }
        }
        if config.services.is_some() && node.instances.is_empty() {
            return Ok(());
        }
        let NodeDef { name, address, tagged_addresses, meta, .. } = &node.def;
        let fits = catalog_limits::check_node(name, address, tagged_addresses, meta);
        match fits.and(check_limits(&node.checks)) {
            Ok(()) => _ = self.nodes.insert(Folded::new(name), node),
            Err(why) => self.omit(&format!("the node {name:.64}"), why),
        }
        Ok(())
    }

    fn omit(&mut self, what: &str, why: impl std::fmt::Display) {
        self.omission.get_or_insert_with(|| format!("{what} is missing: {why}"));
    }
}

fn check_limits(checks: &[Check]) -> Result<(), LimitError> {
    checks.iter().try_for_each(|check| catalog_limits::check_health_check(&check.def))
}

impl Node {
    fn rows(&self) -> usize {
        let instances = self.instances.values().map(|(_, checks)| 1 + checks.len());
        1 + self.checks.len() + instances.sum::<usize>()
    }
}

/// Drops the keys under which attributes are stored. One of them is the path of a unix socket, which
/// an upstream would open on its own host.
fn meta(given: Option<Meta>, locality: Option<LocalityJson>) -> Meta {
    let given = given.unwrap_or_default();
    let mut meta = given_meta(&given).map(|(key, value)| (key.clone(), value.clone())).collect();
    let LocalityJson { region, zone } = locality.unwrap_or_default();
    Locality { region: &region, zone: &zone }.put(&mut meta);
    meta
}

impl NodeJson {
    fn into_def(self, translates_wan: bool) -> NodeDef {
        let tagged_addresses = self.tagged_addresses.unwrap_or_default();
        let wan = tagged_addresses.get(WAN).filter(|wan| translates_wan && !wan.is_empty());
        NodeDef {
            name: self.node,
            agent: None,
            uuid: self.id.chars().take(limits::NODE_NAME).collect(),
            address: wan.map_or(self.address, |wan| wan.as_str().into()),
            tagged_addresses,
            meta: meta(self.meta, self.locality),
            presence_ttl: Duration::ZERO,
        }
    }
}

impl ServiceJson {
    /// Proxies and gateways of Consul's service mesh accept only its own clients.
    fn is_linked(&self, config: &LinkConfig) -> bool {
        matches!(&*self.kind, "" | "typical")
            && !self.id.is_empty()
            && config.services.as_ref().is_none_or(|all| all.contains(&Folded::new(&self.service)))
    }

    fn into_def(self, translates_wan: bool) -> ServiceDef {
        let tagged = self.tagged_addresses.into_iter().flatten().map(|(name, tagged)| {
            (name, TaggedAddress { address: tagged.address, port: port(tagged.port) })
        });
        let mut def = ServiceDef {
            tags: self.tags.unwrap_or_default(),
            meta: meta(self.meta, self.locality),
            address: self.address,
            tagged_addresses: tagged.collect(),
            port: port(self.port),
            enable_tag_override: self.enable_tag_override,
            ..ServiceDef::new(&self.id, &self.service)
        };
        if let Some(weights) = self.weights.filter(|it| (it.passing, it.warning) != (0, 0)) {
            def.weights =
                Weights { passing: weight(weights.passing), warning: weight(weights.warning) };
        }
        if let Some(ports) = self.ports.filter(|ports| !ports.is_empty()) {
            let ports = ports.into_iter().filter(|port| !port.name.contains(char::is_control));
            let ports =
                ports.map(|PortJson { name, port, default }| NamedPort { name, port, default });
            def.set_ports(&ports.collect::<Vec<_>>());
        }
        if let Some(wan) = def.tagged_addresses.get(WAN).filter(|_| translates_wan) {
            if !wan.address.is_empty() {
                def.address = wan.address.as_str().into();
            }
            if wan.port != 0 {
                def.port = wan.port;
            }
        }
        def
    }
}

fn port(number: i64) -> i32 {
    number.clamp(i32::MIN.into(), i32::MAX.into()) as i32
}

fn weight(number: i64) -> u16 {
    number.clamp(0, u16::MAX.into()) as u16
}

impl From<CheckJson> for Check {
    /// Leaves out how the check is run: its URL and headers may have secrets.
    fn from(json: CheckJson) -> Check {
        let kind = if json.id == PRESENCE_CHECK { CheckKind::Presence } else { CheckKind::Static };
        let mut def = CheckDef::new(&json.id, &json.name, kind);
        def.notes = truncate_note(json.notes);
        def.service_id = (!json.service_id.is_empty()).then(|| json.service_id.into());
        let status = json.status.parse().unwrap_or(Health::Critical);
        Check { def, status, output: truncate_note(json.output) }
    }
}
