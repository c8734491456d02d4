//! `/v1/agent/template-data`: the rows behind one read of a template, for `remora render`.
//!
//! Consul's routes cannot give a client what the agent's own templates see. Their JSON omits keys
//! that are not UTF-8, they report a denied service as one without instances, and an edge with
//! policies lists the services of the cluster instead of those of its view.
//!
//! `remora render` loads these rows into a partial state, and runs the agent's own template code on
//! it. That makes the JSON names of the catalog's rows an interface between releases.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use remora_access::{Caller, Denied, Level, RequiredPermission, Resource};
use remora_admin_api::{TemplateAgent, TemplateData, TemplateKey, TemplateService};
use remora_forward::Subject;
use remora_http::reserve_copies;
use remora_model::{CheckDef, CheckKind, KeyRange};
use remora_state::{CheckRow, InstanceKey, NodeDef, NodeRow, State};

use crate::blocking::{self, Class};
use crate::http::acl_filter::AclFilter;
use crate::http::error::{ConsulError, Result};
use crate::http::params::Params;
use crate::http::response;
use crate::request::{ConsulRequest, HttpResult};

/// The subject of a request.
pub enum Read<'a> {
    Key(Bytes),
    Prefix(Bytes),
    Service(&'a str),
    Services,
    Nodes,
}

impl<'a> Read<'a> {
    /// Returns the first subject among the parameters.
    fn of(params: &'a Params<'_>) -> Option<Read<'a>> {
        params.iter().find_map(|(name, value)| match &**name {
            "key" => Some(Read::Key(Bytes::copy_from_slice(value.as_bytes()))),
            "prefix" => Some(Read::Prefix(Bytes::copy_from_slice(value.as_bytes()))),
            "service" => Some(Read::Service(value)),
            "services" => Some(Read::Services),
            "nodes" => Some(Read::Nodes),
            _ => None,
        })
    }
}

/// Returns what an edge with policies must hold. It answers lists from its view, as it does for its
/// own templates.
pub fn subject(params: &Params<'_>) -> Option<Subject> {
    match Read::of(params)? {
        Read::Key(_) | Read::Prefix(_) => Some(Subject::Keys),
        Read::Service(name) => Some(Subject::Services(vec![name.to_owned()])),
        Read::Services | Read::Nodes => None,
    }
}

/// Returns the keys that a request reads.
pub fn key_ranges(params: &Params<'_>) -> Vec<KeyRange> {
    match Read::of(params) {
        Some(Read::Key(key)) => vec![KeyRange::one(key)],
        Some(Read::Prefix(prefix)) => vec![KeyRange::prefix(&prefix)],
        Some(Read::Service(_) | Read::Services | Read::Nodes) | None => Vec::new(),
    }
}

pub async fn answer(call: ConsulRequest<'_>) -> HttpResult {
    let options = call.options()?;
    let Some(read) = Read::of(&call.params) else {
        let node = call.frontend.cluster.name().to_string();
        let datacenter = call.frontend.cluster.datacenter().to_owned();
        let state = call.frontend.cluster.snapshot();
        let links = state.links().into_iter();
        let links =
            links.map(|(name, _)| (name.clone(), state.in_datacenter(name).is_ok())).collect();
        return call.json(&TemplateAgent { node, datacenter, links });
    };
    // Without a leader, the agent's own templates read the local keys, too.
    let blocking::View { state, mut freshness } =
        blocking::read_now(call.frontend, Class::Catalog, &options, State::index).await?;
    let link = call.linked().and_then(|name| state.link(name));
    let service = if let Read::Service(name) = read { Some(name) } else { None };
    freshness.add_age_of(link.map(|link| &**link), service);
    let state = call.catalog_of(state)?;
    let _memory = reserve_copies(count_copies(&state, &call.requester.caller, &read))?;
    let data = match read {
        Read::Key(_) | Read::Prefix(_) if call.linked().is_some() => {
            return Err(ConsulError::bad("templates cannot read the keys of another datacenter"));
        }
        Read::Key(key) => get_key(&call, &state, &key)?,
        Read::Prefix(prefix) => list_keys(&call, &state, &prefix)?,
        Read::Service(name) => get_service(&call, &state, name)?,
        Read::Services => list_services(&call.acl_filter(&state)?),
        Read::Nodes => list_nodes(&call.acl_filter(&state)?),
    };
    Ok(response::with_freshness(response::json(&data, call.pretty()), &freshness))
}

