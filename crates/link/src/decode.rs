//! Decodes the catalog of another datacenter, which is not trusted. Pure.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Read};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::de::{IoRead, StrRead};
use serde_json::value::RawValue;

use remora_model::catalog_limits::{self, LimitError};
use remora_model::{
    CheckDef, CheckKind, Folded, Health, JsonSize, Locality, Meta, NamedPort, ServiceDef,
    SortedMap, TaggedAddress, Weights, given_meta, limits, truncate_note,
};
use remora_state::{NodeDef, PRESENCE_CHECK};
use remora_text::units::human_bytes;

use crate::LinkConfig;
use crate::json::{Bounded, Metered, for_each};
use crate::translate::use_wan;

/// The estimated memory of a row without its text, of the first allocation of a node's map of
/// instances, of a tag, and of an entry in a map.
const ROW_BYTES: usize = 384;
const INSTANCE_MAP_BYTES: usize = 1536;
const TAG_BYTES: usize = 48;
const ENTRY_BYTES: usize = 64;

const OVERSIZED: &str = "its tags, meta, ports or tagged addresses exceed their limit";

/// A complete catalog, or the rows that have changed.
#[derive(Debug, Default)]
pub struct Catalog {
    pub nodes: BTreeMap<Folded, Node>,
    /// If set, only these nodes and instances are covered.
    pub changed: Option<BTreeMap<Folded, Vec<Arc<str>>>>,
    /// Only changes follow, so the outputs of checks are not sent again.
    pub has_cursor: bool,
    /// The response may omit rows which the token may not read.
    pub may_be_filtered: bool,
    /// What is missing, and why.
    pub omission: Option<String>,
    pub denial: Option<Denial>,
}

