//! The JSON gateway: `POST /v3/…`.

use std::pin::pin;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use futures::future::FutureExt as _;
use futures::stream::{self, BoxStream, StreamExt as _};
use http::header::{CONTENT_TYPE, LOCATION};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use serde::Serialize;

use remora_access::Call;
use remora_cluster::Credential;
use remora_telemetry::set_route;

use super::auth_interceptor::{CallContext, credential_of_gateway};
use super::context::EtcdContext;
use super::election;
use super::error::{Code, EtcdError, Result};
use super::forward::{self, ForwardedCall};
use super::gateway_body::GatewayBody;
use super::gateway_response::lines;
use super::gateway_routes::{GatewayRoute, call_at, route_of};
use super::grpc_timeout;
use super::json;
use super::lease;
use super::maintenance;
use super::protocol::Protocol;
use super::require_leader::LeaderRequirement;
use super::unary::{self, Encoded, Reply};
use super::watch;

type Answers<A> = BoxStream<'static, Result<A>>;

pub async fn answer(
    State(frontend): State<Arc<EtcdContext>>,
    request: Request<Body>,
) -> Response<Body> {
    let response = match serve(&frontend, request).await {
        Ok(response) => response,
        Err(error) => error.into_response(),
    };
    frontend.requests.count("etcd", response.status());
    response
}

async fn serve(frontend: &Arc<EtcdContext>, request: Request<Body>) -> Result<Response<Body>> {
    if request.method() == Method::OPTIONS {
        return Ok(Response::new(Body::empty()));
    }
    let call = match route_of(request.uri().path()) {
        GatewayRoute::Below(path) => {
            call_at(&path).inspect(|_| set_route("POST", || format!("/v3/{path}")))
        }
        GatewayRoute::Redirect(path) => return Ok(redirect(&path, &request)),
        GatewayRoute::Unknown => None,
    };
    let Some(call) = call else {
        return Err(EtcdError::new(Code::NotFound, "Not Found"));
    };
    if request.method() != Method::POST {
        return Err(EtcdError::new(Code::Unimplemented, "Method Not Allowed"));
    }
    let deadline = grpc_timeout::of(request.headers())?;
    let leader = LeaderRequirement::of(&frontend.cluster, request.headers(), Protocol::Gateway);
    let (head, body) = request.into_parts();
    forward::check_origin(Some(call), &head.extensions)?;
    let credential = credential_of_gateway(&head.headers);
    let mut body = GatewayBody::read(call, body, frontend.config.message_limit()).await?;
    let reject =
        |error: EtcdError| if is_stream(call) { Ok(error.into_stream()) } else { Err(error) };
    // Pinned, or each function that it is passed to would hold another copy of it.
    let answer = pin!(async {
        if let Err(error) = leader.check() {
            return reject(error);
        }
        if frontend.cluster.may_forward()
            && let Some(response) =
                try_forward(frontend, call, &head, &credential, &mut body).boxed().await?
        {
            return Ok(response);
        }
        match CallContext::begin(frontend, call, credential, &head.extensions).await {
            Ok(ctx) => dispatch(ctx, call, leader, &mut body)?.await,
            Err(error) => reject(error),
        }
    });
    let answer = grpc_timeout::within(deadline, answer).await;
    // A stream is counted when it begins: a later error is only a line of its body.
    frontend.counts.handled.ended(call, answer.as_ref().err().map(|error| error.code));
    answer
}

/// Returns a server's response, or `None` if this agent serves the call itself.
async fn try_forward(
    frontend: &Arc<EtcdContext>,
    call: Call,
    head: &Parts,
    credential: &Credential,
    body: &mut GatewayBody,
) -> Result<Option<Response<Body>>> {
    let Some(forwarded) = ForwardedCall::of(frontend, call, head, credential).await? else {
        return Ok(None);
    };
    if call == Call::Range
        && let Ok(request) = json::read(&body.whole, frontend.config.message_limit())
    {
        return forwarded.send_range(&request, &body.whole).await;
    }
    let max = frontend.config.message_limit();
    let leader = LeaderRequirement::of(&frontend.cluster, &head.headers, Protocol::Gateway);
    let response = match call {
        Call::Watch => streamed(leader, or_error(forwarded.watch(body.requests(max)).await)).await,
        Call::LeaseKeepAlive => {
            streamed(leader, or_error(forwarded.keep_alive(body.requests(max)).await)).await
        }
        Call::Observe => {
            let request = json::read(&body.whole, max)?;
            streamed(leader, or_error(forwarded.observe(request).await)).await
        }
        _ => forwarded.send(body.whole.clone().into()).await,
    };
    response.map(Some)
}

/// Returns the stream, or one that has only the error.
fn or_error<A: Send + 'static>(answers: Result<Answers<A>>) -> Answers<A> {
    answers.unwrap_or_else(|error| stream::iter([Err(error)]).boxed())
}

/// Starts a call.
fn dispatch(
    ctx: CallContext,
    call: Call,
    leader: LeaderRequirement,
    input: &mut GatewayBody,
) -> Result<Reply> {
    let most = ctx.frontend.config.message_limit();
    let body = &input.whole;
    match call {
        Call::LeaseKeepAlive => Ok(streamed(leader, lease::answers(ctx, input.requests(most)))),
        Call::Watch => Ok(streamed(leader, watch::responses(ctx, input.requests(most)))),
        Call::Observe => Ok(streamed(leader, election::observe(ctx, json::read(body, most)?))),
        Call::Snapshot => Ok(streamed(leader, maintenance::snapshot(ctx, json::read(body, most)?))),
        Call::Downgrade => unary::start(ctx, call, Encoded::Json(body))
            .map_err(|error| maintenance::unknown_action(body).unwrap_or(error)),
        _ => unary::start(ctx, call, Encoded::Json(body)),
    }
}

/// Replies with a stream of responses.
fn streamed<A: Serialize + Send + 'static>(
    leader: LeaderRequirement,
    answers: Answers<A>,
) -> Reply {
    lines(leader.enforce(answers)).boxed()
}

/// Returns whether the call has a stream of responses. An error is then its last line.
fn is_stream(call: Call) -> bool {
    matches!(call, Call::Watch | Call::LeaseKeepAlive | Call::Observe | Call::Snapshot)
}

/// Redirects to another path with the same query. GET and HEAD also get an HTML body with the link.
fn redirect(path: &str, request: &Request<Body>) -> Response<Body> {
    let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    let to = format!("{path}{query}");
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    let escaped = to.replace('&', "&amp;").replace('"', "&#34;").replace('\'', "&#39;");
    let page = format!("<a href=\"{escaped}\">Moved Permanently</a>.\n\n");
    let mut response = Response::new(if reads { Body::from(page) } else { Body::empty() });
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    let headers = response.headers_mut();
    if let Ok(location) = HeaderValue::from_bytes(to.as_bytes()) {
        headers.insert(LOCATION, location);
    }
    if reads {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    }
    response
}
