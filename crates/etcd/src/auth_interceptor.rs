//! Authenticates and authorizes every call of etcd's API.

use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{Extensions, HeaderMap, HeaderName};

use remora_access::{Authorizer, Call, CallPermission, RequiredPermission, Resource};
use remora_cluster::{AuthenticatedCaller, Consistency, Credential};
use remora_forward::{FromEdge, SentAt};
use remora_http::AuditEntry;
use remora_lifecycle::memory::Reservation;
use remora_state::State;
use remora_tls::ClientName;

use super::context::EtcdContext;
use super::error::{EtcdError, Result};
use super::metadata::{GATEWAY_TOKEN, TOKEN};

/// Returns the credential of a gRPC call: metadata `token`, else `authorization`, else the name in
/// the client's certificate.
pub(super) fn credential_of_rpc(headers: &HeaderMap, extensions: &Extensions) -> Credential {
    let token = token(headers, &TOKEN).or_else(|| token(headers, &AUTHORIZATION));
    let name = || extensions.get::<ClientName>().map(|name| Credential::Name(name.0.clone()));
    token.or_else(name).unwrap_or(Credential::Nothing)
}

/// Returns the credential of a gateway request. The gateway ignores client certificates.
pub(super) fn credential_of_gateway(headers: &HeaderMap) -> Credential {
    let token = token(headers, &GATEWAY_TOKEN).or_else(|| token(headers, &AUTHORIZATION));
    token.unwrap_or(Credential::Nothing)
}

/// Returns the token in a header, with or without `Bearer` in front of it. A value that isn't text
/// never equals an issued token.
fn token(headers: &HeaderMap, name: &HeaderName) -> Option<Credential> {
    let value = headers.get(name)?;
    let token = String::from_utf8_lossy(value.as_bytes());
    Some(Credential::Token(token.strip_prefix("Bearer ").unwrap_or(&token).into()))
}

/// Returns the agent's default token if it applies to a call: one without a credential, while ACLs
/// are enabled.
pub(super) fn default_token(
    frontend: &EtcdContext,
    credential: &Credential,
    request: &Extensions,
) -> Option<Arc<str>> {
    if *credential != Credential::Nothing {
        return None;
    }
    frontend
        .forwarder
        .default_token(request)
        .filter(|_| frontend.cluster.snapshot().acl().enabled())
}

/// The URL of the loopback listener that received a request. Requests for the member list carry it
/// in their extensions.
#[derive(Clone)]
pub(super) struct LoopbackUrl(pub Arc<str>);

/// An authenticated call that has passed authorization.
#[derive(Clone)]
pub(super) struct CallContext {
    pub frontend: Arc<EtcdContext>,
    pub requester: AuthenticatedCaller,
    pub via: Option<LoopbackUrl>,
    /// The request's line in the audit log.
    pub entry: Option<AuditEntry>,
    pub is_from_edge: bool,
    pub sent_at: Option<SentAt>,
    /// Counts the stream of a caller without rights.
    _waiter: Option<Arc<Reservation>>,
}

impl CallContext {
    fn new(
        frontend: Arc<EtcdContext>,
        requester: AuthenticatedCaller,
        request: &Extensions,
    ) -> CallContext {
        CallContext {
            frontend,
            requester,
            via: request.get().cloned(),
            entry: request.get().cloned(),
            is_from_edge: request.get::<FromEdge>().is_some(),
            sent_at: request.get().copied(),
            _waiter: None,
        }
    }

    #[cfg(test)]
    pub fn anonymous(frontend: Arc<EtcdContext>) -> CallContext {
        CallContext::new(frontend, AuthenticatedCaller::nobody(), &Extensions::new())
    }

    /// Authenticates and authorizes a call. Permissions that depend on its message are checked by
    /// its handler.
    pub async fn begin(
        frontend: &Arc<EtcdContext>,
        call: Call,
        credential: Credential,
        request: &Extensions,
    ) -> Result<CallContext> {
        let credential = match credential {
            Credential::Name(_) if !frontend.config.certificate_login => Credential::Nothing,
            credential => credential,
        };
        let default_token = default_token(frontend, &credential, request);
        let credential = default_token.map_or(credential, Credential::Token);
        let requester = frontend.cluster.authenticate(&credential).await?;
        let mut ctx = CallContext::new(frontend.clone(), requester, request);
        // Only these streams stay open without a permission.
        if matches!(call, Call::Watch | Call::LeaseKeepAlive) {
            let Ok(waiter) =
                frontend.cluster.admit_waiter(&ctx.requester.caller, &[Resource::Key], 1)
            else {
                // A client with an expired token must learn that, so that it logs in again.
                ctx.authorizer(&frontend.cluster.snapshot())?;
                return Err(EtcdError::too_many_requests());
            };
            ctx._waiter = waiter.map(Arc::new);
        }
        let need = match call.right() {
            CallPermission::Open | CallPermission::Message => return Ok(ctx),
            CallPermission::User => RequiredPermission::User,
            CallPermission::Root => RequiredPermission::Root,
            CallPermission::Backup => RequiredPermission::Backup,
        };
        // The read fails while the agent has no state yet, because that state may forbid the call.
        let state = ctx.frontend.cluster.read(Consistency::Local).await?;
        state.authorize(&ctx.requester.caller, need)?;
        Ok(ctx)
    }

    /// Returns the caller's permissions in the state from which the call is answered.
    pub fn authorizer<'a>(&'a self, state: &'a State) -> Result<Authorizer<'a>> {
        Ok(state.authorizer(&self.requester.caller)?)
    }

    /// Returns an error if the caller lacks the permission.
    pub fn may(&self, state: &State, need: RequiredPermission<'_>) -> Result<()> {
        if let RequiredPermission::Read(range) | RequiredPermission::Write(range) = need {
            self.audit(|entry| entry.add_range(range));
        }
        Ok(state.authorize(&self.requester.caller, need)?)
    }

    /// Calls `change` with the request's entry in the audit log, if it has one. The keys of a
    /// proposed command are recorded without this.
    pub fn audit(&self, change: impl FnOnce(&AuditEntry)) {
        if let Some(entry) = &self.entry {
            change(entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Pairs = &'static [(&'static str, &'static str)];

    fn headers(pairs: Pairs) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| ((*name).parse().unwrap(), value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn grpc_and_gateway_have_their_own_credential_sources() {
        let token = |token: &str| Credential::Token(token.into());
        let nobody = Extensions::new();
        let mut known = Extensions::new();
        known.insert(ClientName("web".into()));
        let table: [(Pairs, Credential, Credential); 6] = [
            (&[], Credential::Nothing, Credential::Nothing),
            (&[("token", "a")], token("a"), Credential::Nothing),
            (&[("authorization", "b")], token("b"), token("b")),
            (&[("authorization", "Bearer b")], token("b"), token("b")),
            (&[("token", "a"), ("authorization", "b")], token("a"), token("b")),
            (&[("grpc-metadata-token", "c"), ("authorization", "b")], token("b"), token("c")),
        ];
        for (pairs, rpc, gateway) in table {
            let headers = headers(pairs);
            assert_eq!(credential_of_rpc(&headers, &nobody), rpc, "{pairs:?}");
            assert_eq!(credential_of_gateway(&headers), gateway, "{pairs:?}");
            // A token takes precedence over the certificate, which the gateway ignores.
            let named =
                if rpc == Credential::Nothing { Credential::Name("web".into()) } else { rpc };
            assert_eq!(credential_of_rpc(&headers, &known), named, "{pairs:?}");
        }
    }
}
