//! Forwards a stream to a server, and resumes it at another one when that server goes away.
//!
//! Towards the server every stream is gRPC, also one that has arrived through the gateway.

use std::time::Duration;

use axum::body::Body;
use bytes::Buf as _;
use futures::future::pending;
use futures::stream::{self, BoxStream, StreamExt as _};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request, Uri};
use http_body_util::BodyExt as _;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tonic::Status;

use remora_access::RequiredPermission;
use remora_etcd_proto::watch_request::RequestUnion;
use remora_etcd_proto::{
    LeaderRequest, LeaderResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchRequest,
    WatchResponse,
};
use remora_forward::ForwardError;
use remora_http::Streamed;
use remora_http::grpc_framing::PREFIX;
use remora_lifecycle::Backoff;
use remora_model::{CallError, KeyRange, LeaseId, limits};

use super::resume::{KeepAlives, Observer, Resumable, Verdict, Watches};
use super::{ForwardedCall, REPEAT_PAUSE, connection_lost, etcd_error};
use crate::error::{Code, EtcdError, Result};
use crate::framing::{decode, encode};
use crate::lock_queue::queue_prefix;
use crate::metadata;
use crate::watch;

/// Longest pause before a stream is resumed. Streams that are interrupted for lack of memory would
/// otherwise displace each other for good.
const MAX_RESUME_PAUSE: Duration = Duration::from_secs(10);

type Messages<M> = BoxStream<'static, Result<M>>;

impl ForwardedCall {
    pub async fn watch(self, requests: Messages<WatchRequest>) -> Result<Messages<WatchResponse>> {
        let audit_read = self.read_auditor();
        let requests = requests.inspect(move |request| {
            if let Ok(WatchRequest { request_union: Some(RequestUnion::CreateRequest(it)) }) =
                request
            {
                audit_read(&watch::range_of(it));
            }
        });
        self.stream(Watches::default(), Some(requests.boxed())).await
    }

    pub async fn keep_alive(
        self,
        requests: Messages<LeaseKeepAliveRequest>,
    ) -> Result<Messages<LeaseKeepAliveResponse>> {
        let audit = self.audit.clone();
        let requests = requests.inspect(move |request| {
            if let (Some((entry, _)), Ok(request)) = (&audit, request) {
                entry.add_lease(LeaseId(request.id));
            }
        });
        self.stream(KeepAlives::default(), Some(requests.boxed())).await
    }

    pub async fn observe(self, request: LeaderRequest) -> Result<Messages<LeaderResponse>> {
        self.read_auditor()(&KeyRange::prefix(&queue_prefix(&request.name)));
        self.stream(Observer::new(request), None).await
    }

    /// Returns a function that adds a read to the audit log. A server reports only what precedes
    /// its response headers, so the verdict comes from this agent's copy of the permissions.
    fn read_auditor(&self) -> impl Fn(&KeyRange) + use<> {
        let (audit, cluster) = (self.audit.clone(), self.frontend.cluster.clone());
        move |range| {
            if let Some((entry, caller)) = &audit {
                let verdict = cluster.snapshot().authorize(caller, RequiredPermission::Read(range));
                watch::audit_watch(entry, range, verdict.is_ok());
            }
        }
    }

    async fn stream<S: Resumable>(
        mut self,
        state: S,
        requests: Option<Messages<S::Request>>,
    ) -> Result<Messages<S::Response>> {
        let audit = self.audit.take();
        let head = &mut self.head;
        if head.uri.path() != S::PATH {
            gateway_to_grpc(head, S::PATH);
        }
        head.extensions.insert(Streamed);
        // This agent enforces that itself. A server that is cut off would end the stream before this
        // agent has moved it to another one.
        head.headers.remove(&metadata::HAS_LEADER);
        let backoff = Backoff::new(REPEAT_PAUSE, MAX_RESUME_PAUSE);
        let mut forwarded =
            ForwardedStream { call: self, state, requests, upstream: None, backoff };
        if let Err(error) = forwarded.open().await {
            forwarded.resume(error).await?;
        }
        let responses = stream::try_unfold(forwarded, async |mut forwarded| {
            Ok::<_, EtcdError>(forwarded.next().await?.map(|response| (response, forwarded)))
        });
        let responses = responses.inspect(move |response| {
            if let (Some((entry, _)), Err(error)) = (&audit, response)
                && is_denial(error)
            {
                entry.deny();
            }
        });
        Ok(responses.boxed())
    }
}

fn is_denial(error: &EtcdError) -> bool {
    matches!(error.code, Code::PermissionDenied | Code::Unauthenticated)
        || *error == EtcdError::no_user()
}

fn gateway_to_grpc(head: &mut Parts, path: &'static str) {
    head.uri = Uri::from_static(path);
    head.headers.remove(CONTENT_LENGTH);
    head.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    head.headers.remove("token");
    if let Some(token) = head.headers.remove("grpc-metadata-token") {
        head.headers.insert("token", token);
    }
}

struct ForwardedStream<S: Resumable> {
    call: ForwardedCall,
    state: S,
    /// `None` once the client has sent all of them.
    requests: Option<Messages<S::Request>>,
    upstream: Option<Upstream<S::Request>>,
    backoff: Backoff,
}

