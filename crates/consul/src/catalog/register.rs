//! Decodes `catalog/register` and `catalog/deregister`.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;

use remora_model::catalog_limits::{self, LimitError};
use remora_model::{
    CheckDef, CheckKind, Feature, Folded, Health, ServiceDef, SortedMap, Source, TaggedAddress,
    Weights, limits, truncate_note,
};
use remora_state::{CatalogOp, NodeDef, State};

use crate::attributes::{Attributes, RawLocality};
use crate::check_target::CheckRequest;
use crate::http::decode::{self, DecodeError, Fields};
use crate::http::error::{ConsulError, Result};
use crate::http::params;

/// Decoding errors have Go's text. Consul explains only one unknown field: `Namespace`.
fn undecodable(error: DecodeError) -> ConsulError {
    let is_namespace = error.unknown_field.as_deref() == Some("Namespace");
    let why = if is_namespace { " - Namespaces are a Consul Enterprise feature" } else { "" };
    ConsulError::bad(format!("Request decode failed: {error}{why}"))
}

impl From<LimitError> for ConsulError {
    fn from(error: LimitError) -> ConsulError {
        ConsulError::bad(error.to_string())
    }
}

pub fn check_node_limits(def: &NodeDef) -> Result<(), LimitError> {
    catalog_limits::check_node(&def.name, &def.address, &def.tagged_addresses, &def.meta)
}

/// Returns the operations that register a node, its instance and its checks, as one change.
pub fn register(body: &[u8], datacenter: &str, state: &State) -> Result<Vec<CatalogOp>> {
    let entry = Entry::decode(body).map_err(undecodable)?;
    entry.check(datacenter)?;
    let node = Folded::new(&entry.node.name);
    let mut ops = Vec::new();
    if !entry.node.uuid.is_empty() {
        state.check_node_name(&entry.node)?;
        // The node has been renamed: everything under its old name is removed. The node of a live
        // agent keeps its ID, so the registration is rejected.
        for (name, row) in state.nodes_with_id(&entry.node.uuid) {
            if name != node && (row.def.agent.is_none() || state.is_failed(&name)) {
                ops.push(CatalogOp::RemoveNode(name));
            }
        }
    }
    if !entry.skip_node_update || state.node(node.as_str()).is_none() {
        // Without its agent, which may change before this is applied. The node keeps the one it has.
        let mut def = entry.node.clone();
        // Older servers take a definition without the agent for a change, which a limited edge may
        // not make.
        if let Some(known) = state.node(node.as_str())
            && !state.supports(Feature::ImplicitAgent)
        {
            (def.agent, def.presence_ttl) = (known.def.agent, known.def.presence_ttl);
        }
        ops.push(CatalogOp::PutNode(def));
    }
    if let Some(def) = entry.service {
        ops.push(CatalogOp::PutInstance { node: node.clone(), def, source: Source::Catalog });
    }
    for Check { def, status, output, .. } in entry.checks {
        let node = node.clone();
        ops.push(CatalogOp::PutCheck { node, def, status, output, source: Source::Catalog });
    }
    Ok(ops)
}

/// Go's name for the type of a check in the catalog.
const CHECK: &str = "structs.HealthCheck";

struct Entry {
    datacenter: String,
    node: NodeDef,
    skip_node_update: bool,
    service: Option<ServiceDef>,
    checks: Vec<Check>,
}

/// A decoded check of a catalog registration.
pub struct Check {
    pub def: CheckDef,
    pub node: String,
    pub status: Health,
    pub output: String,
}

impl Entry {
    fn decode(body: &[u8]) -> Result<Entry, DecodeError> {
        let fields = decode::object(body, "structs.RegisterRequest")?;
        let mut fields = fields.in_either_spelling();
        let node = node_def(&mut fields, "NodeMeta")?;
        let service =
            fields.object(&["Service"], "structs.NodeService")?.map(service).transpose()?;
        let mut checks = fields.objects(&["Checks"], CHECK)?;
        checks.extend(fields.object(&["Check"], CHECK)?);
        let entry = Entry {
            datacenter: fields.string(&["Datacenter"])?,
            node,
            skip_node_update: fields.boolean(&["SkipNodeUpdate"])?,
            service,
            checks: checks.into_iter().map(check).collect::<Result<_, _>>()?,
        };
        fields.skip(&["WriteRequest", "Token"]);
        fields.finish()?;
        Ok(entry)
    }

