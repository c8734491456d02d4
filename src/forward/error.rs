//! Error responses, in each protocol's form, for requests that no server has answered.

use axum::body::Body;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};

use crate::cluster::ReadError;

use super::routes;

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// The status `UNAVAILABLE` of gRPC: clients try again.
const UNAVAILABLE: HeaderValue = HeaderValue::from_static("14");
/// The text by which Consul clients recognize an unavailable cluster.
const NO_CLUSTER_LEADER: &str = "No cluster leader";
/// etcd's error for an unavailable cluster.
const NO_LEADER: &str = "etcdserver: no leader";
/// etcd's error for a member that lacks the cluster's state.
const NOT_SYNCED: &str =
    "etcdserver: request timed out, waiting for the applied index took too long";
/// etcd's error for a request whose outcome is unknown.
const LOST: &str = "etcdserver: request timed out, possibly due to connection lost";

/// The protocol of a request, in which its error is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Consul,
    Grpc,
    /// etcd's JSON gateway, and the agent's own endpoints.
    Json,
}

impl Protocol {
    pub fn of<B>(request: &Request<B>) -> Protocol {
        let kind = request.headers().get(CONTENT_TYPE);
        match kind {
            _ if routes::is_consul(request.uri()) => Protocol::Consul,
            Some(kind) if kind.as_bytes().starts_with(b"application/grpc") => Protocol::Grpc,
            _ => Protocol::Json,
        }
    }

    /// Returns the response to a request for which there is no server.
    pub fn no_server(self) -> Response<Body> {
        match self {
            Protocol::Consul => text(NO_CLUSTER_LEADER),
            other => other.etcd(NO_LEADER),
        }
    }

    /// Returns the response of an agent that has no state yet.
    pub fn not_synced(self) -> Response<Body> {
        match self {
            Protocol::Consul => text(format!("{NO_CLUSTER_LEADER}: {}", ReadError::NotSynced)),
            other => other.etcd(NOT_SYNCED),
        }
    }

    /// Returns the response to a request that a server may have handled.
    pub fn lost(self) -> Response<Body> {
        match self {
            Protocol::Consul => text("rpc error making call: EOF"),
            other => other.etcd(LOST),
        }
    }

    fn etcd(self, why: &'static str) -> Response<Body> {
        if self == Protocol::Grpc {
            let mut response = Response::new(Body::empty());
            *response.headers_mut() = status(why);
            let grpc = HeaderValue::from_static("application/grpc");
            response.headers_mut().insert(CONTENT_TYPE, grpc);
            return response;
        }
        let body = format!(r#"{{"error":"{why}","code":14,"message":"{why}"}}"#);
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        let json = HeaderValue::from_static("application/json");
        response.headers_mut().insert(CONTENT_TYPE, json);
        response
    }
}

fn text(why: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(why.into());
    *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    response
}

fn status(why: &'static str) -> HeaderMap {
    let why = HeaderValue::from_static(why);
    HeaderMap::from_iter([(GRPC_STATUS, UNAVAILABLE), (GRPC_MESSAGE, why)])
}

/// Returns the trailers for a gRPC stream that has broken off.
pub fn lost_trailers() -> HeaderMap {
    status(LOST)
}
