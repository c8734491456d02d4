//! States where each call is served on an edge with policies, and forwards calls to a server.

mod resume;
mod stream;

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt as _;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{Extensions, HeaderValue, Request, Response};
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use tokio::time::sleep;
use tonic::Status;

use remora_access::{Call, Caller};
use remora_cluster::{Credential, ReadError};
use remora_etcd_proto::RangeRequest;
use remora_forward::{
    ForwardError, ForwardedBody, FromEdge, Lifetime, NOT_FORWARDED, REPEAT_PAUSE, SentAt,
    ServerStopping, Subject,
};
use remora_http::AuditEntry;
use remora_model::CallError;

use super::auth_interceptor::default_token;
use super::context::EtcdContext;
use super::convert;
use super::error::{Code, EtcdError, Result};
use super::framing::trailers;

/// Returns how long a call that depends on keys stays open, or `None` if every agent serves the
/// call itself. The match has no wildcard, so a new call does not compile until it is listed here.
fn placement(call: Call) -> Option<Lifetime> {
    use Call as C;
    match call {
        C::Range | C::RangeStream | C::Put | C::DeleteRange | C::Txn | C::Compact => {
            Some(Lifetime::Short)
        }
        C::LeaseGrant | C::LeaseRevoke | C::LeaseTimeToLive | C::LeaseLeases => {
            Some(Lifetime::Short)
        }
        C::LeaseKeepAlive => Some(Lifetime::Renewal),
        C::Unlock | C::Proclaim | C::Leader | C::Resign => Some(Lifetime::Short),
        C::Watch | C::Lock | C::Campaign | C::Observe => Some(Lifetime::Long),
        C::MemberAdd | C::MemberRemove | C::MemberUpdate | C::MemberList | C::MemberPromote => None,
        C::Alarm | C::Status | C::Defragment | C::MoveLeader | C::Downgrade => None,
        // The cluster streams these from a server to every kind of edge.
        C::Hash | C::HashKv | C::Snapshot => None,
        C::AuthEnable | C::AuthDisable | C::AuthStatus | C::Authenticate => None,
        C::UserAdd | C::UserGet | C::UserList | C::UserDelete | C::UserChangePassword => None,
        C::UserGrantRole | C::UserRevokeRole => None,
        C::RoleAdd | C::RoleGet | C::RoleList | C::RoleDelete => None,
        C::RoleGrantPermission | C::RoleRevokePermission => None,
    }
}

/// Rejects a call that an edge has forwarded although it should have served it itself.
pub(super) fn check_origin(call: Option<Call>, extensions: &Extensions) -> Result<()> {
    if extensions.get::<FromEdge>().is_some() && call.and_then(placement).is_none() {
        return Err(EtcdError::new(Code::PermissionDenied, NOT_FORWARDED));
    }
    Ok(())
}

/// A call that a server has to answer.
pub(super) struct ForwardedCall {
    frontend: Arc<EtcdContext>,
    call: Call,
    lifetime: Lifetime,
    head: Parts,
    /// The request's line in the audit log, and its caller.
    audit: Option<(AuditEntry, Caller)>,
}

