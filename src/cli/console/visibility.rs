//! Tells the user when a list is stale, or ACLs may have filtered it.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::anyhow;
use http::StatusCode;

use remora_admin_api::Permission;
use remora_client::{Check, Client, Consistency, Document, Listing, ServiceEntry, Visibility};

use crate::cli::Result;

pub(in crate::cli) type Instances = Listing<Vec<Document<ServiceEntry>>>;

/// The resources that decide which instances and checks a caller sees.
pub(in crate::cli) const CATALOG: &[&str] = &["node", "service"];

/// Warns if ACLs may have hidden some of the `rows`, such as "keys".
pub(in crate::cli) fn warn(rows: &str, visibility: Visibility) {
    if let Some(why) = visibility.why() {
        note!("remora: there may be more {rows}: {why}");
    }
}

/// Like [`warn`], for rows from `/status`, whose responses do not say whether they are filtered.
pub(in crate::cli) async fn warn_by_rights(api: &Client, rows: &str, resources: &[&str]) {
    warn(rows, of_rights(api, resources).await.unwrap_or(Visibility::Complete));
}

/// Returns the visibility of a list from the catalog. Without a token, the headers report only the
/// default policy, which the anonymous token's rules and the control socket override.
pub(in crate::cli) async fn of_catalog(api: &Client, reported: Visibility) -> Visibility {
    if api.has_credentials() { reported } else { of_rights(api, CATALOG).await.unwrap_or(reported) }
}

/// Returns whether the caller may read all of the resources; none if the agent does not report it.
async fn of_rights(api: &Client, resources: &[&str]) -> Option<Visibility> {
    let reads_all = api.caller().await.ok()?.reads_all;
    let limited = if api.has_credentials() { Visibility::Filtered } else { Visibility::Unknown };
    let rights: Option<Vec<_>> = resources.iter().map(|it| reads_all.get(*it).copied()).collect();
    Some(if rights?.contains(&false) { limited } else { Visibility::Complete })
}

/// Warns if ACLs may have filtered a list of keys. If such a list is empty, fails instead.
pub(in crate::cli) async fn check_keys<T>(
    api: &Client,
    prefix: &str,
    keys: &Listing<Vec<T>>,
) -> Result {
    let Some(why) = keys.visibility.why() else { return Ok(()) };
    if !keys.items.is_empty() || keys.omitted > 0 {
        warn("keys", keys.visibility);
        return Ok(());
    }
    if keys.visibility == Visibility::Unknown {
        match api.value(&format!("{prefix}-")).await {
            Err(error) if error.has_status(StatusCode::FORBIDDEN) => {}
            Err(error) if error.status().is_none() => return Err(error.into()),
            _ => return Ok(()),
        }
    }
    Err(anyhow!("no keys are shown: {why}").into())
}

/// Fetches all instances of a service, and applies [`check_instances`] and [`warn`].
pub(in crate::cli) async fn instances(
    api: &Client,
    service: &str,
    tag: Option<&str>,
) -> Result<Instances> {
    let mut instances = api.instances(service, tag, Consistency::Default).await?;
    instances.visibility = of_catalog(api, instances.visibility).await;
    instances.visibility = check_instances(api, service, &instances).await?;
    warn("instances", instances.visibility);
    Ok(note_age(api, instances))
}

/// Like [`instances`], with the latest results of the agent's own checks.
pub(in crate::cli) async fn latest_instances(api: &Client, service: &str) -> Result<Instances> {
    let (mut instances, own) = (instances(api, service, None).await?, own_checks(api).await?);
    let node = own.values().next().map(|check| &check.node);
    for entry in instances.items.iter_mut().filter(|entry| Some(&entry.node.name) == node) {
        let mut json = entry.json();
        for (at, check) in entry.checks.iter().enumerate() {
            if let Some(latest) = own.get(&check.id) {
                json["Checks"][at]["Status"] = latest.status.as_str().into();
                json["Checks"][at]["Output"] = latest.output.as_str().into();
            }
        }
        *entry = serde_json::from_str(&json.to_string())?;
    }
    Ok(instances)
}

/// Returns the agent's checks by id. Without a leader, the catalog lacks their latest results.
pub(in crate::cli) async fn own_checks(api: &Client) -> Result<BTreeMap<String, Document<Check>>> {
    Ok(if api.datacenter().is_some() { BTreeMap::new() } else { api.local_checks().await?.items })
}

/// Warns if the catalog of another datacenter is stale.
pub(in crate::cli) fn note_age<T>(api: &Client, listing: Listing<T>) -> Listing<T> {
    if let Some((datacenter, age)) = api.datacenter().zip(listing.age) {
        note!("remora: {}", staleness(datacenter, age));
    }
    listing
}

pub(in crate::cli) fn staleness(datacenter: &str, age: Duration) -> String {
    format!("this may be stale: no update from {datacenter} for at least {} s", age.as_secs())
}

/// Returns the visibility of a service's instances. Fails if there are none, and ACLs may be the cause.
pub(in crate::cli) async fn check_instances(
    api: &Client,
    service: &str,
    instances: &Instances,
) -> Result<Visibility> {
    if instances.visibility == Visibility::Unknown && reads_instances(api, service).await {
        return Ok(Visibility::Complete);
    }
    let why = instances.visibility.why().filter(|_| instances.items.is_empty());
    let Some(why) = why else { return Ok(instances.visibility) };
    Err(anyhow!("no instance of {service:?} is shown: {why}").into())
}

/// Returns whether the agent confirms that the caller may read the service on every node.
async fn reads_instances(api: &Client, service: &str) -> bool {
    let read =
        Permission { resource: "service".into(), name: service.into(), level: "read".into() };
    of_rights(api, &["node"]).await == Some(Visibility::Complete)
        && api.has_permission(read).await.unwrap_or(false)
}

/// Returns an error that explains an empty list of services or members, which normally has entries.
pub(in crate::cli) async fn explain_empty_list(api: &Client) -> Result {
    let services = api.services(Consistency::Default).await?;
    let why = services.visibility.why().unwrap_or("ACLs hide it, or the agent has no data yet");
    Err(anyhow!("nothing is shown: {why}").into())
}
