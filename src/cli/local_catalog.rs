//! What is registered with the agent itself, for commands that report how much they have changed.
//!
//! These reads return `None` if they fail, or if ACLs may hide something. A report then lacks the
//! detail. A guard must not take `None` for "safe".

use remora_client::{Client, Definitions, Listing, Placement, Visibility};

pub(super) async fn instances(api: &Client) -> Option<Definitions> {
    if_complete(api.local_instances().await.ok()?)
}

/// Returns the number of an instance's checks, or 0 if it is unknown.
pub(super) async fn count_checks(api: &Client, id: &str) -> usize {
    let checks = api.local_checks().await.ok().and_then(if_complete).unwrap_or_default();
    checks.values().filter(|check| check.service_id == id).count()
}

pub(super) fn if_complete<T>(listing: Listing<T>) -> Option<T> {
    (listing.visibility == Visibility::Complete).then_some(listing.items)
}

/// Where an instance is, seen from the agent that was asked.
pub(super) enum Location {
    Local(Placement),
    Remote(Placement),
}

/// Returns the instance that an ID means at this agent: its own, or else the only one with the ID.
pub(super) async fn locate(api: &Client, id: &str) -> Option<Location> {
    let status = api.status().await.ok()?;
    if let Some(own) = api.placements(id, Some(&status.node)).await.ok()?.pop() {
        return Some(Location::Local(own));
    }
    // The agent's own instance may not have reached the catalog yet.
    if api.local_instance(id).await.is_ok() {
        return None;
    }
    let [only] = api.placements(id, None).await.ok()?.try_into().ok()?;
    Some(Location::Remote(only))
}
