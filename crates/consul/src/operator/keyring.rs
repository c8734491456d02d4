//! `/v1/operator/keyring`: empty, because Remora has no gossip to encrypt.

use std::fmt::Write as _;

use axum::body::Body;
use http::Method;

use remora_go::base64::STANDARD;
use remora_go::strconv;
use remora_model::limits;

use crate::http::decode::{self, DecodeError};
use crate::http::error::ConsulError;
use crate::http::request::{ConsulRequest, HttpResult, whole};

pub(super) async fn answer(call: &ConsulRequest<'_>, body: Body) -> HttpResult {
    let bad = |why: String| ConsulError::bad(format!("Bad request: {why}"));
    if let Some(factor) = call.params.get("relay-factor").filter(|factor| !factor.is_empty()) {
        match strconv::atoi(factor) {
            Ok(0..=5) => {}
            Ok(_) => {
                let why = "Invalid relay-factor: Relay factor must be in range: [0, 5]";
                return Err(bad(why.to_owned()));
            }
            Err(why) => {
                return Err(bad(format!("Error parsing relay factor: {why}")));
            }
        }
    }
    let (node, datacenter) = (call.frontend.cluster.name(), &call.frontend.config.datacenter);
    if *call.method == Method::GET {
        let local = call.params.get("local-only").is_some_and(|value| value != "false");
        let why = "Keyring is empty (encryption not enabled)";
        return Err(failed(node.as_str(), datacenter, why, local));
    }
    let body = whole(body, limits::HTTP_BODY).await?;
    let undecodable = |error: DecodeError| bad(format!("Request decode failed: {error}"));
    let mut fields = decode::object(&body, "").map_err(undecodable)?;
    let key = fields.string(&["Key"]).map_err(undecodable)?;
    match STANDARD.decode(&key) {
        Ok(_) => {
            let why = "No keyring to modify (encryption not enabled)";
            Err(failed(node.as_str(), datacenter, why, false))
        }
        Err(error) => Err(ConsulError::internal(format!(
            "2 errors occurred:\n\t* WAN error: {error}\n\t* {datacenter} (LAN) error: {error}\n\n"
        ))),
    }
}

/// Returns the error text of a Consul agent with a LAN and a WAN pool, neither of them encrypted.
fn failed(node: &str, datacenter: &str, why: &str, local: bool) -> ConsulError {
    let mut text = format!("{} errors occurred:\n", if local { 2 } else { 4 });
    if !local {
        _ = write!(
            text,
            "\t* WAN error: 1/1 nodes reported failure\n\t* {node}.{datacenter}: {why}\n"
        );
    }
    _ = write!(
        text,
        "\t* {datacenter} (LAN) error: 1/1 nodes reported failure\n\t* {node}: {why}\n\n"
    );
    ConsulError::internal(text)
}
