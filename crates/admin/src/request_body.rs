//! Reads a request's body. Unlike axum's extractors, this counts it against the agent's budgets.

use axum::extract::{FromRequest, Request};
use bytes::Bytes;
use http::StatusCode;

use remora_http::{BodyError, collect};
use remora_model::limits;

pub struct RequestBody(pub Bytes);

impl<S: Send + Sync> FromRequest<S> for RequestBody {
    type Rejection = (StatusCode, String);

    async fn from_request(request: Request, _: &S) -> Result<RequestBody, Self::Rejection> {
        let body = collect(request.into_body(), limits::HTTP_BODY, limits::HTTP_BODY_TIMEOUT).await;
        body.map(RequestBody).map_err(|error| {
            let status = match error {
                BodyError::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
                BodyError::Slow(_) => StatusCode::REQUEST_TIMEOUT,
                BodyError::Broken(_) => StatusCode::BAD_REQUEST,
                BodyError::Busy(_) => StatusCode::TOO_MANY_REQUESTS,
            };
            (status, format!("{error}\n"))
        })
    }
}
