//! Asks another datacenter what the link's token may read.
//!
//! A catalog omits what the token may not read. Consul before 1.11 does not say so, and no header says
//! which rows are missing. So only further questions tell a denied service from one without instances.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use http::StatusCode;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use remora_model::Folded;
use remora_state::LinkError;

use crate::request::{self, Response};
use crate::{LinkConfig, RemoteServer};

/// Consul's maximum for one request.
const MAX_QUESTIONS: usize = 64;
/// Concurrent lookups of services. The catalog waits for all of them.
const MAX_LOOKUPS: usize = 16;
/// Consul repeats each question in its response.
const MAX_RESPONSE: usize = 128 * 1024;
/// The names and tags of all services. This has room for tens of thousands.
const MAX_SERVICE_LIST: usize = 4 * 1024 * 1024;
const TIMEOUT: Duration = Duration::from_secs(10);
const FILTERED: &str = "x-consul-results-filtered-by-acls";
const ACLS_DISABLED: &str = "ACL support disabled";

/// A resource of the ACL rules, and a name in the spelling of its row. The first item that a token
/// lacks explains a denial, so the order of the variants matters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    Service(Arc<str>),
    Node(Arc<str>),
    /// The nodes of a service, whose names only the other side knows.
    NodesOf(Arc<str>),
}

/// Each product has its own route for the question.
#[derive(Debug, Clone, Copy)]
enum Dialect {
    Consul,
    Remora,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Verdict {
    Remora(bool),
    Consul {
        #[serde(rename = "Allow")]
        allow: bool,
    },
}

impl Dialect {
    fn route(self) -> &'static str {
        match self {
            Dialect::Consul => "/v1/internal/acl/authorize",
            Dialect::Remora => "/status/caller",
        }
    }

    fn question(self, resource: &str, name: &str) -> Value {
        match self {
            Dialect::Consul => json!({ "Resource": resource, "Segment": name, "Access": "read" }),
            Dialect::Remora => json!({ "resource": resource, "name": name, "level": "read" }),
        }
    }
}

/// Returns the items that the token may not read. `is_remora` is false if the product is unknown.
///
/// A server that refuses a question, such as a proxy that passes on only the catalog, denies nothing.
pub async fn find_denied(
    config: &LinkConfig,
    server: &dyn RemoteServer,
    is_remora: bool,
    items: &BTreeSet<Item>,
) -> Result<BTreeSet<Item>, LinkError> {
    let (mut denied, mut named, mut unnamed) = (BTreeSet::new(), Vec::new(), Vec::new());
    for item in items {
        match item {
            Item::Service(name) => named.push((item, "service", &**name)),
            Item::Node(name) => named.push((item, "node", &**name)),
            Item::NodesOf(service) => unnamed.push((item, &**service)),
        }
    }
    if !is_remora && !unnamed.is_empty() {
        let registered = list_services(config, server).await?;
        unnamed.retain(|(_, service)| registered.contains(&Folded::new(service)));
    }
    for batch in unnamed.chunks(MAX_LOOKUPS) {
        let lookups =
            batch.iter().map(|(_, name)| hides_instances(config, server, is_remora, name));
        for ((item, _), is_hidden) in batch.iter().zip(try_join_all(lookups).await?) {
            if is_hidden {
                denied.insert(Item::clone(item));
            }
        }
    }
    let dialects: &[Dialect] =
        if is_remora { &[Dialect::Remora] } else { &[Dialect::Consul, Dialect::Remora] };
    for dialect in dialects {
        if let Some(lacking) = ask(config, server, *dialect, &named).await? {
            denied.extend(lacking);
            break;
        }
    }
    Ok(denied)
}

/// Returns whether the response says that it omits what the token may not read.
pub fn is_filtered(response: &Response) -> bool {
    response.head.headers.get(FILTERED).is_some_and(|value| value == "true")
}

/// Returns the services that have instances. Consul also lists those whose nodes the token may not read.
async fn list_services(
    config: &LinkConfig,
    server: &dyn RemoteServer,
) -> Result<BTreeSet<Folded>, LinkError> {
    let response =
        request::get_any(config, server, "/v1/catalog/services?consistent", TIMEOUT).await?;
    check_available(&response)?;
    let body = response.plain(MAX_SERVICE_LIST).unwrap_or_default();
    let services: BTreeMap<String, IgnoredAny> = serde_json::from_slice(&body).unwrap_or_default();
    Ok(services.keys().map(|name| Folded::new(name)).collect())
}

/// Returns whether the server omits instances of the service. Consul is asked only for a service that
/// it has listed, so an empty response proves that.
async fn hides_instances(
    config: &LinkConfig,
    server: &dyn RemoteServer,
    is_remora: bool,
    service: &str,
) -> Result<bool, LinkError> {
    let target = format!("/v1/catalog/service/{service}?consistent");
    let response = request::get_any(config, server, &target, TIMEOUT).await?;
    check_available(&response)?;
    if is_remora {
        return Ok(is_filtered(&response));
    }
    Ok(response.plain(MAX_RESPONSE).is_ok_and(|body| body.trim_ascii() == b"[]"))
}

/// Fails if the status is that of an outage, after which the question will get an answer.
fn check_available(response: &Response) -> Result<(), LinkError> {
    match response.head.status {
        StatusCode::TOO_MANY_REQUESTS
        | StatusCode::INTERNAL_SERVER_ERROR
        | StatusCode::BAD_GATEWAY
        | StatusCode::SERVICE_UNAVAILABLE
        | StatusCode::GATEWAY_TIMEOUT => Err(response.rejection()),
        _ => Ok(()),
    }
}

/// Asks for items, each with its resource and name. Returns `None` if the server has no such route.
async fn ask(
    config: &LinkConfig,
    server: &dyn RemoteServer,
    dialect: Dialect,
    items: &[(&Item, &str, &str)],
) -> Result<Option<Vec<Item>>, LinkError> {
    let mut denied = Vec::new();
    for batch in items.chunks(MAX_QUESTIONS) {
        let questions: Value =
            batch.iter().map(|(_, resource, name)| dialect.question(resource, name)).collect();
        let response =
            request::post(config, server, dialect.route(), questions.to_string(), TIMEOUT).await?;
        if response.rejection().text.ends_with(ACLS_DISABLED) {
            return Ok(Some(denied));
        }
        check_available(&response)?;
        let body = response.plain(MAX_RESPONSE).unwrap_or_default();
        let verdicts = serde_json::from_slice::<Vec<Verdict>>(&body).ok();
        let Some(verdicts) = verdicts.filter(|verdicts| verdicts.len() == batch.len()) else {
            return Ok(None);
        };
        for ((item, ..), verdict) in batch.iter().zip(verdicts) {
            let (Verdict::Remora(allow) | Verdict::Consul { allow }) = verdict;
            if !allow {
                denied.push(Item::clone(item));
            }
        }
    }
    Ok(Some(denied))
}
