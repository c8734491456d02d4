//! Routes calls to their gRPC service or to the gateway, and other requests to the HTTP router.
//!
//! The router enforces the deadline of each call. For unknown services and methods it returns the
//! errors that gRPC clients expect.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::State;
use axum::routing::future::RouteFuture;
use futures::future::{BoxFuture, Either, FutureExt as _};
use http::header::CONTENT_LENGTH;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri};
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tower::{BoxError, Service};

use remora_access::Call;
use remora_etcd_proto::RangeRequest;
use remora_forward::FromEdge;
use remora_http::collect;
use remora_model::limits;

use super::{health, serve};
use crate::auth_interceptor::{LoopbackUrl, credential_of_rpc};
use crate::context::EtcdContext;
use crate::error::{Code, EtcdError, Result};
use crate::forward::{self, ForwardedCall};
use crate::framing::{RequestMessages, decode, encoded, streamed};
use crate::gateway;
use crate::grpc_metrics;
use crate::grpc_timeout;
use crate::metadata::ENCODING;
use crate::protocol::{Protocol, is_rpc};
use crate::require_leader::LeaderRequirement;

/// The names of the services, as in request paths.
pub(crate) const SERVICES: &[&str] = &[
    "etcdserverpb.KV",
    "etcdserverpb.Watch",
    "etcdserverpb.Lease",
    "etcdserverpb.Cluster",
    "etcdserverpb.Auth",
    "etcdserverpb.Maintenance",
    "v3lockpb.Lock",
    "v3electionpb.Election",
    health::SERVICE,
];

/// The gRPC services, without other requests.
#[derive(Clone)]
pub struct Rpc {
    frontend: Arc<EtcdContext>,
}

impl Rpc {
    pub(crate) fn new(frontend: Arc<EtcdContext>) -> Rpc {
        Rpc { frontend }
    }

    /// Returns a router that handles etcd's calls, and passes all other requests to `rest`.
    pub fn before(self, rest: Router) -> GrpcRouter {
        GrpcRouter { rpc: self, rest, via: None }
    }