/// Returns about how many rows a read copies. What the caller may not read counts for nothing, or a
/// refusal would reveal its size.
pub fn count_copies(state: &State, caller: &Caller, read: &Read<'_>) -> usize {
    /// A key shares its value, and a list of services has only the IDs of their instances.
    const SMALL_ROWS_PER_COPY: usize = 4;
    let Ok(rights) = state.authorizer_or_anonymous(caller) else { return 0 };
    let instances_of = |service: &str| {
        if rights.sees(Resource::Service, service) { state.instance_count(service) } else { 0 }
    };
    match read {
        Read::Key(_) => 1,
        Read::Prefix(prefix) => {
            let parts = state.readable_parts(caller, &KeyRange::prefix(prefix));
            parts.iter().map(|part| state.count_in(part)).sum::<usize>() / SMALL_ROWS_PER_COPY
        }
        Read::Service(name) => instances_of(name),
        Read::Services => {
            let instances = state.service_names().map(|name| instances_of(name.as_str()));
            instances.sum::<usize>() / SMALL_ROWS_PER_COPY
        }
        Read::Nodes => {
            state.nodes().filter(|(name, _)| rights.sees(Resource::Node, name.as_str())).count()
        }
    }
}

fn get_key(call: &ConsulRequest<'_>, state: &State, key: &Bytes) -> Result<TemplateData> {
    let range = KeyRange::one(key.clone());
    call.may(state, RequiredPermission::Read(&range))?;
    state.holds_range(&range)?;
    let keys = state.key(key).map(|row| TemplateKey::new(key, row)).into_iter().collect();
    Ok(TemplateData { keys, ..TemplateData::default() })
}

/// Returns all keys with a prefix or none, because a part of them would render to another text.
fn list_keys(call: &ConsulRequest<'_>, state: &State, prefix: &Bytes) -> Result<TemplateData> {
    let range = KeyRange::prefix(prefix);
    state.holds_range(&range)?;
    let authorizer = call.authorizer(state)?;
    if let Err(denied) = authorizer.may(RequiredPermission::Read(&range)) {
        // A token may have a rule for each key instead. Anonymous callers must not learn whether
        // there are hidden keys.
        let sees_all = authorizer.token().is_some()
            && !authorizer.lacks_list(prefix)
            && state.keys_with_prefix(prefix).next().is_some()
            && state.keys_with_prefix(prefix).all(|(key, _)| authorizer.sees_key(key));
        if !sees_all {
            return Err(denied.into());
        }
    }
    let keys = state.keys_with_prefix(prefix).map(|(key, row)| TemplateKey::new(key, row));
    Ok(TemplateData { keys: keys.collect(), ..TemplateData::default() })
}

/// Returns all instances of a service with their nodes and checks, or none.
fn get_service(call: &ConsulRequest<'_>, state: &State, name: &str) -> Result<TemplateData> {
    state.require_service(name)?;
    let authorizer = call.authorizer(state)?;
    authorizer.may(RequiredPermission::Rule(Resource::Service, name, Level::Read))?;
    let mut data = TemplateData::default();
    let mut nodes = BTreeMap::new();
    for view in state.instances(name) {
        if !state.is_instance_visible(&authorizer, view.instance) {
            let text = "Permission denied: 'node:read' is required on the node of every instance";
            return Err(ConsulError { text: text.into(), ..ConsulError::from(Denied::Permission) });
        }
        nodes.insert(&view.instance.node, view);
        data.instances.push(view.instance.clone());
        data.checks.extend(view.checks.iter().map(|row| redact_check(row)));
    }
    for view in nodes.values() {
        data.nodes.push(redact_node(view.node));
        data.checks.extend(view.node_checks.iter().map(|row| redact_check(row)));
    }
    Ok(data)
}

fn list_services(acl_filter: &AclFilter<'_>) -> TemplateData {
    let mut data = TemplateData::default();
    for (name, tags) in acl_filter.state.services() {
        if acl_filter.service(&name) {
            let rows = acl_filter.state.instances(&name).map(|view| view.instance);
            let visible = rows.filter(|row| acl_filter.instance(row));
            let instances = visible.map(|row| InstanceKey::new(&row.node, &row.def.id)).collect();
            data.services.push(TemplateService { name, tags, instances });
        }
    }
    data
}

fn list_nodes(acl_filter: &AclFilter<'_>) -> TemplateData {
    let visible = acl_filter.state.nodes().filter(|(name, _)| acl_filter.node(name.as_str()));
    let nodes = visible.map(|(_, row)| redact_node(row)).collect();
    TemplateData { nodes, ..TemplateData::default() }
}

/// Returns a node without the details of its agent.
fn redact_node(row: &NodeRow) -> NodeRow {
    let def = NodeDef { agent: None, presence_ttl: Duration::ZERO, ..row.def.clone() };
    NodeRow { def, ..*row }
}

/// Returns a check that has only the type of its definition: URLs, headers and commands may hold
/// secrets.
fn redact_check(row: &CheckRow) -> CheckRow {
    let kind = match &row.def.kind {
        CheckKind::Ttl { .. } => CheckKind::Ttl { ttl: Duration::ZERO },
        kind => kind.without_target(),
    };
    let def = CheckDef {
        notes: row.def.notes.clone(),
        service_id: row.def.service_id.clone(),
        ..CheckDef::new(&row.def.id, &row.def.name, kind)
    };
    CheckRow { node: row.node.clone(), def: def.into(), output: row.output.clone(), ..*row }
}
