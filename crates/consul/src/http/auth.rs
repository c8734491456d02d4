//! Checks the token against the route's permission, then filters the response by the token's ACLs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::Body;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};

use remora_access::{
    Area, Authorizer, Caller, Denied, Level, NameSource, RequiredPermission, Resource,
    RoutePermission,
};
use remora_cluster::{AuditOps, AuthenticatedCaller, Credential};
use remora_http::{AuditEntry, ControlSocket, token};
use remora_model::{CheckDef, Folded, Health, KeyRange, ServiceDef, Source};
use remora_registration::RegistrationError;
use remora_state::{CatalogOp, CheckKey, CheckRow, InstanceRow, SessionRow, State};

use super::error::{ConsulError, UNKNOWN_TOKEN};
use super::params::Params;
use super::request::ConsulRequest;
use crate::placement::key_ranges;
use crate::routes::Endpoint;
use crate::{ConsulContext, acl};

const DEFAULT_POLICY: HeaderName = HeaderName::from_static("x-consul-default-acl-policy");
pub const FILTERED: HeaderName = HeaderName::from_static("x-consul-results-filtered-by-acls");

/// The caller of a request, with its token.
pub struct RequestAuth {
    pub requester: AuthenticatedCaller,
    /// The secret of the token.
    pub secret: Option<String>,
    /// True if the request itself has a token.
    has_token: bool,
}

/// Authenticates the caller by the token of the request, or by the agent's default token if the
/// request has none.
pub async fn authenticate(
    frontend: &ConsulContext,
    permission: RoutePermission,
    params: &Params<'_>,
    parts: &Parts,
) -> Result<RequestAuth, ConsulError> {
    if permission == RoutePermission::Open {
        let requester = AuthenticatedCaller::nobody();
        return Ok(RequestAuth { requester, secret: None, has_token: false });
    }
    let credential = request_token(params, &parts.headers);
    let has_token = credential.is_some();
    if !has_token && parts.extensions.get::<ControlSocket>().is_some() {
        let requester = frontend.cluster.authenticate(&Credential::Host).await?;
        return Ok(RequestAuth { requester, secret: None, has_token });
    }
    let own = || frontend.forwarder.default_token(&parts.extensions);
    let credential: Option<Arc<str>> = credential.map(Into::into).or_else(own);
    let secret = credential.as_deref().map(str::to_owned);
    let credential = credential.map_or(Credential::Nothing, Credential::Token);
    let requester = frontend.cluster.authenticate(&credential).await?;
    Ok(RequestAuth { requester, secret, has_token })
}

/// Returns the token of a request. The parameter takes precedence over headers.
pub fn request_token<'a>(params: &'a Params<'_>, headers: &'a HeaderMap) -> Option<&'a str> {
    params.get("token").filter(|token| !token.is_empty()).or_else(|| token(headers))
}