    /// Neither generic nor async, so that the code of all methods is compiled once, and here.
    fn start(
        &self,
        protocol: Protocol,
        request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, !>> {
        match protocol {
            Protocol::Grpc => {
                // Boxing copies the future. To keep it small, the functions below borrow the head.
                let (rpc, (head, body)) = (self.clone(), request.into_parts());
                Box::pin(async move { Ok(rpc.answer(&head, body).await) })
            }
            Protocol::Gateway => {
                let answer = gateway::answer(State(self.frontend.clone()), request);
                answer.map(with_content_length).map(Ok).boxed()
            }
        }
    }

    async fn answer(&self, head: &Parts, body: Body) -> Response<Body> {
        let Some((service, method)) = service_and_method(&head.uri) else {
            let why = format!("malformed method name: {:?}", head.uri.path());
            return Status::unimplemented(why).into_http();
        };
        let deadline = match grpc_timeout::of(&head.headers) {
            Ok(deadline) => deadline,
            // gRPC itself reports this as an internal error.
            Err(error) => return Status::internal(error.message).into_http(),
        };
        let (frontend, call) = (&self.frontend, grpc_metrics::call_of(service, method));
        let response = pin!(async {
            let mut body = body;
            if head.extensions.get::<FromEdge>().is_some() || frontend.cluster.may_forward() {
                body = match self.place(call, head, body).boxed().await? {
                    Placed::Forwarded(response) => return Ok(response),
                    Placed::Here(body) => body,
                };
            }
            if let Some(refusal) = refuse_compression(&head.headers) {
                return Ok(refusal);
            }
            match (call, service, method) {
                (Some(call), ..) => serve(frontend, call, head, body).await,
                (_, health::SERVICE, "Check") => health::check(frontend, body).boxed().await,
                (_, health::SERVICE, "Watch") => health::watch(frontend, body).boxed().await,
                _ => Err(unknown(service, method)),
            }
        });
        let Some(response) = in_time(deadline, response).await else {
            let deadline_exceeded = EtcdError::deadline_exceeded();
            if let Some(call) = call {
                frontend.counts.handled.ended(call, Some(deadline_exceeded.code));
            }
            return Status::from(deadline_exceeded).into_http();
        };
        response.unwrap_or_else(|error| Status::from(error).into_http())
    }

    /// Decides about a call at either end of a tunnel: forwards it, keeps it, or rejects it.
    async fn place(&self, call: Option<Call>, head: &Parts, mut body: Body) -> Result<Placed> {
        let frontend = &self.frontend;
        forward::check_origin(call, &head.extensions)?;
        let credential = credential_of_rpc(&head.headers, &head.extensions);
        if let Some(call) = call
            && let Some(forwarded) = ForwardedCall::of(frontend, call, head, &credential).await?
        {
            let leader = LeaderRequirement::of(&frontend.cluster, &head.headers, Protocol::Grpc);
            leader.check()?;
            if call != Call::Range {
                return send(frontend, call, forwarded, leader, body).await.map(Placed::Forwarded);
            }
            let (range, encoded) = read_range_request(frontend, body).await?;
            if let Some(response) = forwarded.send_range(&range, &encoded).await? {
                return Ok(Placed::Forwarded(forward::with_final_status(response)));
            }
            body = Body::from(encoded);
        }
        Ok(Placed::Here(body))
    }
}

/// Forwards any call except a range.
async fn send(
    frontend: &EtcdContext,
    call: Call,
    forwarded: ForwardedCall,
    leader: LeaderRequirement,
    body: Body,
) -> Result<Response<Body>> {
    let max = frontend.config.message_limit();
    let messages = |body| RequestMessages::new(body, max);
    let responses = match call {
        Call::Watch => encoded(forwarded.watch(messages(body).decoded()).await?),
        Call::LeaseKeepAlive => encoded(forwarded.keep_alive(messages(body).decoded()).await?),
        Call::Observe => {
            let request = decode(&messages(body).single().await?[..])?;
            encoded(forwarded.observe(request).await?)
        }
        _ => {
            let body = frontend.forwarder.read_body(body, frontend.config.max_body()).await;
            let body = body.map_err(|error| EtcdError::from_body(&error, Protocol::Grpc, max))?;
            return forwarded.send(body).await.map(forward::with_final_status);
        }
    };
    Ok(streamed(leader.enforce(responses)))
}

enum Placed {
    Forwarded(Response<Body>),
    Here(Body),
}

/// Splits a path of the form `/SERVICE/METHOD`.
fn service_and_method(uri: &Uri) -> Option<(&str, &str)> {
    uri.path().strip_prefix('/')?.rsplit_once('/')
}

fn unknown(service: &str, method: &str) -> EtcdError {
    let why = match SERVICES.contains(&service) {
        true => format!("unknown method {method} for service {service}"),
        false => format!("unknown service {service}"),
    };
    EtcdError::new(Code::Unimplemented, why)
}

/// Returns the response to a request with compressed messages, which aren't supported.
fn refuse_compression(headers: &HeaderMap) -> Option<Response<Body>> {
    let encoding = headers.get(&ENCODING).filter(|encoding| *encoding != "identity")?;
    let encoding = String::from_utf8_lossy(encoding.as_bytes());
    let why = format!("Content is compressed with `{encoding}` which isn't supported");
    let mut response: Response<Body> = Status::unimplemented(why).into_http();
    response.headers_mut().insert("grpc-accept-encoding", HeaderValue::from_static("identity"));
    Some(response)
}

/// Reads the body of a range call, and decodes it as the service does. An invalid message counts as
/// an empty one, so that a server reports the error.
async fn read_range_request(frontend: &EtcdContext, body: Body) -> Result<(RangeRequest, Bytes)> {
    let max = frontend.config.message_limit();
    let encoded = collect(body, 2 * max, limits::HTTP_BODY_TIMEOUT).await;
    let encoded = encoded.map_err(|error| EtcdError::from_body(&error, Protocol::Grpc, max))?;
    let message = RequestMessages::new(Body::from(encoded.clone()), max).single().await;
    Ok((message.and_then(decode).unwrap_or_default(), encoded))
}

/// Returns none once the deadline has passed.
async fn in_time<T>(deadline: Option<Instant>, answer: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(at) => timeout_at(at, answer).await.ok(),
        None => Some(answer.await),
    }
}

/// The service for all requests of a listener.
#[derive(Clone)]
pub struct GrpcRouter {
    rpc: Rpc,
    rest: Router,
    via: Option<LoopbackUrl>,
}

impl GrpcRouter {
    /// Returns the same router for the loopback listener with that URL.
    pub fn on_loopback(self, url: &str) -> GrpcRouter {
        GrpcRouter { via: Some(LoopbackUrl(url.into())), ..self }
    }
}

/// Returns whether a request is for the member list, over gRPC or through the gateway.
fn is_for_members(uri: &Uri) -> bool {
    uri.path().ends_with("/MemberList") || uri.path().ends_with("/member/list")
}

impl<B> Service<Request<B>> for GrpcRouter
where
    B: HttpBody<Data = Bytes, Error: Into<BoxError> + Send> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = Either<BoxFuture<'static, Result<Response<Body>, !>>, RouteFuture<!>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        if let Some(via) = self.via.as_ref().filter(|_| is_for_members(request.uri())) {
            request.extensions_mut().insert(via.clone());
        }
        if is_rpc(request.version(), request.headers()) {
            Either::Left(self.rpc.start(Protocol::Grpc, request.map(Body::new)))
        } else if request.method() == Method::POST && request.uri().path().starts_with("/v3/") {
            // The gateway parses the path itself, and axum's routing allocates a dozen times.
            Either::Left(self.rpc.start(Protocol::Gateway, request.map(Body::new)))
        } else {
            Either::Right(self.rest.call(request))
        }
    }
}

