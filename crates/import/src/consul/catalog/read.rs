//! Reads the catalogs of both sides.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, anyhow};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::Value;

use remora_access::Resource;
use remora_client::{CatalogNode, Consistency, Document, Listing};
use remora_model::fold;
use remora_state::MIRRORED;

use super::super::client::Consul;
use super::super::target::Target;
use super::rows::{Node, NodeDump};
use crate::report::Report;
use crate::report::omitted::{AGENTS, FEDERATION, MESH};

/// The route of Consul's web UI. No other returns nodes, instances and checks at one index.
const ALL_NODES: &str = "/v1/internal/ui/nodes?consistent";
/// An empty list that has the same index, and wakes a blocking query for the same changes.
pub(in crate::consul) const NO_NODES: &str =
    "/v1/internal/ui/nodes?consistent&filter=Node%20%3D%3D%20%22%22";
/// The mark of what has no agent in Consul. No Remora agent gets the name of such a node.
const EXTERNAL: &str = "external";
/// Number of Remora's nodes that are read at once.
const CONCURRENCY: usize = 16;

type Reason = (&'static str, Option<&'static str>);

/// Nodes by their name in lower case.
pub(super) type Nodes = BTreeMap<String, Node>;

/// Consul's catalog at one index, as it is to be written.
#[derive(Debug, Default)]
pub(in crate::consul) struct Source {
    pub(super) nodes: Nodes,
    pub(in crate::consul) index: u64,
    /// Names, each with the reason, and with the kind of omission if it is one.
    left_out: Vec<(String, Reason)>,
    /// The names of all nodes and services, as Consul's ACLs match them.
    pub(in crate::consul) names: BTreeSet<(Resource, Vec<u8>)>,
}

/// Reads Consul's catalog. `mirrors` includes the nodes of its agents.
pub(in crate::consul) async fn read_source(consul: &Consul, mirrors: bool) -> Result<Source> {
    let (dumps, index) = consul.get::<Option<Vec<NodeDump>>>(ALL_NODES).await?;
    let mut source = Source { index, ..Source::default() };
    for dump in dumps.into_iter().flatten() {
        source.add(dump, mirrors);
    }
    Ok(source)
}

fn text<'a>(json: &'a Value, field: &str) -> &'a str {
    json[field].as_str().unwrap_or_default()
}

fn reason_to_leave_out(service: &Value) -> Option<Reason> {
    if !matches!(text(service, "Kind"), "" | "typical") {
        return Some((
            "Remora has no service mesh, so proxies and gateways have no use",
            Some(MESH),
        ));
    }
    (text(service, "Service") == "consul")
        .then_some(("the service `consul` lists Remora's servers", None))
}

impl Source {
    pub(in crate::consul) fn report_omissions(&self, report: &mut Report) {
        for (name, (reason, kind)) in &self.left_out {
            match kind {
                Some(kind) => report.omit(kind, name, *reason),
                None => report.skip(name, *reason),
            }
        }
    }

    fn add(&mut self, mut dump: NodeDump, mirrors: bool) {
        let is_peered = dump.node.get("PeerName").is_some_and(|peer| peer != "");
        let mut omitted = Vec::new();
        let mut natives = Vec::new();
        dump.services.get_or_insert_default().retain(|service| {
            self.names.insert((Resource::Service, text(service, "Service").into()));
            let reason = reason_to_leave_out(service);
            if service["Connect"]["Native"] == true {
                natives.push(text(service, "ID").to_owned());
            }
            omitted.extend(reason.map(|reason| (text(service, "ID").to_owned(), reason)));
            reason.is_none()
        });
        let mut node = Node::new(dump);
        let name = node.name().to_owned();
        self.names.extend(node_names(&name));
        let has_agent = node.has_consul_agent();
        if is_peered {
            return self.left_out.push((
                format!("node {name}"),
                ("it belongs to a peered cluster", Some(FEDERATION)),
            ));
        }
        let describe = |(id, reason)| (format!("instance {id} on {name}"), reason);
        self.left_out.extend(omitted.into_iter().map(describe));
        if has_agent && !mirrors {
            let reason = "a Consul agent runs there: start Remora on that host, or use --follow";
            let kind = (!node.instances.is_empty()).then_some(AGENTS);
            return self.left_out.push((format!("node {name}"), (reason, kind)));
        }
        let reason = "Remora has no service mesh: only ordinary lookups find the instance";
        let describe =
            |id| (format!("Connect.Native of instance {id} on {name}"), (reason, Some(MESH)));
        self.left_out.extend(natives.into_iter().map(describe));
        if has_agent {
            // A reinstalled agent has another ID, and a live node may not change its ID.
            node.own.row.fields.remove("ID");
        }
        for subject in node.instances.values_mut().chain([&mut node.own]) {
            subject.row.set_mark(if has_agent { MIRRORED } else { EXTERNAL });
        }
        self.nodes.insert(fold(&name).into_owned(), node);
    }
}

