//! Endpoints of Consul's service mesh, answered as if none were installed.

use axum::body::Body;
use http::StatusCode;

use remora_access::DefaultPolicy;
use remora_model::QueryId;
use remora_state::State;

use crate::blocking::{self, Class, QueryIndex};
use crate::filter::Filter;
use crate::http::decode;
use crate::http::error::{ConsulError, Result};
use crate::http::response::{self, QueryMeta};
use crate::request::{ConsulRequest, HttpResult, read_body};
use crate::routes::Mesh;

const DISABLED: &str = "Connect must be enabled in order to use this endpoint";
/// The kinds of config entries that Consul knows.
const KINDS: [&str; 19] = [
    "api-gateway",
    "bound-api-gateway",
    "exported-services",
    "file-system-certificate",
    "http-route",
    "ingress-gateway",
    "inline-certificate",
    "jwt-provider",
    "mesh",
    "proxy-defaults",
    "rate-limit",
    "sameness-group",
    "service-defaults",
    "service-intentions",
    "service-resolver",
    "service-router",
    "service-splitter",
    "tcp-route",
    "terminating-gateway",
];

pub async fn answer(call: ConsulRequest<'_>, mesh: Mesh, body: Body) -> HttpResult {
    match mesh {
        Mesh::Instances(fields) => {
            call.options().map_err(ConsulError::with_index)?;
            call.required("Missing service name")?;
            Filter::of(&call.params, fields).map_err(ConsulError::with_index)?;
            empty(&call, "[]").await
        }
        Mesh::Empty(missing, shown) => {
            call.options()?;
            if !missing.is_empty() {
                call.required(missing)?;
            }
            empty(&call, shown).await
        }
        Mesh::Disabled(true) => Err(ConsulError::internal(DISABLED).with_index()),
        Mesh::Disabled(false) => Err(ConsulError::internal(DISABLED)),
        Mesh::Config => config(call, body).await,
        Mesh::Authorize => {
            let body = read_body(body).await?;
            let bad = |why: &str| ConsulError::bad(format!("Bad request: {why}"));
            let mut fields = decode::object(&body, "")
                .map_err(|error| bad(&format!("Request decode failed: {error}")))?;
            match fields.take(&["Target"]) {
                None => Err(bad("Target service must be specified")),
                Some(_) => Err(ConsulError::internal(DISABLED)),
            }
        }
        Mesh::IntentionMatch => {
            let name = call.params.non_empty("name");
            let name =
                name.ok_or_else(|| ConsulError::bad("required query parameter 'name' not set"))?;
            let matched = serde_json::Map::from_iter([(name.to_owned(), serde_json::Value::Null)]);
            call.json(&matched)
        }
        Mesh::IntentionCheck => {
            // Without intentions, the default ACL policy decides, as in Consul.
            let switch = call.frontend.cluster.snapshot().acl().switch();
            let allowed = !switch.enabled || switch.default == DefaultPolicy::Allow;
            call.json(&serde_json::json!({ "Allowed": allowed }))
        }
        Mesh::Intention => Err(match QueryId::parse(&call.name()) {
            Some(_) => ConsulError::new(StatusCode::NOT_FOUND, "Intention not found"),
            None => ConsulError::bad(
                "Bad request: failed intention lookup: index error: UUID must be 36 characters",
            ),
        }),
        Mesh::CrossCluster(what) => Err(ConsulError::new(
            StatusCode::NOT_IMPLEMENTED,
            format!("{what} are not supported: there is one cluster, and no service mesh"),
        )),
    }
}

/// Waits for the whole wait time of a blocking query, because the response never changes.
async fn nothing(call: &ConsulRequest<'_>) -> Result<QueryMeta> {
    let options = call.options()?;
    let mark = |_: &State| QueryIndex { index: 1, found: false };
    let view = blocking::read(call.frontend, Class::Catalog, &options, Vec::new, mark)
        .await
        .map_err(ConsulError::with_index)?;
    Ok(view.freshness)
}

async fn empty(call: &ConsulRequest<'_>, shown: &'static str) -> HttpResult {
    let freshness = nothing(call).await?;
    Ok(response::with_freshness(response::json_body(Body::from(shown)), &freshness))
}

async fn config(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    let name = call.name().into_owned();
    let (kind, entry) = name.split_once('/').unwrap_or((&name, ""));
    let is_read = *call.method == http::Method::GET;
    if is_read && !kind.is_empty() && !KINDS.contains(&kind) {
        return Err(ConsulError::internal(format!("invalid config entry kind: {kind}")));
    }
    match (is_read, entry) {
        (true, "") => empty(&call, "[]").await,
        (true, entry) => {
            let freshness = nothing(&call).await?;
            let text = format!("Config entry not found for {kind:?} / {entry:?}");
            let response = ConsulError::new(StatusCode::NOT_FOUND, text).into_response();
            Ok(response::with_freshness(response, &freshness))
        }
        // Deleting a missing entry succeeds.
        (false, _) if *call.method == http::Method::DELETE => call.json(&serde_json::json!({})),
        (false, _) => Err(refused(&read_body(body).await?)),
    }
}

/// Returns why an entry is rejected. Errors in the entry itself come first.
fn refused(body: &[u8]) -> ConsulError {
    let bad =
        |why: String| ConsulError::bad(format!("Bad request: Request decoding failed: {why}"));
    let kind = decode::object(body, "").and_then(|mut fields| fields.string(&["Kind"]));
    match kind {
        Err(error) => bad(error.to_string()),
        Ok(kind) if !KINDS.contains(&kind.as_str()) => {
            bad(format!("invalid config entry kind: {kind}"))
        }
        Ok(_) => ConsulError::new(
            StatusCode::NOT_IMPLEMENTED,
            "config entries are not supported: there is no service mesh",
        ),
    }
}
