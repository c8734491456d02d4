//! The status of a gRPC call, in the headers or trailers of its response.

use http::HeaderMap;

/// The header or trailer with the number of the code.
pub const GRPC_STATUS: &str = "grpc-status";

/// The names of the codes, by number.
pub const GRPC_CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// Returns the name of the code; none if the headers have no status.
pub fn grpc_status(headers: &HeaderMap) -> Option<&'static str> {
    let code: usize = headers.get(GRPC_STATUS)?.to_str().ok()?.parse().ok()?;
    Some(GRPC_CODES.get(code).copied().unwrap_or("UNKNOWN"))
}