fn require_complete<T>(listing: Listing<T>) -> Result<T> {
    match listing.visibility.why() {
        Some(why) => Err(anyhow!("cannot read all of Remora's catalog: {why}")),
        None => Ok(listing.items),
    }
}

fn node_names(node: &str) -> [(Resource, Vec<u8>); 3] {
    [Resource::Node, Resource::Agent, Resource::Session].map(|resource| (resource, node.into()))
}

/// Returns the names of Remora's nodes and services, like [`Source::names`].
pub(in crate::consul) async fn read_names(target: &Target<'_>) -> Result<Vec<(Resource, Vec<u8>)>> {
    let nodes = require_complete(target.api.nodes(Consistency::Consistent).await?)?;
    let services = target.api.service_summaries().await?;
    let services = services.iter().map(|it| (Resource::Service, it.name.as_bytes().to_vec()));
    Ok(nodes.iter().flat_map(|node| node_names(text(node, "Node"))).chain(services).collect())
}

pub(super) async fn read_all(target: &Target<'_>) -> Result<Nodes> {
    let nodes = require_complete(target.api.nodes(Consistency::Consistent).await?)?;
    let names: Vec<String> = nodes.iter().map(|node| fold(text(node, "Node")).into()).collect();
    read_nodes(target, &names).await
}

/// Returns those of the named nodes that Remora has.
pub(super) async fn read_nodes<'a>(
    target: &Target<'_>,
    names: impl IntoIterator<Item = &'a String>,
) -> Result<Nodes> {
    let reads = stream::iter(names).map(|name| read_node(target, name));
    let nodes: Vec<_> = reads.buffer_unordered(CONCURRENCY).try_collect().await?;
    Ok(nodes.into_iter().flatten().collect())
}

async fn read_node(target: &Target<'_>, name: &str) -> Result<Option<(String, Node)>> {
    // The rows that guard a write are read first, so a change between the two reads fails it.
    let found = require_complete(target.api.node(name, Consistency::Consistent).await?)?;
    let Some(CatalogNode { node, services }) = found else { return Ok(None) };
    let checks = require_complete(target.api.node_checks(name, Consistency::Consistent).await?)?;
    let checks = Some(checks.iter().map(Document::json).collect());
    let services = services.map(|services| services.into_values().collect());
    let node = Node::new(NodeDump { services, checks, node });
    // The route also finds a node by the start of its ID.
    Ok((fold(node.name()) == name).then(|| (name.to_owned(), node)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_native_mesh_service_is_copied_and_its_flag_is_reported() {
        let service = json!({ "ID": "web", "Service": "web", "Connect": { "Native": true } });
        let dump = json!({ "Node": "vm", "Address": "10.0.0.1", "Services": [service] });
        let mut source = Source::default();
        source.add(serde_json::from_value(dump).unwrap(), false);
        assert_eq!(source.nodes["vm"].instances.len(), 1);
        assert_eq!(source.left_out[0].0, "Connect.Native of instance web on vm");
    }
}
