//! The header fields that are looked for in every call. Looking for a string would parse it each time.

use http::HeaderName;

pub(crate) static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
pub(crate) static HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
pub(crate) static TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
pub(crate) static TOKEN: HeaderName = HeaderName::from_static("token");

pub(crate) static GATEWAY_HAS_LEADER: HeaderName =
    HeaderName::from_static("grpc-metadata-hasleader");
pub(crate) static GATEWAY_TOKEN: HeaderName = HeaderName::from_static("grpc-metadata-token");
