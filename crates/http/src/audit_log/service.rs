//! Wraps the handling of a request, so that it has a line however it ends: with a response, a
//! disconnect, a panic, or the agent's shutdown.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{BoxFuture, Either, FutureExt as _, MapOk, TryFutureExt as _};
use http::{HeaderMap, Request, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use remora_model::limits;
use remora_telemetry::excerpt;
use remora_tls::ClientName;

use super::AuditLog;
use super::edge_report::{REPORT, add_report, take_report};
use super::entry::{AuditEntry, CURRENT, RequestHead};
use crate::routes::{RequestKind, Routes};
use crate::traced::grpc_method;
use crate::{grpc_status, token, url};

const STALLED: &str = "the audit log is stalled: writes are refused until it is written again\n";
const DENIALS: [&str; 2] = ["PERMISSION_DENIED", "UNAUTHENTICATED"];

static ABANDONED_WRITES: Semaphore = Semaphore::const_new(limits::AUDIT_ABANDONED_WRITES);

type Audited<B> = Response<AuditedBody<B>>;
type AuditedFuture<F, B> =
    Either<MapOk<F, fn(Response<B>) -> Audited<B>>, BoxFuture<'static, Result<Audited<B>, !>>>;

/// The other end of a connection, as the audit log sees it.
pub(crate) struct AuditedClient {
    pub log: Option<AuditLog>,
    pub from: Arc<str>,
    /// True for an edge that forwards the requests of its clients.
    pub is_edge: bool,
    pub routes: Routes,
}

impl AuditedClient {
    /// Handles a request. The future of `handler` must do nothing until it is polled.
    pub fn serve<Q, B, F>(
        &self,
        mut request: Request<Q>,
        handler: impl FnOnce(Request<Q>) -> F,
    ) -> AuditedFuture<F, B>
    where
        F: Future<Output = Result<Response<B>, !>> + Send + 'static,
        B: From<&'static str> + Send + 'static,
    {
        let reports = self.is_edge && request.headers().contains_key(REPORT);
        if self.log.is_none() && !reports {
            let wrap: fn(Response<B>) -> Audited<B> =
                |response| response.map(|body| AuditedBody { body, guard: None, reports: false });
            return Either::Left(handler(request).map_ok(wrap));
        }
        let entry = self.begin(&request);
        let is_grpc = grpc_method(&request).is_some();
        let kind = self.routes.kind(request.method(), request.uri().path(), is_grpc);
        request.extensions_mut().insert(entry.clone());
        let guard = LineGuard(entry.clone());
        let handling = CURRENT.sync_scope(entry, || handler(request));
        let exchange = Exchange { log: self.log.clone(), guard, kind, reports };
        Either::Right(exchange.run(handling).map(Ok).boxed())
    }

    fn begin<Q>(&self, request: &Request<Q>) -> AuditEntry {
        let token = any_token(request);
        let head = RequestHead {
            from: self.from.clone(),
            certificate: request.extensions().get::<ClientName>().map(|name| name.0.clone()),
            method: excerpt(request.method().as_str()).into_owned(),
            path: excerpt(request.uri().path()).into_owned(),
            has_token: token.is_some(),
            routes: self.routes,
        };
        let entry = AuditEntry::new(self.log.clone(), head);
        if let (Some(log), Some(token)) = (&self.log, token) {
            (log.identify)(&entry, &token);
        }
        entry
    }
}

/// Returns the token of a request, from any place where one of the APIs takes it.
fn any_token<Q>(request: &Request<Q>) -> Option<String> {
    let mut params = request.uri().query().unwrap_or_default().split('&');
    let param = params.find_map(|param| param.strip_prefix("token=").filter(|t| !t.is_empty()));
    if let Some(token) = param.and_then(|token| url::decode(token, true).ok()) {
        return Some(String::from_utf8_lossy(&token).into_owned());
    }
    let headers = request.headers();
    let metadata = || {
        let mut names = ["token", "grpc-metadata-token", "authorization"].into_iter();
        names.find_map(|name| headers.get(name)?.to_str().ok())
    };
    token(headers).or_else(metadata).map(str::to_owned)
}

/// One audited request.
struct Exchange {
    log: Option<AuditLog>,
    guard: LineGuard,
    kind: RequestKind,
    /// True if an edge has asked for a report.
    reports: bool,
}

impl Exchange {
    async fn run<B, F>(self, handling: F) -> Audited<B>
    where
        F: Future<Output = Result<Response<B>, !>> + Send + 'static,
        B: From<&'static str> + Send + 'static,
    {
        let log = self.log.clone();
        let kind = self.kind;
        if let Some(log) = &log
            && !log.admit(kind).await
        {
            let mut refusal = Response::new(B::from(STALLED));
            *refusal.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            return self.respond(refusal);
        }
        let entry = self.guard.0.clone();
        entry.lock().line.progress.may_write = kind.may_write();
        let handling = CURRENT.scope(entry.clone(), handling).map(move |result| {
            let Ok(response) = result;
            self.respond(response)
        });
        let response = if kind == RequestKind::Write {
            PendingWrite { entry, handling: Some(handling.boxed()) }.await
        } else {
            handling.await
        };
        if let Some(log) = &log {
            log.release(kind).await;
        }
        response
    }

    /// Records the response, and queues the line.
    fn respond<B>(self, mut response: Response<B>) -> Audited<B> {
        let entry = &self.guard.0;
        if response.status() == StatusCode::FORBIDDEN {
            entry.deny();
        }
        record_grpc_status(entry, response.headers());
        let mut record = entry.lock();
        record.line.progress.status = Some(response.status().as_u16());
        if self.reports {
            add_report(&record.line, response.headers_mut());
        }
        // The line of a stream follows its first message, which has the keys.
        if self.kind != RequestKind::Stream || record.line.progress.grpc_status.is_some() {
            record.write();
        }
        drop(record);
        let guard = Some(self.guard);
        let reports = self.reports;
        response.map(|body| AuditedBody { body, guard, reports })
    }
}

fn record_grpc_status(entry: &AuditEntry, headers: &HeaderMap) {
    let Some(code) = grpc_status(headers) else { return };
    entry.lock().line.progress.grpc_status = Some(code);
    if DENIALS.contains(&code) {
        entry.deny();
    }
}

/// Queues the line of a request when it is dropped, if that has not happened yet.
struct LineGuard(AuditEntry);

impl Drop for LineGuard {
    fn drop(&mut self) {
        self.0.lock().write();
    }
}

/// The handling of a write. If the client disconnects after the command was proposed, it continues
/// on a task of its own, so that the line says whether the command was applied or denied.
struct PendingWrite<T: Send + 'static> {
    entry: AuditEntry,
    handling: Option<BoxFuture<'static, T>>,
}

