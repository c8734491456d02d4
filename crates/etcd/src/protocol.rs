//! Tells the two protocols of etcd's API apart: gRPC, and JSON through the gateway.

use http::request::Parts;
use http::{HeaderMap, Version};

use remora_http::grpc_framing::is_grpc;

/// The protocol of a request to etcd's API.
#[derive(Debug, Clone, Copy)]
pub enum Protocol {
    Grpc,
    /// As JSON, at `/v3/`.
    Gateway,
}

impl Protocol {
    /// Returns none for a request to another API.
    pub fn of(request: &Parts) -> Option<Protocol> {
        if is_rpc(request.version, &request.headers) {
            return Some(Protocol::Grpc);
        }
        let first = request.uri.path().split('/').nth(1);
        matches!(first, Some("v3" | "v3beta")).then_some(Protocol::Gateway)
    }
}

/// Returns whether a request is gRPC: HTTP/2 with a content type of its own.
pub(super) fn is_rpc(version: Version, headers: &HeaderMap) -> bool {
    version == Version::HTTP_2 && is_grpc(headers)
}