/// The services that the link's token may not read.
#[derive(Debug)]
pub struct Denial {
    pub text: String,
    /// Those without instances that could stay. If they are listed, their lookups must fail.
    pub unavailable: BTreeSet<Folded>,
    /// Those whose last instances stay, each with their age.
    pub kept: remora_state::DeniedServices,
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
    #[error("the response is not a catalog: {0}")]
    Unreadable(#[from] io::Error),
    #[error(
        "the catalog exceeds {}, the limit for this server's memory: narrow the policy of the link's token",
        human_bytes(*.0 as u64)
    )]
    TooLong(usize),
    /// It looks like the response to a token that has lost its policy.
    #[error("the catalog has no node: the link's token needs node:read, also for the servers")]
    Empty,
    #[error("the catalog has the {0} {1:?} twice")]
    Duplicate(&'static str, String),
    #[error("the catalog has more than {0} {1}: narrow the policy of the link's token")]
    TooLarge(usize, &'static str),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ChangesJson<'a> {
    #[serde(borrow)]
    changed: &'a RawValue,
    #[serde(borrow)]
    nodes: &'a RawValue,
}

/// An entry of `/v1/internal/ui/nodes`. Go writes empty lists and maps as `null`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeJson<'a> {
    #[serde(rename = "ID", default)]
    id: String,
    node: Arc<str>,
    address: Arc<str>,
    #[serde(default)]
    tagged_addresses: Bounded<SortedMap<String>>,
    #[serde(default)]
    meta: Bounded<Meta>,
    locality: Option<LocalityJson>,
    #[serde(default)]
    peer_name: String,
    // Required, though they may be null: a list of bare nodes must not pass for an empty catalog.
    #[serde(borrow)]
    services: &'a RawValue,
    #[serde(borrow)]
    checks: &'a RawValue,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceJson {
    #[serde(rename = "ID")]
    id: String,
    service: String,
    #[serde(default)]
    kind: String,
    #[serde(default)]
    tags: Bounded<Vec<Arc<str>>>,
    #[serde(default)]
    meta: Bounded<Meta>,
    address: Arc<str>,
    #[serde(default)]
    tagged_addresses: Bounded<BTreeMap<String, AddressJson>>,
    #[serde(default)]
    port: i64,
    #[serde(default)]
    ports: Bounded<Vec<PortJson>>,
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

/// Decodes a stream, one node at a time. `max_text` limits the text of the current node together with
/// that of the nodes that are kept. The limit on the decoded rows is derived from it.
pub fn decode(
    source: &mut dyn Read,
    config: &LinkConfig,
    max_text: usize,
) -> Result<Catalog, InvalidCatalog> {
    let allowance = &Cell::new(max_text + 1);
    let mut source = source.take(limits::LINK_RESPONSE as u64 + 1);
    let max_bytes = limits::LINK_DECODED_FACTOR * max_text;
    let (catalog, names) = Default::default();
    let decoder = Decoder { config, catalog, names, values: 0, rows: 0, bytes: 0, max_bytes };
    match decoder.read(Metered { source: &mut source, allowance }) {
        _ if source.limit() == 0 => Err(InvalidCatalog::TooLong(limits::LINK_RESPONSE)),
        _ if allowance.get() == 0 => Err(InvalidCatalog::TooLong(max_text)),
        result => result,
    }
}

fn check_limit(size: usize, max: usize, unit: &'static str) -> Result<(), InvalidCatalog> {
    if size > max { Err(InvalidCatalog::TooLarge(max, unit)) } else { Ok(()) }
}

fn check_unique(
    kind: &'static str,
    seen: &mut BTreeSet<Box<str>>,
    name: &str,
) -> Result<(), InvalidCatalog> {
    if seen.insert(name.into()) {
        Ok(())
    } else {
        Err(InvalidCatalog::Duplicate(kind, name.to_owned()))
    }
}

struct Decoder<'a> {
    config: &'a LinkConfig,
    catalog: Catalog,
    /// Of all nodes so far, also those that are left out.
    names: BTreeSet<Box<str>>,
    values: usize,
    rows: usize,
    /// The estimated memory of the catalog and of the node in progress.
    bytes: usize,
    max_bytes: usize,
}

impl Decoder<'_> {
    fn read(mut self, text: Metered<'_>) -> Result<Catalog, InvalidCatalog> {
        let allowance = text.allowance;
        let mut text = BufReader::new(text);
        if text.fill_buf()?.starts_with(b"{") {
            self.read_changes(&io::read_to_string(text)?)?;
            return Ok(self.catalog);
        }
        for_each::<Box<RawValue>, InvalidCatalog>(IoRead::new(text), |node| {
            self.check_size(node.get())?;
            let json: NodeJson<'_> = serde_json::from_str(node.get())?;
            let (rows, name_bytes) = (self.rows, json.node.len() + ENTRY_BYTES);
            self.add(json)?;
            if self.rows == rows {
                allowance.update(|left| left + node.get().len().saturating_sub(name_bytes));
            }
            Ok(())
        })?;
        if self.names.is_empty() { Err(InvalidCatalog::Empty) } else { Ok(self.catalog) }
    }

    fn check_size(&mut self, text: &str) -> Result<(), InvalidCatalog> {
        let size = JsonSize::of(text.as_bytes());
        self.values += size.values;
        check_limit(self.values, limits::LINK_VALUES, "values")?;
        check_limit(size.longest_string, limits::LINK_FIELD, "bytes in one string")
    }

    fn read_changes(&mut self, text: &str) -> Result<(), InvalidCatalog> {
        self.check_size(text)?;
        let json: ChangesJson<'_> = serde_json::from_str(text)?;
        let mut changed: BTreeMap<Folded, Vec<Arc<str>>> = BTreeMap::new();
        for_each(StrRead::new(json.changed.get()), |(node, id): (String, Arc<str>)| {
            changed.entry(Folded::new(&node)).or_default().push(id);
            self.charge(ROW_BYTES)
        })?;
        self.catalog.changed = Some(changed);
        for_each(StrRead::new(json.nodes.get()), |node| self.add(node))
    }

    fn add(&mut self, json: NodeJson<'_>) -> Result<(), InvalidCatalog> {
        // A link reads only the other side's own catalog.
        if !json.peer_name.is_empty() {
            return Ok(());
        }
        check_unique("node", &mut self.names, Folded::new(&json.node).as_str())?;
        let before = self.bytes;
        let node = self.read_node(json)?;
        // Rows that were left out take no memory any more.
        self.bytes = before;
        let Some(node) = node else { return Ok(()) };
        self.charge(node.size())?;
        self.rows += node.rows();
        self.catalog.nodes.insert(Folded::new(&node.def.name), node);
        check_limit(self.rows, limits::LINK_ROWS, "nodes, instances and checks")
    }

    /// A row above a local limit is omitted, so that it cannot stop the whole link. So is the subject
    /// of such a check, which might otherwise seem healthy.
    fn read_node(&mut self, json: NodeJson<'_>) -> Result<Option<Node>, InvalidCatalog> {
        let services = json.services.get();
        let is_oversized = json.is_oversized();
        let mut checks = self.read_checks(json.checks)?;
        let own_checks = checks.remove("").unwrap_or_default();
        let def = json.into_def(self.config.translates_wan);
        let mut node = Node { def, checks: own_checks, instances: BTreeMap::new() };
        let mut ids = BTreeSet::new();
        for_each::<ServiceJson, InvalidCatalog>(StrRead::new(services), |service| {
            check_unique("instance", &mut ids, &service.id)?;
            let checks = checks.remove(&service.id).unwrap_or_default();
            if let Some(def) = self.read_instance(service, &checks) {
                self.charge(instance_size(&def))?;
                node.instances.insert(def.id.clone(), (def, checks));
            }
            Ok(())
        })?;
        let is_whole = self.catalog.changed.is_none();
        if is_whole && self.config.services.is_some() && node.instances.is_empty() {
            return Ok(None);
        }
        let NodeDef { name, address, tagged_addresses, meta, .. } = &node.def;
        let fits = catalog_limits::check_node(name, address, tagged_addresses, meta);
        match fits.and(check_limits(&node.checks)) {
            Ok(()) if is_oversized => self.omit("node", name, OVERSIZED),
            Ok(()) => return Ok(Some(node)),
            Err(why) => self.omit("node", name, why),
        }
        Ok(None)
    }

    /// Returns the checks of a node by the id of their instance.
    fn read_checks(
        &mut self,
        list: &RawValue,
    ) -> Result<BTreeMap<String, Vec<Check>>, InvalidCatalog> {
        let mut checks: BTreeMap<String, Vec<Check>> = BTreeMap::new();
        let mut ids = BTreeSet::new();
        for_each::<CheckJson, InvalidCatalog>(StrRead::new(list.get()), |check| {
            check_unique("check", &mut ids, &check.id)?;
            // Most instances have one check, and a vector would allocate room for four.
            let entry = checks.entry(check.service_id.clone());
            entry.or_insert_with(|| Vec::with_capacity(1)).push(check.into());
            self.charge(ROW_BYTES)
        })?;
        Ok(checks)
    }

    fn read_instance(&mut self, json: ServiceJson, checks: &[Check]) -> Option<ServiceDef> {
        if !json.is_linked(self.config) {
            return None;
        }
        let is_oversized = json.is_oversized();
        let def = json.into_def(self.config.translates_wan);
        match catalog_limits::check_service(&def).and(check_limits(checks)) {
            Ok(()) if is_oversized => self.omit("instance", &def.id, OVERSIZED),
            Ok(()) => return Some(def),
            Err(why) => self.omit("instance", &def.id, why),
        }
        None
    }

    fn charge(&mut self, bytes: usize) -> Result<(), InvalidCatalog> {
        self.bytes += bytes;
        check_limit(self.bytes, self.max_bytes, "bytes once it is decoded")
    }

    fn omit(&mut self, kind: &str, name: &str, why: impl std::fmt::Display) {
        self.catalog
            .omission
            .get_or_insert_with(|| format!("the {kind} {name:.64} is missing: {why}"));
    }
}

