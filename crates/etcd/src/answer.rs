//! The response of a unary call, until it is encoded within the agent's memory.

use axum::body::Body;
use http::Response;
use prost::Message;
use serde::Serialize;

use remora_http::{in_turn_with_rows, reserve_response};
use remora_lifecycle::memory::Reservation;

use super::error::Result;
use super::framing;
use super::gateway_response;

/// What a handler returns.
pub(super) struct Answer<A> {
    pub message: A,
    /// The call has changed nothing, so it can be refused if its encoding finds no memory.
    pub is_read: bool,
    /// The memory of a large message, until it is encoded.
    pub _memory: Option<Reservation>,
}

impl<A> From<A> for Answer<A> {
    fn from(message: A) -> Answer<A> {
        Answer { message, is_read: false, _memory: None }
    }
}

impl<A: Message + Serialize> Answer<A> {
    pub(super) async fn into_json(self) -> Result<Response<Body>> {
        let encode = || gateway_response::single(&self.message, self.is_read);
        in_turn_with_rows(self._memory.as_ref(), encode).await
    }

    pub(super) fn into_grpc(self) -> Result<Response<Body>> {
        let _memory =
            if self.is_read { reserve_response(self.message.encoded_len())? } else { None };
        framing::encode(&self.message).map(framing::single)
    }
}