impl<T: Send + 'static> Future for PendingWrite<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        // Taken out, so that a handler that panics is not continued.
        let Some(mut handling) = self.handling.take() else { return Poll::Pending };
        let polled = handling.poll_unpin(context);
        if polled.is_pending() {
            self.handling = Some(handling);
        }
        polled
    }
}

impl<T: Send + 'static> Drop for PendingWrite<T> {
    fn drop(&mut self) {
        let Some(handling) = self.handling.take() else { return };
        let mut record = self.entry.lock();
        record.line.progress.is_abandoned = true;
        let has_proposed = record.line.progress.has_proposed;
        drop(record);
        if has_proposed
            && let Ok(runtime) = Handle::try_current()
            && let Ok(permit) = ABANDONED_WRITES.try_acquire()
        {
            runtime.spawn(async move {
                let _permit = permit;
                let _ = timeout(limits::LEADER_TIMEOUT, handling).await;
            });
        }
    }
}

/// The body of a response. A stream authorizes while it is polled, which leads to more lines.
pub(crate) struct AuditedBody<B> {
    body: B,
    guard: Option<LineGuard>,
    reports: bool,
}

impl<B: Body + Unpin> Body for AuditedBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let AuditedBody { body, guard, reports } = self.get_mut();
        let Some(LineGuard(entry)) = guard else { return Pin::new(body).poll_frame(context) };
        entry.lock().set_time();
        let mut polled = CURRENT.sync_scope(entry.clone(), || Pin::new(body).poll_frame(context));
        if let Poll::Ready(Some(Ok(frame))) = &mut polled {
            if let Some(trailers) = frame.trailers_mut() {
                CURRENT.sync_scope(entry.clone(), || take_report(trailers));
                let record = entry.lock();
                if *reports && record.line.facts.is_denied {
                    add_report(&record.line, trailers);
                }
                drop(record);
                record_grpc_status(entry, trailers);
            }
            entry.lock().write();
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
