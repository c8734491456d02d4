//! Checks the token against the route's permission.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::body::Body;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response};

use remora_access::{
    Area, Authorizer, Denied, Level, NameSource, RequiredPermission, Resource, RoutePermission,
};
use remora_cluster::{AuditOps as _, AuthenticatedCaller, Credential};
use remora_http::{AuditEntry, ControlSocket, token};
use remora_model::{CheckDef, Folded, Health, ServiceDef, Source};
use remora_registration::{Author, Registration, RegistrationError};
use remora_state::{CatalogOp, CheckKey, State};

use super::ConsulRequest;
use crate::context::ConsulContext;
use crate::http::acl_filter::AclFilter;
use crate::http::error::ConsulError;
use crate::http::params::Params;
use crate::routes::Endpoint;

const DEFAULT_POLICY: HeaderName = HeaderName::from_static("x-consul-default-acl-policy");
pub const FILTERED: HeaderName = HeaderName::from_static("x-consul-results-filtered-by-acls");

/// Authenticates the caller by the token of the request, or by the agent's default token if the
/// request has none. Also returns the secret of that token.
pub async fn authenticate(
    frontend: &ConsulContext,
    permission: RoutePermission,
    params: &Params<'_>,
    parts: &Parts,
) -> Result<(AuthenticatedCaller, Option<String>), ConsulError> {
    if permission == RoutePermission::Open {
        return Ok((AuthenticatedCaller::nobody(), None));
    }
    let credential = request_token(params, &parts.headers);
    if credential.is_none() && parts.extensions.get::<ControlSocket>().is_some() {
        return Ok((frontend.cluster.authenticate(&Credential::Host).await?, None));
    }
    let own = || frontend.forwarder.default_token(&parts.extensions);
    let credential: Option<Arc<str>> = credential.map(Into::into).or_else(own);
    let secret = credential.as_deref().map(str::to_owned);
    let credential = credential.map_or(Credential::Nothing, Credential::Token);
    Ok((frontend.cluster.authenticate(&credential).await?, secret))
}

/// Returns the token of a request. The parameter takes precedence over headers.
pub fn request_token<'a>(params: &'a Params<'_>, headers: &'a HeaderMap) -> Option<&'a str> {
    params.get("token").filter(|token| !token.is_empty()).or_else(|| token(headers))
}

/// Adds the default policy, which every response has. It is `allow` while ACLs are disabled. A
/// forwarded response keeps that of its origin.
pub fn note_default(frontend: &ConsulContext, response: &mut Response<Body>) {
    let switch = frontend.cluster.snapshot().acl().switch();
    let word = if switch.enabled { switch.default.word() } else { "allow" };
    response.headers_mut().entry(DEFAULT_POLICY).or_insert(HeaderValue::from_static(word));
}

/// Extends the error for an unknown token if ACLs are not bootstrapped yet. Clients look for this
/// text.
pub fn explained(frontend: &ConsulContext, failure: ConsulError) -> ConsulError {
    if !failure.bad_token {
        return failure;
    }
    let switch = frontend.cluster.snapshot().acl().switch();
    if !switch.enabled || switch.bootstrapped != 0 {
        return failure;
    }
    let why = format!(
        "ACL system must be bootstrapped before making any requests that require authorization: {}",
        failure.text
    );
    ConsulError { text: why.into(), ..failure }
}

