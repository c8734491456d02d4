//! Routes gRPC calls to their service, and other requests to the HTTP router.
//!
//! The router enforces the deadline of each call. For unknown services and methods it returns the
//! errors that gRPC clients expect.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::routing::future::RouteFuture;
use futures::future::{BoxFuture, Either, FutureExt as _};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Request, Response, Uri, Version};
use tokio::time::{Instant, timeout_at};
use tonic::codec::Codec as _;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;
use tower::{BoxError, Service};

use remora_access::Call;
use remora_etcd_proto::RangeRequest;
use remora_etcd_proto::auth_server::AuthServer;
use remora_etcd_proto::cluster_server::ClusterServer;
use remora_etcd_proto::election_server::ElectionServer;
use remora_etcd_proto::healthpb::health_server::HealthServer;
use remora_etcd_proto::kv_server::KvServer;
use remora_etcd_proto::lease_server::LeaseServer;
use remora_etcd_proto::lock_server::LockServer;
use remora_etcd_proto::maintenance_server::MaintenanceServer;
use remora_etcd_proto::watch_server::WatchServer;
use remora_forward::FromEdge;
use remora_model::limits;
use remora_net::http::collect;

use super::{Services, request_body, require_leader};
use crate::auth_interceptor::{LoopbackUrl, credential_of_rpc};
use crate::error::{EtcdError, Transport};
use crate::forward::{self, ForwardedCall};
use crate::tonic_errors::reworded;
use crate::{EtcdContext, grpc_metrics, grpc_timeout};

/// Defines all services, each with the server that handles its requests.
macro_rules! services {
    ($($name:literal => $server:ident,)*) => {
        /// The names of the services, as in request paths.
        pub(crate) const SERVICES: &[&str] = &[$($name),*];

        /// Returns none if no service has that name.
        fn call(
            services: Arc<Services>,
            service: &str,
            request: Request<Body>,
        ) -> Option<tonic::codegen::BoxFuture<Response<tonic::body::Body>, Infallible>> {
            let most = services.frontend.config.message_limit();
            Some(match service {
                $($name => $server::from_arc(services)
                    .max_decoding_message_size(most)
                    .call(request),)*
                _ => return None,
            })
        }
    };
}

services! {
    "etcdserverpb.KV" => KvServer,
    "etcdserverpb.Watch" => WatchServer,
    "etcdserverpb.Lease" => LeaseServer,
    "etcdserverpb.Cluster" => ClusterServer,
    "etcdserverpb.Auth" => AuthServer,
    "etcdserverpb.Maintenance" => MaintenanceServer,
    "v3lockpb.Lock" => LockServer,
    "v3electionpb.Election" => ElectionServer,
    "grpc.health.v1.Health" => HealthServer,
}

/// The gRPC services, without other requests.
#[derive(Clone)]
pub struct Rpc {
    services: Arc<Services>,
}

impl Rpc {
    pub(crate) fn new(frontend: Arc<EtcdContext>) -> Rpc {
        Rpc { services: Arc::new(Services { frontend }) }
    }

    /// Returns a router that handles gRPC requests, and passes all others to `rest`.
    pub fn before(self, rest: Router) -> GrpcRouter {
        GrpcRouter { rpc: self, rest, via: None }
    }

    /// Neither generic nor async, so that the code of all methods is compiled once, and here.
    fn start(
        &self,
        request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
        self.clone().answer(request).map(Ok).boxed()
    }

    async fn answer(self, request: Request<Body>) -> Response<Body> {
        let uri = request.uri().clone();
        let Some((service, method)) = service_and_method(&uri) else {
            let path = uri.path();
            return status_response(Status::unimplemented(format!(
                "malformed method name: {path:?}"
            )));
        };
        let deadline = match grpc_timeout::of(request.headers(), Instant::now()) {
            Ok(deadline) => deadline,
            // gRPC itself reports this as an internal error.
            Err(error) => return status_response(Status::internal(error.message)),
        };
        let frontend = &self.services.frontend;
        let response = async {
            let is_from_edge = request.extensions().get::<FromEdge>().is_some();
            if is_from_edge || frontend.cluster.may_forward() {
                self.place(service, method, request).boxed().await
            } else {
                Ok(self.serve_locally(service, method, request).await)
            }
        };
        let Some(response) = in_time(deadline, response).await else {
            let deadline_exceeded = EtcdError::deadline_exceeded();
            if let Some(call) = grpc_metrics::call_of(service, method) {
                frontend.counts.handled.ended(call, Some(deadline_exceeded.code));
            }
            return status_response(deadline_exceeded.into());
        };
        response.unwrap_or_else(|error| status_response(error.into()))
    }