/// Adds the header as axum's router does. The layers around the body hide its size from hyper.
fn with_content_length(mut response: Response<Body>) -> Response<Body> {
    if let Some(len) = response.body().size_hint().exact() {
        response.headers_mut().entry(CONTENT_LENGTH).or_insert_with(|| len.into());
    }
    response
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use futures::stream::pending;
    use http::Version;
    use http::header::CONTENT_TYPE;
    use tower::ServiceExt as _;

    use remora_cluster::Cluster;
    use remora_http::HttpMetrics;
    use remora_lifecycle::TaskContext;
    use remora_model::NodeName;
    use remora_telemetry::Metrics;

    use super::*;
    use crate::config::Config;
    use crate::metrics::EtcdMetrics;

    fn switch() -> GrpcRouter {
        let cluster = Cluster::solo(NodeName::new("n1").unwrap());
        let requests = HttpMetrics::new(&Metrics::default());
        let forwarder = remora_forward::Forwarder::new(&cluster, &TaskContext::default());
        let frontend = EtcdContext::new(
            Config::default(),
            cluster,
            forwarder,
            requests,
            EtcdMetrics::default(),
            TaskContext::default(),
        );
        Rpc::new(frontend).before(Router::new().route("/b/c", get(async || "the rest")))
    }

    async fn call(path: &str, timeout: Option<&str>, message: Body) -> (String, String) {
        let mut request = Request::post(path).version(Version::HTTP_2);
        request = request.header(CONTENT_TYPE, "application/grpc+proto");
        if let Some(timeout) = timeout {
            request = request.header("grpc-timeout", timeout);
        }
        let answer = switch().oneshot(request.body(message).unwrap()).await.unwrap();
        assert_eq!(answer.status(), 200);
        let header = |name| {
            let value = answer.headers().get(name).map(|value| value.to_str().unwrap());
            value.unwrap_or_default().replace("%20", " ").replace("%22", "\"")
        };
        (header("grpc-status"), header("grpc-message"))
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_methods_are_named_and_deadlines_are_enforced() {
        let status_of = |code: &str, text: &str| (code.to_owned(), text.to_owned());
        // The status of a successful call comes after the message.
        let empty = || Body::from("\0\0\0\0\0");
        assert_eq!(
            call("/etcdserverpb.Maintenance/Status", None, empty()).await,
            status_of("", "")
        );
        let unknown = status_of("12", "unknown method Nope for service etcdserverpb.KV");
        assert_eq!(call("/etcdserverpb.KV/Nope", None, empty()).await, unknown);
        let service = status_of("12", "unknown service b.Service");
        assert_eq!(call("/b.Service/Nope", None, empty()).await, service);
        let malformed = status_of("12", "malformed method name: \"/nope\"");
        assert_eq!(call("/nope", None, empty()).await, malformed);
        let bad_timeout = status_of("13", "invalid grpc-timeout: soon");
        assert_eq!(call("/etcdserverpb.KV/Range", Some("soon"), empty()).await, bad_timeout);
        let late = status_of("4", "context deadline exceeded");
        let never = Body::from_stream(pending::<Result<Bytes, !>>());
        assert_eq!(call("/etcdserverpb.KV/Range", Some("3S"), never).await, late);
    }

    #[test]
    fn every_method_of_the_definitions_has_a_call() {
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../etcd-proto/proto");
        let mut calls = Vec::new();
        for file in std::fs::read_dir(dir).unwrap() {
            let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
            let (mut package, mut service) = ("", String::new());
            for line in text.lines() {
                match line.trim().split([' ', ';', '(']).collect::<Vec<_>>()[..] {
                    ["package", name, ..] => package = name,
                    ["service", name, ..] => service = format!("{package}.{name}"),
                    ["rpc", method, ..] if service != health::SERVICE => {
                        assert!(SERVICES.contains(&service.as_str()), "{service}");
                        calls.push(grpc_metrics::call_of(&service, method).expect(method));
                    }
                    _ => {}
                }
            }
        }
        assert_eq!(calls.len(), Call::ALL.len());
    }

    #[tokio::test(start_paused = true)]
    async fn other_requests_go_to_the_rest() {
        for (path, version, status) in [
            ("/b/c", Version::HTTP_11, 200),
            ("/b/c", Version::HTTP_2, 200),
            ("/etcdserverpb.KV/Range", Version::HTTP_2, 404),
        ] {
            let request = Request::get(path).version(version).body(Body::empty()).unwrap();
            assert_eq!(switch().oneshot(request).await.unwrap().status(), status, "{path}");
        }
    }
}