impl ForwardedCall {
    /// Returns `None` if this agent serves the call itself.
    pub async fn of(
        frontend: &Arc<EtcdContext>,
        call: Call,
        head: &Parts,
        credential: &Credential,
    ) -> Result<Option<ForwardedCall>> {
        let Some(lifetime) = placement(call) else { return Ok(None) };
        if !frontend.forwarder.is_needed(&Subject::Keys).await? {
            return Ok(None);
        }
        // The other server would not see the certificate, and would deny what is only unavailable.
        let cluster = &frontend.cluster;
        if matches!(credential, Credential::Name(_))
            && cluster.has_deputy()
            && cluster.snapshot().accounts().enabled()
        {
            return Ok(None);
        }
        let mut head = head.clone();
        let default_token = default_token(frontend, credential, &head.extensions);
        if let Some(token) =
            default_token.as_deref().and_then(|it| HeaderValue::from_bytes(it.as_bytes()).ok())
        {
            head.headers.insert(AUTHORIZATION, token);
        }
        if call == Call::Unlock {
            SentAt::stamp(&frontend.cluster, &mut head.headers).await?;
        }
        // Authentication names the caller in the audit log.
        let mut audit = None;
        if let Some(entry) = head.extensions.get::<AuditEntry>() {
            let credential = default_token.map_or_else(|| credential.clone(), Credential::Token);
            let requester = frontend.cluster.authenticate(&credential).await?;
            audit = Some((entry.clone(), requester.caller));
        }
        Ok(Some(ForwardedCall { frontend: frontend.clone(), call, lifetime, head, audit }))
    }

    /// Forwards a call with its encoded `body`. A stopping server ends the calls that wait for a
    /// lock or an election, which then wait at another one. That is safe, because calls with one
    /// lease share one entry.
    pub async fn send(self, body: ForwardedBody) -> Result<Response<Body>> {
        let is_waiter = matches!(self.call, Call::Lock | Call::Campaign);
        loop {
            let request = || body.attach(Request::from_parts(self.head.clone(), ()));
            let response = self.frontend.forwarder.send(request, self.lifetime).await;
            let response = response.map_err(|error| etcd_error(self.call, error))?;
            // A gRPC error has its status in the headers.
            let has_failed = !response.status().is_success()
                || response.headers().contains_key(Status::GRPC_STATUS);
            if !is_waiter || !has_failed || response.extensions().get::<ServerStopping>().is_none()
            {
                return Ok(response);
            }
            sleep(REPEAT_PAUSE).await;
        }
    }

    /// Forwards a range request with its encoded `body`. Returns `None` if no server answers, and
    /// the client accepts the keys that this agent holds.
    pub async fn send_range(
        self,
        request: &RangeRequest,
        body: &Bytes,
    ) -> Result<Option<Response<Body>>> {
        let forwarder = &self.frontend.forwarder;
        let build = || Request::from_parts(self.head.clone(), Body::from(body.clone()));
        match convert::query(request) {
            Ok(query) if request.serializable && query.revision <= 0 => {
                Ok(forwarder.read_stale(build, self.lifetime, &[query.range]).await)
            }
            _ => {
                let response = forwarder.read(build, self.lifetime).await;
                response.map(Some).map_err(|error| etcd_error(self.call, error))
            }
        }
    }
}

fn etcd_error(call: Call, error: ForwardError) -> EtcdError {
    match error {
        // etcd's Go client gives up a watch that fails with "no leader".
        ForwardError::Call(CallError::NotSent(_)) if call == Call::Watch => {
            ReadError::NoLeader.into()
        }
        ForwardError::Call(CallError::NotSent(_)) => EtcdError::no_leader(),
        ForwardError::Call(CallError::Lost(_)) => connection_lost(),
        ForwardError::Busy => EtcdError::too_many_requests(),
    }
}

/// Returns etcd's error for a request whose outcome is unknown.
fn connection_lost() -> EtcdError {
    EtcdError::unavailable("etcdserver: request timed out, possibly due to connection lost")
}

/// Ends a forwarded gRPC response that breaks off with a status that makes clients retry.
pub(super) fn with_final_status(response: Response<Body>) -> Response<Body> {
    let (head, body) = response.into_parts();
    // An error has its status in the headers, which then have to end the stream.
    if head.headers.contains_key(Status::GRPC_STATUS) {
        return Response::from_parts(head, Body::empty());
    }
    let frames = BodyStream::new(body).map(|frame| {
        let frame = frame.unwrap_or_else(|_| Frame::trailers(trailers(Some(connection_lost()))));
        Ok::<_, !>(frame)
    });
    Response::from_parts(head, Body::new(StreamBody::new(frames)))
}