    /// Serves a call at either end of a tunnel: forwards it, handles it, or rejects it.
    async fn place(
        &self,
        service: &str,
        method: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, EtcdError> {
        let frontend = &*self.services.frontend;
        let call = grpc_metrics::call_of(service, method);
        let (head, mut body) = request.into_parts();
        forward::check_origin(call, &head.extensions)?;
        let credential = credential_of_rpc(&head.headers, &head.extensions);
        if let Some(call) = call
            && let Some(forwarded) = ForwardedCall::of(frontend, call, &head, &credential).await?
        {
            if require_leader::is_requested(&head.headers) {
                require_leader::check_leader(frontend)?;
            }
            if call != Call::Range {
                return Ok(forward::with_final_status(forwarded.send(body).await?));
            }
            let (range, encoded) = read_range_request(frontend, body).await?;
            if let Some(response) = forwarded.send_range(&range, &encoded).await? {
                return Ok(forward::with_final_status(response));
            }
            body = Body::from(encoded);
        }
        Ok(self.serve_locally(service, method, Request::from_parts(head, body)).await)
    }

    async fn serve_locally(
        &self,
        service: &str,
        method: &str,
        request: Request<Body>,
    ) -> Response<Body> {
        let most = self.services.frontend.config.message_limit();
        let request = request.map(|body| request_body::limited(body, most, method == "Txn"));
        let Some(call) = call(self.services.clone(), service, request) else {
            return status_response(Status::unimplemented(format!("unknown service {service}")));
        };
        let answer = call.await.unwrap_or_else(|never| match never {});
        let headers = answer.headers();
        let code = headers.get(Status::GRPC_STATUS).map(|code| code.as_bytes());
        if code == Some(b"12") && !headers.contains_key(Status::GRPC_MESSAGE) {
            let text = format!("unknown method {method} for service {service}");
            return status_response(Status::unimplemented(text));
        }
        reworded(answer.map(Body::new), most)
    }
}

/// Reads the body of a range call, and decodes it as the service does. An invalid message counts as
/// an empty one, so that a server reports the error.
async fn read_range_request(
    frontend: &EtcdContext,
    body: Body,
) -> Result<(RangeRequest, Bytes), EtcdError> {
    let max = frontend.config.message_limit();
    let encoded = collect(body, 2 * max, limits::HTTP_BODY_TIMEOUT).await;
    let encoded = encoded.map_err(|error| EtcdError::from_body(&error, Transport::Grpc, max))?;
    let decoder = ProstCodec::<RangeRequest, RangeRequest>::default().decoder();
    let mut messages =
        Streaming::new_request(decoder, Body::from(encoded.clone()), None, Some(max));
    Ok((messages.message().await.ok().flatten().unwrap_or_default(), encoded))
}

/// Returns the service and the method.
fn service_and_method(uri: &Uri) -> Option<(&str, &str)> {
    uri.path().strip_prefix('/')?.rsplit_once('/')
}

/// Returns none once the deadline has passed.
async fn in_time<T>(deadline: Option<Instant>, answer: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(at) => timeout_at(at, answer).await.ok(),
        None => Some(answer.await),
    }
}

fn status_response(status: Status) -> Response<Body> {
    status.into_http()
}

/// Returns whether a request is gRPC: HTTP/2 with a content type of its own.
fn is_rpc(version: Version, headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE);
    version == Version::HTTP_2
        && kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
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
    type Error = Infallible;
    type Future =
        Either<BoxFuture<'static, Result<Response<Body>, Infallible>>, RouteFuture<Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        if let Some(via) = self.via.as_ref().filter(|_| is_for_members(request.uri())) {
            request.extensions_mut().insert(via.clone());
        }
        if is_rpc(request.version(), request.headers()) {
            Either::Left(self.rpc.start(request.map(Body::new)))
        } else {
            Either::Right(self.rest.call(request))
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use futures::stream::pending;
    use tower::ServiceExt as _;

    use remora_cluster::Cluster;
    use remora_lifecycle::TaskContext;
    use remora_model::NodeName;
    use remora_net::http::HttpMetrics;
    use remora_telemetry::Metrics;

    use super::*;
    use crate::{Config, EtcdMetrics};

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
        let never = Body::from_stream(pending::<Result<Bytes, Infallible>>());
        assert_eq!(call("/etcdserverpb.KV/Range", Some("3S"), never).await, late);
    }

    #[tokio::test]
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
