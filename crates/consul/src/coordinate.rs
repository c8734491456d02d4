//! `/v1/coordinate`: empty, because Remora measures no network distances.

use axum::body::Body;
use http::StatusCode;
use serde_json::json;

use remora_access::{Level, RequiredPermission, Resource};
use remora_state::State;

use crate::blocking::{self, Class, QueryIndex};
use crate::http::error::ConsulError;
use crate::http::{decode, params, response};
use crate::request::{ConsulRequest, HttpResult, read_body};

/// The number of dimensions of Consul's coordinates.
const DIMENSIONS: usize = 8;

pub fn datacenters(call: &ConsulRequest<'_>) -> HttpResult {
    let datacenter = call.frontend.cluster.datacenter();
    let own = json!([{ "Datacenter": datacenter, "AreaID": "wan", "Coordinates": [] }]);
    call.json(&own)
}

/// Returns no coordinates, like a cluster before its first measurement.
pub async fn nodes(call: ConsulRequest<'_>) -> HttpResult {
    // The only read in Consul's API that ignores namespaces.
    let options = call.options_in_any_namespace().map_err(ConsulError::with_index)?;
    let mark = |_: &State| QueryIndex { index: 1, found: false };
    let view = blocking::read(call.frontend, Class::Keys, &options, Vec::new, mark)
        .await
        .map_err(ConsulError::with_index)?;
    Ok(view.respond(&call, &[(); 0]))
}

/// Responds as for a node without measurements.
pub fn node(call: &ConsulRequest<'_>) -> HttpResult {
    call.options().map_err(ConsulError::with_index)?;
    Ok(response::empty(StatusCode::NOT_FOUND))
}

/// Validates a client's measurements and discards them.
pub async fn update(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    let body = read_body(body).await?;
    let mut fields = decode::object(&body, "structs.CoordinateUpdateRequest")?;
    let datacenter = fields.string(&["Datacenter"])?;
    params::check_datacenter(&datacenter, call.frontend.cluster.datacenter())?;
    let node = fields.string(&["Node"])?;
    fields.string(&["Segment"])?;
    let coordinate = fields.object(&["Coord"], "coordinate.Coordinate")?;
    fields.skip(&["WriteRequest"]);
    fields.finish()?;
    let Some(mut coordinate) = coordinate else {
        return Err(ConsulError::bad("Missing coordinate"));
    };
    if node.is_empty() {
        return Err(ConsulError::bad("Missing node name"));
    }
    let state = call.frontend.cluster.snapshot();
    call.authorizer(&state)?.may(RequiredPermission::Rule(Resource::Node, &node, Level::Write))?;
    let dimensions = match coordinate.take(&["Vec"]) {
        Some(serde_json::Value::Array(numbers)) => numbers.len(),
        _ => 0,
    };
    match dimensions {
        DIMENSIONS => Ok(response::empty(StatusCode::OK)),
        _ => Err(ConsulError::internal("incompatible coordinate")),
    }
}
