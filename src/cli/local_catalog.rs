//! What is registered with the agent itself, for commands that report how much they have changed.
//!
//! These reads only add counts to a report. If one fails, or if ACLs may hide something, the
//! command still does its work, and reports it without a count.

use std::collections::BTreeMap;

use serde_json::Value;

use super::api::{Api, Visibility};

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
