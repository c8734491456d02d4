//! `/v1/agent/members`: lists the members of the cluster.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde::Serialize;

use remora_cluster::Consistency;
use remora_filter::{Datum, Row};
use remora_model::{Member, NodeId, Role, SortedMap};
use remora_state::{PRESENCE_CHECK, State};

use crate::filter::{Filter, schema};
use crate::http::error::ConsulError;
use crate::request::{ConsulRequest, HttpResult};

/// The version of Consul whose API this is. Clients read it to learn which features they can use.
pub const CONSUL_VERSION: &str = "1.21.0";

/// Consul's numbers for the status of a member.
const ALIVE: u8 = 1;
const LEFT: u8 = 3;
const FAILED: u8 = 4;

/// A member, in the shape of a member of Consul's gossip pool.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct MemberJson<'a> {
    name: Cow<'a, str>,
    addr: String,
    port: u16,
    tags: SortedMap<String>,
    status: u8,
    protocol_min: u8,
    protocol_max: u8,
    protocol_cur: u8,
    delegate_min: u8,
    delegate_max: u8,
    delegate_cur: u8,
}

impl Row for MemberJson<'_> {
    fn field(&self, name: &str) -> Datum<'_> {
        match name {
            "Name" => Datum::Text(&self.name),
            "Addr" => Datum::Text(&self.addr),
            "Port" => Datum::Number(self.port.into()),
            "Tags" => Datum::TextMap(&self.tags),
            "Status" => Datum::Number(self.status.into()),
            "ProtocolMin" => Datum::Number(self.protocol_min.into()),
            "ProtocolMax" => Datum::Number(self.protocol_max.into()),
            "ProtocolCur" => Datum::Number(self.protocol_cur.into()),
            "DelegateMin" => Datum::Number(self.delegate_min.into()),
            "DelegateMax" => Datum::Number(self.delegate_max.into()),
            "DelegateCur" => Datum::Number(self.delegate_cur.into()),
            _ => Datum::Nothing,
        }
    }
}

pub async fn list(call: ConsulRequest<'_>) -> HttpResult {
    // Consul's own command requests the members of all segments.
    if call.params.get("segment").is_some_and(|segment| !matches!(segment, "" | "_all")) {
        let text = "Network segments are not supported in this version of Consul";
        return Err(ConsulError::internal(text));
    }
    let filter = Filter::of(&call.params, schema::MEMBER)?;
    let state = call.frontend.cluster.read(Consistency::Local).await?;
    let datacenter = call.frontend.cluster.datacenter();
    let wan = call.params.has("wan");
    // Edges do not know the servers of the WAN pool, as in a Consul installation of one datacenter.
    if wan && call.frontend.cluster.cluster_status().role != Role::Server {
        return call.json(&());
    }
    let silent = call.frontend.cluster.silent().await;
    let acl_filter = call.acl_filter(&state)?;
    let mut rows: Vec<MemberJson<'_>> = state
        .members()
        .filter(|row| !wan || row.role == Role::Server)
        .filter(|row| acl_filter.node(row.name.as_str()))
        .map(|row| member(&state, &silent, row, datacenter))
        .collect();
    if wan {
        rows.iter_mut().for_each(|row| row.name = format!("{}.{datacenter}", row.name).into());
    }
    filter.apply(|filter| rows.retain(|row| filter.keeps(row)))?;
    call.json(&rows)
}

/// Converts a member. `silent`: the members that do not respond at the moment.
pub fn member<'a>(
    state: &State,
    silent: &BTreeSet<NodeId>,
    member: &'a Member,
    datacenter: &str,
) -> MemberJson<'a> {
    let node = state.node(member.name.as_str());
    let status = match state.check(&member.name.folded(), PRESENCE_CHECK) {
        None => LEFT,
        Some(_) if !silent.contains(&member.id) => ALIVE,
        Some(_) if state.has_left(member) => LEFT,
        Some(_) => FAILED,
    };
    let role = match member.role {
        Role::Server => "consul",
        Role::Edge | Role::Relay => "node",
    };
    let port = member.peer_addr.port();
    let mut tags = vec![
        ("acls", u8::from(state.acl().enabled()).to_string()),
        ("build", format!("{CONSUL_VERSION}:")),
        ("dc", datacenter.to_owned()),
        ("id", node.map(|row| row.def.uuid.to_string()).unwrap_or_default()),
        ("remora", member.version.to_string()),
        ("role", role.to_owned()),
        ("segment", String::new()),
        ("vsn", "2".to_owned()),
        ("vsn_max", "3".to_owned()),
        ("vsn_min", "2".to_owned()),
    ];
    if member.role == Role::Server {
        tags.push(("port", port.to_string()));
    }
    let tags = tags.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    MemberJson {
        name: member.name.as_str().into(),
        addr: member.peer_addr.ip().to_string(),
        port,
        tags,
        status,
        protocol_min: 1,
        protocol_max: 5,
        protocol_cur: 2,
        delegate_min: 2,
        delegate_max: 5,
        delegate_cur: 4,
    }
}