fn instance_size(def: &ServiceDef) -> usize {
    let entries = def.meta.len() + def.tagged_addresses.len();
    ROW_BYTES + def.tags.len() * TAG_BYTES + entries * ENTRY_BYTES
}

fn check_limits(checks: &[Check]) -> Result<(), LimitError> {
    checks.iter().try_for_each(|check| catalog_limits::check_health_check(&check.def))
}

impl Node {
    fn size(&self) -> usize {
        let entries = self.def.meta.len() + self.def.tagged_addresses.len();
        let map = if self.instances.is_empty() { 0 } else { INSTANCE_MAP_BYTES };
        let instances: usize = self.instances.values().map(|(def, _)| instance_size(def)).sum();
        let other_rows = self.rows() - self.instances.len();
        other_rows * ROW_BYTES + entries * ENTRY_BYTES + map + instances
    }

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

impl NodeJson<'_> {
    fn is_oversized(&self) -> bool {
        self.meta.is_oversized || self.tagged_addresses.is_oversized
    }

    fn into_def(self, translates_wan: bool) -> NodeDef {
        let mut tagged_addresses = self.tagged_addresses.value.unwrap_or_default();
        let wan = translates_wan.then(|| use_wan(&mut tagged_addresses, &self.address)).flatten();
        let wan = wan.filter(|wan| !wan.is_empty());
        NodeDef {
            name: self.node,
            agent: None,
            uuid: self.id.chars().take(limits::NODE_NAME).collect(),
            address: wan.map_or(self.address, |wan| wan.as_str().into()),
            tagged_addresses: tagged_addresses.map(Into::into),
            meta: meta(self.meta.value, self.locality),
            presence_ttl: Duration::ZERO,
        }
    }
}

impl ServiceJson {
    fn is_oversized(&self) -> bool {
        self.tags.is_oversized
            || self.meta.is_oversized
            || self.tagged_addresses.is_oversized
            || self.ports.is_oversized
    }

    /// Proxies and gateways of Consul's service mesh accept only its own clients.
    fn is_linked(&self, config: &LinkConfig) -> bool {
        matches!(&*self.kind, "" | "typical")
            && !self.id.is_empty()
            && config.services.as_ref().is_none_or(|all| all.contains(&Folded::new(&self.service)))
    }

    fn into_def(self, translates_wan: bool) -> ServiceDef {
        let tagged = self.tagged_addresses.value.into_iter().flatten().map(|(name, tagged)| {
            (name, TaggedAddress { address: tagged.address, port: port(tagged.port) })
        });
        let mut def = ServiceDef {
            tags: self.tags.value.unwrap_or_default(),
            meta: meta(self.meta.value, self.locality),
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
        if let Some(ports) = self.ports.value.filter(|ports| !ports.is_empty()) {
            let ports = ports.into_iter().filter(|port| !port.name.contains(char::is_control));
            let ports =
                ports.map(|PortJson { name, port, default }| NamedPort { name, port, default });
            def.set_ports(&ports.collect::<Vec<_>>());
        }
        if translates_wan && let Some(wan) = use_wan(&mut def.tagged_addresses, &def.address) {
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