/// The stream to one server.
struct Upstream<Q> {
    requests: Option<mpsc::Sender<Q>>,
    responses: Body,
    opened: Instant,
}

/// Why the stream to a server has ended, or could not be opened.
struct Failure {
    error: EtcdError,
    /// The server is gone, or this agent has given up unread events.
    is_transient: bool,
}

impl<S: Resumable> ForwardedStream<S> {
    async fn open(&mut self) -> Result<(), Failure> {
        let ForwardedCall { frontend, call, lifetime, head, .. } = &self.call;
        let has_requests = self.requests.is_some();
        let mut sender = None;
        let request = || {
            let (to_server, mut receiver) = mpsc::channel(1);
            sender = has_requests.then_some(to_server);
            let later = stream::poll_fn(move |cx| receiver.poll_recv(cx));
            let requests = stream::iter(self.state.replay()).chain(later);
            // A request that this agent has read is short enough to be encoded.
            let frames = requests.map(|it| Ok::<_, !>(encode(&it).unwrap_or_default()));
            Request::from_parts(head.clone(), Body::from_stream(frames))
        };
        let response = frontend.forwarder.send(request, *lifetime).await;
        let is_transient = matches!(response, Err(ForwardError::Call(CallError::Lost(_))));
        let response = response.map_err(|error| etcd_error(*call, error));
        let (head, body) = response.map_err(|error| Failure { error, is_transient })?.into_parts();
        check_status(&head.headers)?;
        if !head.status.is_success() {
            // Not a lost connection: the same server would refuse each attempt to resume.
            let message = format!("the server has refused the stream with HTTP {}", head.status);
            return Err(Failure { error: EtcdError::unavailable(message), is_transient: false });
        }
        self.upstream =
            Some(Upstream { requests: sender, responses: body, opened: Instant::now() });
        Ok(())
    }

    /// Opens the stream again if `cause` is transient. Otherwise, and if that fails, returns its
    /// error: the client then resumes the stream itself, with a new token.
    async fn resume(&mut self, cause: Failure) -> Result<()> {
        if self.upstream.take().is_some_and(|it| it.opened.elapsed() > MAX_RESUME_PAUSE) {
            self.backoff.reset();
        }
        let mut is_transient = cause.is_transient;
        let mut pause = self.backoff.next_delay().max(REPEAT_PAUSE);
        while is_transient
            && self.state.can_resume()
            && !self.call.frontend.context.shutdown.has_begun()
        {
            sleep(std::mem::replace(&mut pause, REPEAT_PAUSE)).await;
            match self.open().await {
                Ok(()) => return Ok(()),
                Err(next) => is_transient = next.is_transient,
            }
        }
        Err(cause.error)
    }

    /// Passes requests on until there is a response for the client.
    async fn next(&mut self) -> Result<Option<S::Response>> {
        while let Some(upstream) = &mut self.upstream {
            let has_room = self.state.unanswered() < limits::FORWARDED_UNANSWERED;
            let (state, requests) = (&mut self.state, &mut self.requests);
            let pass_on = async {
                let (Some(from), Some(to)) = (requests.as_mut(), &upstream.requests) else {
                    return pending().await;
                };
                // If the server no longer reads, its response says why.
                let Ok(permit) = to.reserve().await else { return pending().await };
                let request = from.next().await.transpose()?;
                Ok::<_, EtcdError>(request.map(|it| permit.send(state.on_request(it))).is_some())
            };
            tokio::select! {
                has_more = pass_on, if has_room => if !has_more? {
                    (self.requests, upstream.requests) = (None, None);
                },
                response = next_message(&mut upstream.responses) => match response {
                    Ok(None) => break,
                    Ok(Some(response)) => match self.state.on_response(response) {
                        Verdict::Deliver(response) => {
                            self.backoff.reset();
                            return Ok(Some(response));
                        }
                        Verdict::Skip => {}
                        Verdict::Abort => return Err(connection_lost()),
                    },
                    Err(error) => self.resume(error).await?,
                },
            }
        }
        Ok(None)
    }
}

/// Returns the next message of a response from a tunnel, which delivers each as one frame.
async fn next_message<M: Message + Default>(body: &mut Body) -> Result<Option<M>, Failure> {
    let Some(Ok(frame)) = body.frame().await else {
        return Err(Failure { error: connection_lost(), is_transient: true });
    };
    if let Some(trailers) = frame.trailers_ref() {
        return check_status(trailers).map(|()| None);
    }
    let mut message = frame.into_data().unwrap_or_default();
    // Without this check, a truncated frame would be decoded as a valid, empty message.
    if message.len() < PREFIX {
        let error = EtcdError::new(Code::Internal, "Unexpected EOF decoding stream.");
        return Err(Failure { error, is_transient: false });
    }
    message.advance(PREFIX);
    decode(message).map(Some).map_err(|error| Failure { error, is_transient: false })
}

fn check_status(headers: &HeaderMap) -> Result<(), Failure> {
    match Status::from_header_map(headers) {
        Some(status) if status.code() != Code::Ok => {
            let error = EtcdError::from(status);
            // Released servers report their stop only by etcd's text.
            Err(Failure { is_transient: error == EtcdError::stopped(), error })
        }
        _ => Ok(()),
    }
}
