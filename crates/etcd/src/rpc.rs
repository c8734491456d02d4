//! etcd's services over gRPC.

mod health;
mod request_body;
mod require_leader;
mod router;
mod services;

use std::sync::Arc;
use std::time::Instant;

use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{BoxStream, StreamExt as _};
use tonic::{Code as RpcCode, Request, Response, Status, Streaming};

use remora_access::Call;

use super::EtcdContext;
use super::auth_interceptor::{CallContext, credential_of_rpc};
use super::error::{Code, EtcdError};

pub(super) use router::SERVICES;
pub use router::{GrpcRouter, Rpc};

type Answers<A> = BoxStream<'static, Result<A, Status>>;

/// The response to a call, once there is one.
type Reply<A> = BoxFuture<'static, Result<Response<A>, Status>>;

/// The responses of a handler.
type HandlerStream<A> = BoxStream<'static, Result<A, EtcdError>>;

/// The requests of a client's stream.
type RequestStream<Q> = BoxStream<'static, Result<Q, EtcdError>>;

fn answers<A: Send + 'static>(answers: HandlerStream<A>) -> Answers<A> {
    answers.map(|answer| answer.map_err(Status::from)).boxed()
}

/// The implementation of all services, which tonic distinguishes by their traits.
#[derive(Clone)]
pub(super) struct Services {
    frontend: Arc<EtcdContext>,
}

impl Services {
    /// Handles a call with one request and one response.
    fn unary<Q: Send + Sync + 'static, A: Send + 'static, F>(
        &self,
        call: Call,
        request: Request<Q>,
        handler: impl FnOnce(CallContext, Q) -> F + Send + 'static,
    ) -> Reply<A>
    where
        F: Future<Output = Result<A, EtcdError>> + Send,
    {
        let services = self.clone();
        async move {
            let begun = Instant::now();
            let answer = match services.begin(call, &request).await {
                Ok(ctx) => handler(ctx, request.into_inner()).await,
                Err(error) => Err(error),
            };
            // These wait for another client.
            if !matches!(call, Call::Lock | Call::Campaign) {
                services.frontend.requests.time("grpc", begun);
            }
            let code = answer.as_ref().err().map(|error| error.code);
            services.frontend.counts.handled.ended(call, code);
            services.answered(answer)
        }
        .boxed()
    }

    /// Handles a call with a stream of requests and a stream of responses.
    fn bidi_stream<Q: Send + 'static, A: Send + 'static>(
        &self,
        call: Call,
        request: Request<Streaming<Q>>,
        handler: impl FnOnce(CallContext, RequestStream<Q>) -> HandlerStream<A> + Send + 'static,
    ) -> Reply<Answers<A>> {
        let asked = request.map(|asked| -> RequestStream<Q> {
            asked.map(|asked| asked.map_err(|status| EtcdError::cut(status.message()))).boxed()
        });
        self.server_stream(call, asked, handler)
    }

    /// Handles a call with one request and a stream of responses.
    fn server_stream<Q: Send + 'static, A: Send + 'static>(
        &self,
        call: Call,
        request: Request<Q>,
        handler: impl FnOnce(CallContext, Q) -> HandlerStream<A> + Send + 'static,
    ) -> Reply<Answers<A>> {
        let services = self.clone();
        async move {
            let (metadata, extensions, asked) = request.into_parts();
            let request = Request::from_parts(metadata, extensions, ());
            let ctx = services.begin(call, &request).await;
            let needs_leader = require_leader::is_requested(request.metadata().as_ref());
            services.streamed(call, needs_leader, ctx.map(|ctx| handler(ctx, asked)))
        }
        .boxed()
    }

    /// Returns the stream of responses. With `needs_leader` it ends once there is no leader.
    fn streamed<A: Send + 'static>(
        &self,
        call: Call,
        needs_leader: bool,
        begun: Result<HandlerStream<A>, EtcdError>,
    ) -> Result<Response<Answers<A>>, Status> {
        let handled = &self.frontend.counts.handled;
        if let Err(error) = &begun {
            handled.ended(call, Some(error.code));
        }
        self.answered(begun.map(|responses| {
            let kept =
                require_leader::until_leader_lost(self.frontend.clone(), needs_leader, responses);
            answers(handled.count_stream(call, kept))
        }))
    }

    async fn begin<Q: Sync>(
        &self,
        call: Call,
        request: &Request<Q>,
    ) -> Result<CallContext, EtcdError> {
        if require_leader::is_requested(request.metadata().as_ref()) {
            require_leader::check_leader(&self.frontend)?;
        }
        let credential = credential_of_rpc(request.metadata().as_ref(), request.extensions());
        CallContext::begin(&self.frontend, call, credential, request.extensions()).await
    }

    fn answered<T>(&self, answer: Result<T, EtcdError>) -> Result<Response<T>, Status> {
        let answer = answer.map(Response::new).map_err(Status::from);
        let status = answer.as_ref().map_or_else(|status| status.code(), |_| RpcCode::Ok);
        self.frontend.requests.count("grpc", http_of(status));
        answer
    }
}

impl From<EtcdError> for Status {
    fn from(error: EtcdError) -> Status {
        let code = match error.code {
            Code::Unknown => RpcCode::Unknown,
            Code::InvalidArgument => RpcCode::InvalidArgument,
            Code::DeadlineExceeded => RpcCode::DeadlineExceeded,
            Code::NotFound => RpcCode::NotFound,
            Code::PermissionDenied => RpcCode::PermissionDenied,
            Code::Unauthenticated => RpcCode::Unauthenticated,
            Code::ResourceExhausted => RpcCode::ResourceExhausted,
            Code::FailedPrecondition => RpcCode::FailedPrecondition,
            Code::OutOfRange => RpcCode::OutOfRange,
            Code::Unimplemented => RpcCode::Unimplemented,
            Code::Unavailable => RpcCode::Unavailable,
            Code::DataLoss => RpcCode::DataLoss,
        };
        Status::new(code, error.message)
    }
}

/// Returns the HTTP status for the metrics: that of a gRPC response itself is always 200.
fn http_of(code: RpcCode) -> http::StatusCode {
    use http::StatusCode;
    match code {
        RpcCode::Ok => StatusCode::OK,
        RpcCode::InvalidArgument | RpcCode::FailedPrecondition | RpcCode::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        RpcCode::NotFound => StatusCode::NOT_FOUND,
        RpcCode::PermissionDenied => StatusCode::FORBIDDEN,
        RpcCode::Unauthenticated => StatusCode::UNAUTHORIZED,
        RpcCode::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
