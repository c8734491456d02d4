//! Asks another datacenter what the link's token may read.
//!
//! A catalog omits what the token may not read. Consul before 1.11 does not say so, and no header says
//! which rows are missing. So only this question tells a denied service from one without instances.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use remora_state::LinkError;
use remora_state::LinkErrorKind::Invalid;

use crate::request::{self, error};
use crate::{LinkConfig, RemoteServer};

/// Consul's maximum for one request.
const MAX_QUESTIONS: usize = 64;
/// Consul repeats each question in its response.
const MAX_RESPONSE: usize = 128 * 1024;
const TIMEOUT: Duration = Duration::from_secs(10);
const ACLS_DISABLED: &str = "ACL support disabled";

/// A resource of the ACL rules, and a name in the spelling of its row.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    Service(Arc<str>),
    Node(Arc<str>),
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

    fn question(self, item: &Item) -> Value {
        let (resource, name) = match item {
            Item::Service(name) => ("service", &**name),
            Item::Node(name) => ("node", &**name),
        };
        match self {
            Dialect::Consul => json!({ "Resource": resource, "Segment": name, "Access": "read" }),
            Dialect::Remora => json!({ "resource": resource, "name": name, "level": "read" }),
        }
    }
}

/// Returns the items that the token may not read. `is_remora` is false if the product is unknown.
///
/// An address without either route, such as a proxy that passes on only the catalog, denies nothing.
/// Otherwise each service that really has no instance would stop such a link.
pub async fn find_denied(
    config: &LinkConfig,
    server: &dyn RemoteServer,
    is_remora: bool,
    items: &BTreeSet<Item>,
) -> Result<BTreeSet<Item>, LinkError> {
    let dialects: &[Dialect] =
        if is_remora { &[Dialect::Remora] } else { &[Dialect::Consul, Dialect::Remora] };
    for dialect in dialects {
        if let Some(denied) = ask(config, server, *dialect, items).await? {
            return Ok(denied);
        }
    }
    Ok(BTreeSet::new())
}

/// Returns `None` if the server lacks the route.
async fn ask(
    config: &LinkConfig,
    server: &dyn RemoteServer,
    dialect: Dialect,
    items: &BTreeSet<Item>,
) -> Result<Option<BTreeSet<Item>>, LinkError> {
    let route = dialect.route();
    let mut denied = BTreeSet::new();
    for batch in Vec::from_iter(items).chunks(MAX_QUESTIONS) {
        let questions: Value = batch.iter().map(|item| dialect.question(item)).collect();
        let response = request::post(config, server, route, questions.to_string(), TIMEOUT).await?;
        match response.head.status {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => return Ok(None),
            _ => {
                let why = response.rejection();
                if why.text.ends_with(ACLS_DISABLED) {
                    return Ok(Some(denied));
                }
                return Err(error(why.kind, &format!("{route}: {}", why.text)));
            }
        }
        let body = response.plain(MAX_RESPONSE).unwrap_or_default();
        let verdicts = serde_json::from_slice::<Vec<Verdict>>(&body).ok();
        let Some(verdicts) = verdicts.filter(|verdicts| verdicts.len() == batch.len()) else {
            return Err(error(Invalid, &format!("{route}: the response is not a list of rights")));
        };
        for (item, verdict) in batch.iter().zip(verdicts) {
            let (Verdict::Remora(allow) | Verdict::Consul { allow }) = verdict;
            if !allow {
                denied.insert(Item::clone(item));
            }
        }
    }
    Ok(Some(denied))
}