    fn check(&self, datacenter: &str) -> Result<()> {
        params::check_datacenter(&self.datacenter, datacenter)?;
        if self.node.name.is_empty() {
            return Err(ConsulError::internal("Must provide node"));
        }
        if self.node.address.is_empty() && !self.skip_node_update {
            return Err(ConsulError::internal("Must provide address if SkipNodeUpdate is not set"));
        }
        if let Some(flaw) = node_id_error(&self.node.uuid) {
            return Err(ConsulError::internal(flaw));
        }
        check_node_limits(&self.node)?;
        if let Some(service) = &self.service {
            catalog_limits::check_service(service)?;
            if service.name.is_empty() {
                return Err(ConsulError::internal(if service.id.is_empty() {
                    "Must provide service name (Service.Service)"
                } else {
                    "Must provide service name (Service.Service) when service ID is provided"
                }));
            }
            if matches!(&*service.address, "0.0.0.0" | "::" | "[::]") {
                return Err(ConsulError::internal("Invalid service address"));
            }
        }
        let (count, most) = (self.checks.len(), limits::CATALOG_CHECKS);
        if count > most {
            let text = format!("Registration contains too many checks ({count} > {most})");
            return Err(ConsulError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
        }
        for check in &self.checks {
            catalog_limits::check_health_check(&check.def)?;
            if check.def.id.is_empty() {
                return Err(ConsulError::internal("Must provide check name or CheckID"));
            }
            if !check.node.is_empty() && Folded::new(&check.node) != Folded::new(&self.node.name) {
                return Err(ConsulError::internal(format!(
                    "Node '{}' for check '{}' doesn't match register request node '{}'",
                    check.node, check.def.id, self.node.name
                )));
            }
        }
        Ok(())
    }
}

/// Takes the fields of a node. `meta_field` is the name of the one with its metadata.
pub fn node_def(fields: &mut Fields, meta_field: &str) -> Result<NodeDef, DecodeError> {
    let mut def = NodeDef {
        name: fields.string(&["Node"])?.into(),
        agent: None,
        uuid: fields.string(&["ID"])?.into(),
        address: fields.string(&["Address"])?.into(),
        tagged_addresses: fields.map(&["TaggedAddresses"])?.map(Into::into),
        meta: fields.map(&[meta_field])?,
        presence_ttl: Duration::ZERO,
    };
    RawLocality::read(fields)?.put(&mut def.meta);
    Ok(def)
}

/// Returns the error in a node's id, if there is one.
pub fn node_id_error(id: &str) -> Option<&'static str> {
    match id.len() {
        0 => None,
        36 if uuid::Uuid::try_parse(id).is_ok() => None,
        36 => Some("Bad node ID: uuid is improperly formatted"),
        _ => Some("Bad node ID: uuid string is wrong length"),
    }
}

/// Decodes a service. Without an id, the name is used.
pub fn service(mut fields: Fields) -> Result<ServiceDef, DecodeError> {
    let attributes = Attributes::read(&mut fields)?;
    let mut def = service_def(&mut fields, "Service")?;
    if let Some(weights) = read_weights(&mut fields)? {
        let passing = weights.passing.clamp(0, 65_535) as u16;
        let warning = weights.warning.clamp(0, 65_535) as u16;
        // Go's clients send two zeros if they were given no weights.
        if (passing, warning) != (0, 0) {
            def.weights = Weights { passing, warning };
        }
    }
    attributes.put(&mut def).map_err(DecodeError::new)?;
    fields.skip(&["Kind", "Proxy", "Connect", "PeerName"]);
    fields.skip(&["CreateIndex", "ModifyIndex"]);
    fields.finish()?;
    Ok(def)
}

/// Takes the fields that a service has in both the catalog's and the agent's API. `name_field` is
/// the one with its name.
pub fn service_def(fields: &mut Fields, name_field: &str) -> Result<ServiceDef, DecodeError> {
    let (id, name) = (fields.string(&["ID"])?, fields.string(&[name_field])?);
    let mut def = ServiceDef::new(if id.is_empty() { &name } else { &id }, &name);
    def.tags = fields.strings(&["Tags"])?.into_iter().map(Arc::from).collect();
    def.meta = fields.map(&["Meta"])?;
    def.address = fields.string(&["Address"])?.into();
    def.port = port(fields)?;
    def.enable_tag_override = fields.boolean(&["EnableTagOverride"])?;
    def.tagged_addresses = tagged_addresses(fields)?;
    Ok(def)
}

/// The weights of an instance as the client sent them, before their range is checked.
pub struct RawWeights {
    pub passing: i64,
    pub warning: i64,
}

