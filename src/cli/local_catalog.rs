//! What is registered with the agent itself, for commands that report how much they have changed.
//!
//! These reads return `None` if they fail, or if ACLs may hide something. A report then lacks the
//! detail. A guard must not take `None` for "safe".

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::api::{Api, Visibility, escape};

/// Definitions by ID.
pub(super) type Registered = BTreeMap<String, Value>;

pub(super) fn instances(api: &Api) -> Option<Registered> {
    read_all(api, "/v1/agent/services")
}

pub(super) fn checks(api: &Api) -> Option<Registered> {
    read_all(api, "/v1/agent/checks")
}

fn read_all(api: &Api, path: &str) -> Option<Registered> {
    let reply = api.get(path).ok()?.success().ok()?;
    if reply.visibility == Visibility::Complete { reply.json().ok() } else { None }
}

/// An instance in the catalog, with what decides whether its deregistration lasts.
#[derive(Deserialize)]
pub(super) struct Placement {
    pub(super) node: String,
    /// `config`, `api` or `catalog`.
    pub(super) source: String,
    /// The state of the node's agent; none on an external node.
    pub(super) agent: Option<String>,
    /// True if the node is that of the agent that was asked.
    #[serde(skip)]
    pub(super) is_local: bool,
}

/// Returns the instance that an ID means at this agent: its own, or else the only one with the ID.
pub(super) fn placement(api: &Api, id: &str) -> Option<Placement> {
    #[derive(Deserialize)]
    struct Page {
        rows: Vec<Placement>,
    }
    let read = |path: &str| api.get(path).ok()?.success().ok();
    let rows = |query: &str| {
        let path = format!("/status/catalog/instances?id={}{query}", escape(id));
        Some(read(&path)?.json::<Page>().ok()?.rows)
    };
    let status: Value = read("/status")?.json().ok()?;
    if let Some(own) = rows(&format!("&node={}", escape(status["node"].as_str()?)))?.pop() {
        return Some(Placement { is_local: true, ..own });
    }
    // The agent's own instance may not have reached the catalog yet.
    if read(&format!("/v1/agent/service/{}", escape(id))).is_some() {
        return None;
    }
    <[Placement; 1]>::try_from(rows("")?).ok().map(|[only]| only)
}
