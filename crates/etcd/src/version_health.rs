//! `/version` and `/health`.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use http::header::{ALLOW, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Method, Request, Response, StatusCode};

use remora_cluster::Consistency;

use super::error::EtcdError;
use super::{ETCD_VERSION, EtcdContext};

pub async fn version(
    State(frontend): State<Arc<EtcdContext>>,
    request: Request<Body>,
) -> Response<Body> {
    let response = match method_error(request.method()) {
        Some(response) => response,
        None => {
            let body = format!(
                r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"{ETCD_VERSION}","storage":"{ETCD_VERSION}"}}"#
            );
            with(StatusCode::OK, "application/json", body)
        }
    };
    frontend.requests.count("etcd", response.status());
    response
}

/// Reports whether this agent is healthy: it has no alarm and can read through a leader, or with
/// `serializable` it has a state.
pub async fn health(
    State(frontend): State<Arc<EtcdContext>>,
    request: Request<Body>,
) -> Response<Body> {
    let response = match method_error(request.method()) {
        Some(response) => response,
        None => health_of(problem(&frontend, request.uri().query().unwrap_or_default()).await),
    };
    frontend.requests.count("etcd", response.status());
    response
}

/// Returns the first problem that the query doesn't exclude.
async fn problem(frontend: &EtcdContext, query: &str) -> Option<String> {
    let pairs = || query.split('&').filter_map(|pair| pair.split_once('='));
    let state = frontend.cluster.snapshot();
    let mut raised = state.alarms().map(|alarm| alarm.kind.as_str());
    if let Some(kind) = raised.find(|kind| !pairs().any(|pair| pair == ("exclude", *kind))) {
        return Some(format!("ALARM {kind}"));
    }
    let local = pairs().any(|pair| pair == ("serializable", "true"));
    if !local && frontend.cluster.cluster_status().leader.is_none() {
        return Some("RAFT NO LEADER".to_owned());
    }
    let how = if local { Consistency::Local } else { Consistency::Linearizable };
    let error = frontend.cluster.read(how).await.err().map(EtcdError::from)?;
    Some(format!("RANGE ERROR:{error}"))
}

fn health_of(why: Option<String>) -> Response<Body> {
    const TEXT: &str = "text/plain; charset=utf-8";
    match why {
        None => with(StatusCode::OK, TEXT, r#"{"health":"true","reason":""}"#.to_owned()),
        Some(why) => {
            let reason = serde_json::Value::from(why);
            let body = format!("{{\"health\":\"false\",\"reason\":{reason}}}\n");
            nosniff(with(StatusCode::SERVICE_UNAVAILABLE, TEXT, body))
        }
    }
}

/// Returns the response to any method but GET.
fn method_error(method: &Method) -> Option<Response<Body>> {
    match *method {
        Method::GET => None,
        Method::OPTIONS => Some(Response::new(Body::empty())),
        _ => {
            let text = "Method Not Allowed\n".to_owned();
            let plain = "text/plain; charset=utf-8";
            let mut response = with(StatusCode::METHOD_NOT_ALLOWED, plain, text);
            response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
            Some(nosniff(response))
        }
    }
}

/// Responds with 404, as etcd does for its old v2 API.
pub async fn not_found(State(frontend): State<Arc<EtcdContext>>) -> Response<Body> {
    frontend.requests.count("etcd", StatusCode::NOT_FOUND);
    let plain = "text/plain; charset=utf-8";
    nosniff(with(StatusCode::NOT_FOUND, plain, "404 page not found\n".to_owned()))
}

/// Sets a header that Go's errors have, so that browsers don't interpret the text as a page.
fn nosniff(mut response: Response<Body>) -> Response<Body> {
    let nosniff = HeaderValue::from_static("nosniff");
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, nosniff);
    response
}

fn with(status: StatusCode, kind: &'static str, body: String) -> Response<Body> {
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
