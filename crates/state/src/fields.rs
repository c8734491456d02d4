//! The fields by which members and nodes are indexed.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::net::IpAddr;

use remora_model::{Member, NodeId, fold};

use crate::rows::NodeRow;
use crate::tree::{Field, PrimaryKey};

impl PrimaryKey for Member {
    fn cmp_keys(&self, other: &Member) -> Ordering {
        self.id.cmp(&other.id)
    }
}

/// The table of nodes has the same key: the name in lower case.
impl PrimaryKey for NodeRow {
    fn cmp_keys(&self, other: &NodeRow) -> Ordering {
        fold(&self.def.name).cmp(&fold(&other.def.name))
    }
}

/// A member's name, in lower case.
#[derive(Clone)]
pub struct MemberName;

impl Field for MemberName {
    type Row = Member;
    type Value<'a> = Cow<'a, str>;

    fn of(member: &Member) -> Option<Cow<'_, str>> {
        Some(fold(member.name.as_str()))
    }
}

#[derive(Clone)]
pub struct MemberNonce;

impl Field for MemberNonce {
    type Row = Member;
    type Value<'a> = u128;

    fn of(member: &Member) -> Option<u128> {
        Some(member.nonce)
    }
}

#[derive(Clone)]
pub struct NodeAgent;

impl Field for NodeAgent {
    type Row = NodeRow;
    type Value<'a> = NodeId;

    fn of(node: &NodeRow) -> Option<NodeId> {
        node.def.agent
    }
}

/// A node's address, unless that is a host name.
#[derive(Clone)]
pub struct NodeIp;

impl Field for NodeIp {
    type Row = NodeRow;
    type Value<'a> = IpAddr;

    fn of(node: &NodeRow) -> Option<IpAddr> {
        node.def.address.parse().ok()
    }
}

/// A node's ID, in lower case.
#[derive(Clone)]
pub struct NodeUuid;

impl Field for NodeUuid {
    type Row = NodeRow;
    type Value<'a> = Cow<'a, str>;

    fn of(node: &NodeRow) -> Option<Cow<'_, str>> {
        (!node.def.uuid.is_empty()).then(|| fold(&node.def.uuid))
    }
}