impl RequestAuth {
    /// Adds a header if rows were hidden and the request has a token. It tells the client that
    /// another token would show more.
    pub fn note(&self, hidden: &AtomicBool, response: &mut Response<Body>) {
        // The secret of the anonymous token is public.
        let is_known = self.has_token && self.requester.caller != Caller::Nobody;
        if is_known && hidden.load(Ordering::Relaxed) {
            response.headers_mut().insert(FILTERED, HeaderValue::from_static("true"));
        }
    }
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
    if failure.status != StatusCode::FORBIDDEN || failure.text != UNKNOWN_TOKEN {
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
        // A change that this agent has not received yet may forbid the request.
        let state = self.frontend.cluster.synced().await?;
        // Disabled ACLs are reported before the caller's token is checked.
        if matches!(permission, RoutePermission::Requires(Resource::Acl, ..))
            && !state.acl().enabled()
        {
            return Err(acl::disabled());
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

    /// Adds the keys that the URL names to the request's line in the audit log.
    pub fn audit_keys(&self, entry: &AuditEntry) {
        if self.route.endpoint != Endpoint::Kv || self.method == Method::GET {
            key_ranges(self).iter().flatten().for_each(|range| entry.add_range(range));
        } else if self.method == Method::DELETE && self.params.has("recurse") {
            entry.add_range(&KeyRange::prefix(&Bytes::copy_from_slice(&self.rest)));
        } else {
            entry.add_key(&self.rest);
        }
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
        let state = self.frontend.cluster.snapshot();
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
    /// catalog does not have is unknown, except to callers that may do everything.
    pub fn may_report(&self, id: &str) -> Result<(), ConsulError> {
        let state = self.frontend.cluster.snapshot();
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
        match self.frontend.cluster.snapshot().instance(&node, id) {
            None => Ok(()),
            Some(_) => self.may_change(&[CatalogOp::RemoveInstance { node, id: id.into() }]),
        }
    }

    pub fn node(&self) -> Folded {
        self.frontend.cluster.name().folded()
    }
}

/// Filters rows by the permissions of one caller.
///
/// Apply it before any parameter that selects rows. Otherwise the header [`FILTERED`] confirms
/// guesses of what hidden rows contain.
pub struct AclFilter<'a> {
    pub state: &'a State,
    /// Decides without recording that a row was hidden.
    pub authorizer: Authorizer<'a>,
    hidden: &'a AtomicBool,
}

impl<'a> AclFilter<'a> {
    /// Returns an error if the caller's credential is invalid.
    pub fn new(
        state: &'a State,
        caller: &'a Caller,
        hidden: &'a AtomicBool,
    ) -> Result<AclFilter<'a>, ConsulError> {
        Ok(AclFilter { state, authorizer: state.authorizer_or_anonymous(caller)?, hidden })
    }

    /// Returns this filter for the rows of another state.
    pub fn for_state<'b>(&'b self, state: &'b State) -> AclFilter<'b> {
        AclFilter { state, authorizer: self.authorizer.clone(), hidden: self.hidden }
    }

    pub fn may(&self, need: RequiredPermission<'_>) -> Result<(), ConsulError> {
        Ok(self.authorizer.may(need)?)
    }

    /// Checks that a user may read the whole range. Callers with ACL rules get only the keys that
    /// they may read, so only the key list policy refuses them.
    pub fn may_list(&self, range: &KeyRange) -> Result<(), ConsulError> {
        if self.authorizer.uses_acl_rules() && !self.authorizer.lacks_list(&range.key) {
            return Ok(());
        }
        self.may(RequiredPermission::Read(range))
    }

    /// Returns whether the caller manages the cluster, and so sees what is hidden from other
    /// callers.
    pub fn manages(&self) -> bool {
        self.authorizer.may(RequiredPermission::Root).is_ok()
    }

    fn note(&self, seen: bool) -> bool {
        if !seen {
            self.hidden.store(true, Ordering::Relaxed);
        }
        seen
    }

    pub fn named(&self, resource: Resource, name: &str) -> bool {
        self.note(self.authorizer.sees(resource, name))
    }

    pub fn service(&self, name: &str) -> bool {
        self.named(Resource::Service, name)
    }

    pub fn node(&self, name: &str) -> bool {
        self.named(Resource::Node, name)
    }

    pub fn instance(&self, row: &InstanceRow) -> bool {
        self.note(self.state.is_instance_visible(&self.authorizer, row))
    }

    pub fn check(&self, row: &CheckRow) -> bool {
        self.note(self.state.is_check_visible(&self.authorizer, row))
    }

    /// Like [`Self::check`], on the agent that runs the check: permission for the service is
    /// sufficient to see its checks.
    pub fn own_check(&self, row: &CheckRow) -> bool {
        self.note(self.state.is_own_check_visible(&self.authorizer, row))
    }

    pub fn session(&self, row: &SessionRow) -> bool {
        self.named(Resource::Session, &row.def.node)
    }

    /// Returns the parts of a range whose keys the caller may see, in order.
    pub fn visible_keys(&self, range: &KeyRange) -> Vec<KeyRange> {
        let mut parts = self.authorizer.split_keys(range);
        parts.retain(|part| {
            let is_visible = self.authorizer.sees_key(&part.key);
            self.note(is_visible || self.state.keys_in(part).next().is_none());
            is_visible
        });
        // Whether a wholly hidden range has keys is hidden too.
        self.note(!parts.is_empty());
        parts
    }
}
