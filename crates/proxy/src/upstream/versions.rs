//! The versions of HTTP that an endpoint supports, as learned from its responses. Pure.

use crate::message::head::{Request, Version};

/// The versions of HTTP that an instance is known to support.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Versions {
    #[default]
    Unknown,
    Http1Only,
    /// It has not answered the preface of HTTP/2. The next HTTP/1 request confirms or refutes this.
    Http1Assumed,
    /// HTTP/2, and perhaps HTTP/1.
    Http2,
    Http2Only,
    /// It has closed the connection on HTTP/1 requests, and never answered one.
    Http2Assumed,
}

impl Versions {
    /// Returns what is known after the instance has answered an HTTP/1 request.
    pub(crate) fn after_http1_response(self) -> Versions {
        match self {
            Versions::Http1Assumed => Versions::Http1Only,
            Versions::Http2Assumed => Versions::Unknown,
            other => other,
        }
    }

    /// Returns what is known after the instance has dropped its first HTTP/1 requests.
    pub(crate) fn after_http1_drop(self) -> Versions {
        match self {
            Versions::Http1Only | Versions::Http2Only => self,
            _ => Versions::Http2Assumed,
        }
    }

    /// Returns whether a request tries HTTP/2. It keeps its client's version if that may work.
    pub(crate) fn tries_http2(self, request: &Request) -> bool {
        match self {
            Versions::Http2Only => true,
            Versions::Http2Assumed => !request.upgrades,
            // gRPC needs HTTP/2, and the instance may have been replaced.
            Versions::Http1Only | Versions::Http1Assumed => request.client.is_grpc,
            Versions::Unknown | Versions::Http2 => request.client.version == Version::Http2,
        }
    }
}