impl ConsulRequest<'_> {
    /// Checks that the caller may use the endpoint at all. Permissions that depend on the body or
    /// on the rows are checked where those are read.
    pub async fn admit(&self, permission: RoutePermission) -> Result<(), ConsulError> {
        if permission == RoutePermission::Open {
            return Ok(());
        }
        // Sessions are only proposed, so a server that has stopped applying needs no data for them.
        let endpoint = self.route.endpoint;
        let needs_only_own_node = endpoint.concerns_own_node()
            || matches!(endpoint, Endpoint::SessionCreate | Endpoint::SessionDestroy)
                && self.frontend.cluster.has_deputy();
        // A change that this agent has not received yet may forbid the request.
        let state = if needs_only_own_node {
            self.frontend.cluster.synced_own_node().await?
        } else {
            self.frontend.cluster.synced().await?
        };
        // Disabled ACLs are reported before the caller's token is checked.
        if matches!(permission, RoutePermission::Requires(Resource::Acl, ..))
            && !state.acl().enabled()
        {
            return Err(ConsulError::acl_disabled());
        }
        if !state.requires_authentication() {
            return Ok(());
        }
        let authorizer = self.authorizer(&state)?;
        match permission {
            RoutePermission::Open
            | RoutePermission::ValidToken
            | RoutePermission::Requires(_, _, NameSource::Message) => {}
            // With users, only a known user may read keys at all.
            RoutePermission::Rows(resource) => {
                if Area::of(resource, Level::Read) == Area::Keys {
                    state.authorizer(&self.requester.caller)?;
                }
            }
            RoutePermission::Requires(resource, level, NameSource::Agent) => {
                authorizer.may(RequiredPermission::Rule(
                    resource,
                    self.frontend.cluster.name().as_str(),
                    level,
                ))?;
            }
            RoutePermission::Requires(Resource::Keyring, level, NameSource::Path) => {
                let denied = |denied| match denied {
                    Denied::Token => ConsulError::from(denied),
                    _ => {
                        AuditEntry::record(AuditEntry::deny);
                        ConsulError::internal("Reading keyring denied by ACLs")
                    }
                };
                authorizer
                    .may(RequiredPermission::Rule(Resource::Keyring, "", level))
                    .map_err(denied)?;
            }
            RoutePermission::Requires(resource, level, NameSource::Path) => {
                let name = if resource.is_whole() { "".into() } else { self.name() };
                authorizer.may(RequiredPermission::Rule(resource, &name, level))?;
            }
            RoutePermission::Management => authorizer.may(RequiredPermission::Root)?,
            RoutePermission::Backup => authorizer.may(RequiredPermission::Backup)?,
        }
        Ok(())
    }

    /// Checks again that the caller may change the servers and members, now by the leader's ACLs.
    pub async fn confirm_operator(&self) -> Result<(), ConsulError> {
        let state = self.frontend.cluster.read_for_change().await?;
        self.may(&state, RequiredPermission::Rule(Resource::Operator, "", Level::Write))
    }

    /// Returns the caller's permissions in this state.
    pub fn authorizer<'a>(&'a self, state: &'a State) -> Result<Authorizer<'a>, ConsulError> {
        Ok(state.authorizer_or_anonymous(&self.requester.caller)?)
    }

    /// Returns a filter for the rows that the caller may see. It records whether any row was
    /// hidden.
    pub fn acl_filter<'a>(&'a self, state: &'a State) -> Result<AclFilter<'a>, ConsulError> {
        AclFilter::new(state, &self.requester.caller, &self.hidden)
    }

    /// Records whether something was hidden from the caller.
    pub fn hide(&self, hidden: bool) {
        self.hidden.fetch_or(hidden, Ordering::Relaxed);
    }

    /// Checks that the caller may have this agent make these changes to its part of the catalog.
    pub fn may_change(&self, ops: &[CatalogOp]) -> Result<(), ConsulError> {
        AuditEntry::record(|entry| entry.add_catalog_ops(ops));
        let state = self.own_state();
        Ok(state.permits_at_agent(&self.authorizer(&state)?, ops)?)
    }

    /// Checks that the caller may have this agent run a check, or enter maintenance mode.
    pub fn may_check(&self, def: &CheckDef) -> Result<(), ConsulError> {
        self.may_change(&[self.put_check(def)])
    }

    /// Checks that the caller may have this agent run an instance with these checks, including
    /// checks that currently belong to another service.
    pub fn may_run(&self, def: &ServiceDef, checks: &[CheckDef]) -> Result<(), ConsulError> {
        let (node, source) = (self.node(), Source::Api);
        let mut ops = vec![CatalogOp::PutInstance { node, def: def.clone(), source }];
        ops.extend(checks.iter().map(|check| self.put_check(check)));
        self.may_change(&ops)
    }

    fn put_check(&self, def: &CheckDef) -> CatalogOp {
        let (node, def, source) = (self.node(), def.clone(), Source::Api);
        let (status, output) = (Health::Critical, String::new());
        CatalogOp::PutCheck { node, def, status, output, source }
    }

    /// Checks that the caller may report the status of a check of this agent. A check that the
    /// agent does not have is unknown, except to callers that may do everything.
    pub fn may_report(&self, id: &str) -> Result<(), ConsulError> {
        let state = self.own_state();
        let authorizer = self.authorizer(&state)?;
        let key = CheckKey::new(&self.node(), id);
        match state.check(&key.node, id) {
            None if authorizer.is_unrestricted() => Ok(()),
            None => Err(RegistrationError::UnknownCheck(id.to_owned()).into()),
            Some(_) => Ok(state.permits_check(&authorizer, &key)?),
        }
    }

    /// Checks that the caller may remove an instance of this agent. For an unknown id, no
    /// permission is required.
    pub fn may_remove(&self, id: &str) -> Result<(), ConsulError> {
        let node = self.node();
        match self.own_state().instance(&node, id) {
            None => Ok(()),
            Some(_) => self.may_change(&[CatalogOp::RemoveInstance { node, id: id.into() }]),
        }
    }

    /// Returns whether the request has no token, and the agent's default token stands in.
    pub fn uses_default_token(&self) -> bool {
        self.secret.is_some() && request_token(&self.params, self.headers).is_none()
    }

    /// Returns the handle with which the caller changes this agent's registrations.
    pub fn registration(&self) -> Registration {
        let caller = self.requester.caller.clone();
        let author = if self.uses_default_token() {
            Author::DefaultToken(caller)
        } else {
            Author::Caller(caller)
        };
        self.frontend.registration.on_behalf_of(author)
    }

    /// Returns the state with all that is registered at this agent, even if the catalog lacks it.
    pub fn own_state(&self) -> Arc<State> {
        self.frontend.registration.with_pending(self.frontend.cluster.own_node_snapshot())
    }

    pub fn node(&self) -> Folded {
        self.frontend.cluster.name().folded()
    }
}
