//! `/v1/operator/keyring`: empty, because Remora has no gossip to encrypt.

use axum::body::Body;
use http::Method;

use remora_go::base64::STANDARD;
use remora_go::strconv;

use crate::http::decode::{self, DecodeError};
use crate::http::error::ConsulError;
use crate::request::{ConsulRequest, HttpResult, read_body};

pub(super) async fn answer(call: &ConsulRequest<'_>, body: Body) -> HttpResult {
    let bad = |why: String| ConsulError::bad(format!("Bad request: {why}"));
    if let Some(factor) = call.params.non_empty("relay-factor") {
        let factor = strconv::atoi(factor);
        let factor = factor.map_err(|why| bad(format!("Error parsing relay factor: {why}")))?;
        if !(0..=5).contains(&factor) {
            let why = "Invalid relay-factor: Relay factor must be in range: [0, 5]";
            return Err(bad(why.to_owned()));
        }
    }
    let datacenter = call.frontend.cluster.datacenter();
    if *call.method == Method::GET {
        let local = call.params.get("local-only").is_some_and(|value| value != "false");
        return Err(failed(call, "Keyring is empty (encryption not enabled)", local));
    }
    let body = read_body(body).await?;
    let undecodable = |error: DecodeError| bad(format!("Request decode failed: {error}"));
    let mut fields = decode::object(&body, "").map_err(undecodable)?;
    let key = fields.string(&["Key"]).map_err(undecodable)?;
    match STANDARD.decode(&key) {
        Ok(_) => Err(failed(call, "No keyring to modify (encryption not enabled)", false)),
        Err(error) => Err(ConsulError::internal(format!(
            "2 errors occurred:\n\t* WAN error: {error}\n\t* {datacenter} (LAN) error: {error}\n\n"
        ))),
    }
}

/// Returns the error text of a Consul agent with a LAN and a WAN pool, neither of them encrypted.
fn failed(call: &ConsulRequest<'_>, why: &str, local: bool) -> ConsulError {
    let node = call.frontend.cluster.name().as_str();
    let datacenter = call.frontend.cluster.datacenter();
    let lan =
        format!("\t* {datacenter} (LAN) error: 1/1 nodes reported failure\n\t* {node}: {why}");
    if local {
        return ConsulError::internal(format!("2 errors occurred:\n{lan}\n\n"));
    }
    let wan = format!("\t* WAN error: 1/1 nodes reported failure\n\t* {node}.{datacenter}: {why}");
    ConsulError::internal(format!("4 errors occurred:\n{wan}\n{lan}\n\n"))
}
