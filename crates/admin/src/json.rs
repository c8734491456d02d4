//! Parses JSON requests, and encodes JSON responses.

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use remora_http::{BodyWriter, encode_read};
use remora_model::check_json_size;

use super::error::{ApiError, Result};
use super::request_body::RequestBody;
use super::response::{JSON, build_response};

/// Returns the response to a read, or a refusal if there is no memory for it.
pub(super) fn json(rows: &impl Serialize) -> Response {
    let encode = |out: &mut BodyWriter| _ = serde_json::to_writer(out, rows);
    match encode_read(encode) {
        Ok(body) => build_response(StatusCode::OK, JSON, body),
        Err(why) => ApiError::from(why).into_response(),
    }
}

/// A JSON response. Unlike axum's, it is counted in the request metrics.
pub(super) struct Json<T>(pub(super) T);

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        let body = serde_json::to_vec(&self.0).map_err(|error| ApiError::Failed(error.to_string()));
        body.map(|body| build_response(StatusCode::OK, JSON, body)).into_response()
    }
}

/// Parses a JSON body. An empty body is an empty object.
pub(super) fn parse<T: DeserializeOwned>(body: &RequestBody) -> Result<T> {
    let body = if body.0.is_empty() { &b"{}"[..] } else { &body.0[..] };
    check_json_size(body).map_err(|error| ApiError::Request(error.to_string()))?;
    serde_json::from_slice(body).map_err(|error| ApiError::Request(format!("the body: {error}")))
}