/// Takes the field `Weights`, if it is present.
pub fn read_weights(fields: &mut Fields) -> Result<Option<RawWeights>, DecodeError> {
    let Some(mut given) = fields.object(&["Weights"], "structs.Weights")? else { return Ok(None) };
    let passing = given.integer(&["Passing"])?.unwrap_or_default();
    let warning = given.integer(&["Warning"])?.unwrap_or_default();
    given.finish()?;
    Ok(Some(RawWeights { passing, warning }))
}

/// Returns the port as the client sent it, limited to the range of an `i32`.
fn port(fields: &mut Fields) -> Result<i32, DecodeError> {
    let port = fields.integer(&["Port"])?.unwrap_or_default();
    Ok(port.clamp(i64::from(i32::MIN), i64::from(i32::MAX)) as i32)
}

fn tagged_addresses(fields: &mut Fields) -> Result<SortedMap<TaggedAddress>, DecodeError> {
    let read = |(name, mut to): (String, Fields)| {
        let tagged = TaggedAddress { address: to.string(&["Address"])?, port: port(&mut to)? };
        to.finish().map(|()| (name, tagged))
    };
    let given = fields.objects_by_name(&["TaggedAddresses"], "structs.ServiceAddress")?;
    given.into_iter().map(read).collect()
}

pub fn check(mut fields: Fields) -> Result<Check, DecodeError> {
    let name = fields.string(&["Name"])?;
    let id = fields.string(&["CheckID"])?;
    let mut def = CheckDef::new(if id.is_empty() { &name } else { &id }, &name, CheckKind::Static);
    def.notes = fields.string(&["Notes"])?;
    let service = fields.string(&["ServiceID"])?;
    def.service_id = (!service.is_empty()).then(|| service.into());
    if let Some(mut definition) = fields.object(&["Definition"], "structs.HealthCheckDefinition")? {
        let name = definition.string(&["SessionName"])?.into();
        definition_of(&mut def, definition)?;
        if fields.string(&["Type"])? == "session" {
            def.kind = CheckKind::Session { name };
        }
    }
    // Consul accepts any status, and an unknown one does not count as passing. It is stored as
    // critical here.
    let status = fields.string(&["Status"])?.parse().unwrap_or(Health::Critical);
    def.initial = status;
    let node = fields.string(&["Node"])?;
    let check = Check { def, node, status, output: truncate_note(fields.string(&["Output"])?) };
    fields.skip(&["ServiceName", "ServiceTags", "Type", "Interval", "Timeout", "ExposedPort"]);
    fields.skip(&["PeerName", "CreateIndex", "ModifyIndex"]);
    fields.finish()?;
    Ok(check)
}

/// Decodes how a check is run. It is only shown: no agent runs a check from the catalog API.
fn definition_of(def: &mut CheckDef, mut fields: Fields) -> Result<(), DecodeError> {
    let interval = fields.duration(&["Interval", "IntervalDuration"])?.unwrap_or_default();
    let timeout = fields.duration(&["Timeout", "TimeoutDuration"])?.unwrap_or_default();
    let after = ["DeregisterCriticalServiceAfter", "DeregisterCriticalServiceAfterDuration"];
    def.deregister_after = fields.duration(&after)?;
    match CheckRequest::read(&mut fields)? {
        CheckRequest::Probe(target) => def.kind = CheckKind::probe(target, interval, timeout),
        CheckRequest::Alias { node, service } => def.kind = CheckKind::Alias { node, service },
        CheckRequest::Nothing | CheckRequest::Unsupported(_) => {}
    }
    fields.skip(&["TTL", "OutputMaxSize"]);
    fields.finish()
}

/// Decodes a deregistration, which removes one item: the instance if it is given, else the check,
/// else the whole node.
pub fn deregister(body: &[u8], datacenter: &str) -> Result<CatalogOp> {
    let mut fields =
        decode::object_of_type(body, "", "structs.DeregisterRequest").map_err(undecodable)?;
    let mut text = |names: &[&str]| fields.string(names).map_err(undecodable);
    let (node, asked) = (text(&["Node"])?, text(&["Datacenter"])?);
    let (service, check) = (text(&["ServiceID"])?, text(&["CheckID"])?);
    text(&["Address"])?;
    fields.skip(&["WriteRequest", "Token"]);
    fields.finish().map_err(undecodable)?;
    params::check_datacenter(&asked, datacenter)?;
    if node.is_empty() {
        return Err(ConsulError::internal("Must provide node"));
    }
    let node = Folded::new(&node);
    Ok(match (service.is_empty(), check.is_empty()) {
        (false, _) => CatalogOp::RemoveInstance { node, id: service.into() },
        (true, false) => CatalogOp::RemoveCheck { node, id: check.into() },
        (true, true) => CatalogOp::RemoveNode(node),
    })
}
