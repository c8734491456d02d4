//! Applies `translate_wan_addrs` to a forwarded response.

use axum::body::Body;
use http::Response;
use serde_json::{Map, Value};

use remora_model::limits;

/// The tagged address that other datacenters use.
pub const WAN: &str = "wan";

pub async fn response(remote: Response<Body>) -> Result<Response<Body>, String> {
    let (parts, body) = remote.into_parts();
    let body = axum::body::to_bytes(body, limits::LINK_BUFFERED).await;
    let mut json: Value = serde_json::from_slice(&body.map_err(|why| why.to_string())?)
        .map_err(|why| why.to_string())?;
    translate(&mut json);
    Ok(Response::from_parts(parts, Body::from(json.to_string())))
}

/// The parser limits the depth.
fn translate(json: &mut Value) {
    match json {
        Value::Array(items) => items.iter_mut().for_each(translate),
        Value::Object(fields) => {
            // A row of `/v1/catalog/service` has both a node's fields and a service's.
            translate_row(fields, "");
            translate_row(fields, "Service");
            fields.values_mut().for_each(translate);
        }
        _ => {}
    }
}

fn translate_row(fields: &mut Map<String, Value>, prefix: &str) {
    let tagged = fields.get(&format!("{prefix}TaggedAddresses"));
    let (address, port) = match tagged.and_then(|tagged| tagged.get(WAN)) {
        Some(wan) if wan.is_object() => (wan["Address"].clone(), wan["Port"].clone()),
        Some(wan) => (wan.clone(), Value::Null),
        None => return,
    };
    if address.as_str().is_some_and(|address| !address.is_empty()) {
        fields.insert(format!("{prefix}Address"), address);
    }
    if port.as_i64().is_some_and(|port| port != 0) {
        fields.insert(format!("{prefix}Port"), port);
    }
}
