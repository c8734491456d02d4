//! Tells the user when a list is stale, or ACLs may have filtered it.

use std::time::Duration;

use anyhow::anyhow;
use http::StatusCode;

use remora_admin_api::Permission;
use remora_client::{Client, Consistency, Document, Listing, ServiceEntry, Visibility};

use crate::cli::Result;

pub(in crate::cli) type Instances = Listing<Vec<Document<ServiceEntry>>>;

/// Warns if ACLs may have filtered a list of keys. If such a list is empty, fails instead.
pub(in crate::cli) async fn check_keys<T>(
    api: &Client,
    prefix: &str,
    keys: &Listing<Vec<T>>,
) -> Result {
    let Some(why) = keys.visibility.why() else { return Ok(()) };
    if !keys.items.is_empty() || keys.omitted > 0 {
        note!("remora: there may be more keys: {why}");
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

/// Fetches all instances of a service, and applies [`check_instances`].
pub(in crate::cli) async fn instances(
    api: &Client,
    service: &str,
    tag: Option<&str>,
) -> Result<Instances> {
    let instances = api.instances(service, tag, Consistency::Default).await?;
    check_instances(api, service, &instances).await?;
    Ok(note_age(api, instances))
}

/// Warns if the catalog of another datacenter is stale.
pub(in crate::cli) fn note_age<T>(api: &Client, listing: Listing<T>) -> Listing<T> {
    if let Some((datacenter, age)) = api.datacenter().zip(listing.age) {
        note!("remora: {}", staleness(datacenter, age));
    }
    listing
}

pub(in crate::cli) fn staleness(datacenter: &str, age: Duration) -> String {
    format!("this may be stale: no contact with {datacenter} for {} s", age.as_secs())
}

/// Fails if a service's list of instances is empty, and ACLs may be the cause.
pub(in crate::cli) async fn check_instances(
    api: &Client,
    service: &str,
    instances: &Instances,
) -> Result {
    let why = instances.visibility.why().filter(|_| instances.items.is_empty());
    let Some(why) = why else { return Ok(()) };
    if instances.visibility == Visibility::Unknown && reads_instances(api, service).await {
        return Ok(());
    }
    Err(anyhow!("no instance of {service:?} is shown: {why}").into())
}

/// Returns whether the agent confirms that the caller may read the service on every node.
async fn reads_instances(api: &Client, service: &str) -> bool {
    let read =
        Permission { resource: "service".into(), name: service.into(), level: "read".into() };
    api.caller().await.is_ok_and(|caller| caller.reads_all.get("node") == Some(&true))
        && api.has_permission(read).await.unwrap_or(false)
}

/// Returns an error that explains an empty list of services or members, which normally has entries.
pub(in crate::cli) async fn explain_empty_list(api: &Client) -> Result {
    let services = api.services(Consistency::Default).await?;
    let why = services.visibility.why().unwrap_or("the agent has nothing to show yet");
    Err(anyhow!("nothing is shown: {why}").into())
}
