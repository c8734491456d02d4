//! The operations that every kind of backend has, and how a server and an edge provide them.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use zeroize::Zeroizing;

use remora_access::Caller;
use remora_model::{AclId, Revision};
use remora_state::{Command, Outcome, State};

use crate::edge::Edge;
use crate::edge::login::TIMEOUT;
use crate::membership::login::{AuthenticatedCaller, Credential};
use crate::peer::error::{ProposeError, ReadError};
use crate::peer::messages::Heartbeat;
use crate::peer::messages::admin::AdminRequest;
use crate::peer::messages::auth::{JwtLogin, JwtLoginError, LoggedIn, LoginError, Secret};
use crate::peer::status::{ClusterStatus, HeaderInfo, TtlStatus};
use crate::peer::{calls, retry};
use crate::server::Server;
use crate::server::leader::admin::{AdminError, send_to_leader};
use crate::server::propagation;

/// What the handle asks of a backend. The futures are boxed, which also keeps those of the
/// frontends small: they would otherwise contain everything down to the connection of a call.
pub trait Operations: Send + Sync {
    fn is_synced(&self) -> bool;

    /// Returns once this agent has a state to answer from, or never will have.
    fn until_synced(&self) -> BoxFuture<'_, ()>;

    /// Like `is_synced`, but the keys of a starting edge may still be missing.
    fn has_state(&self) -> bool {
        self.is_synced()
    }

    fn until_has_state(&self) -> BoxFuture<'_, ()> {
        self.until_synced()
    }

    fn header_info(&self) -> HeaderInfo;

    fn cluster_status(&self) -> ClusterStatus;

    /// Returns a state with everything that was acknowledged before the call.
    fn read(&self) -> BoxFuture<'_, Result<Arc<State>, ReadError>>;

    /// Has a command applied. Returns its outcome, and the key space's revision right after it.
    fn apply(&self, command: Command) -> BoxFuture<'_, Result<(Outcome, Revision), ProposeError>>;

    fn keep_alive(&self, heartbeat: Heartbeat) -> BoxFuture<'_, Result<TtlStatus, ReadError>>;

    /// Returns whether all servers and relays have sent the entry at `index` on in time.
    fn is_sent_everywhere(&self, index: u64) -> BoxFuture<'_, bool>;

    fn authenticate<'a>(
        &'a self,
        credential: &'a Credential,
    ) -> BoxFuture<'a, Result<AuthenticatedCaller, ReadError>>;

    /// Checks a user's password, and returns a login token.
    fn login<'a>(
        &'a self,
        name: &'a str,
        password: Zeroizing<String>,
    ) -> BoxFuture<'a, Result<String, LoginError>>;

    /// Verifies a JWT, and creates a token.
    fn jwt_login(&self, login: JwtLogin) -> BoxFuture<'_, Result<LoggedIn, JwtLoginError>>;

    /// Returns the secret of this agent's node.
    fn node_secret(&self) -> BoxFuture<'_, Option<Zeroizing<String>>>;

    /// Returns the secret of a token, if the caller may read it.
    fn reveal<'a>(
        &'a self,
        accessor: AclId,
        requester: &'a AuthenticatedCaller,
    ) -> BoxFuture<'a, Option<Zeroizing<String>>>;

    fn admin_request(&self, request: AdminRequest) -> BoxFuture<'_, Result<(), AdminError>>;
}

impl Operations for Server {
    fn is_synced(&self) -> bool {
        Server::is_synced(self)
    }

    fn until_synced(&self) -> BoxFuture<'_, ()> {
        Server::until_synced(self).map(drop).boxed()
    }

    fn header_info(&self) -> HeaderInfo {
        HeaderInfo { id: self.me.node, term: self.raft.status().term }
    }

    fn cluster_status(&self) -> ClusterStatus {
        Server::cluster_status(self)
    }

    fn read(&self) -> BoxFuture<'_, Result<Arc<State>, ReadError>> {
        self.read_batcher.read().boxed()
    }

    fn apply(&self, command: Command) -> BoxFuture<'_, Result<(Outcome, Revision), ProposeError>> {
        let command = self.authenticator.seal(command);
        async move { retry::propose_and_wait(self, self.followed(), &command).await }.boxed()
    }

    fn keep_alive(&self, heartbeat: Heartbeat) -> BoxFuture<'_, Result<TtlStatus, ReadError>> {
        retry::keep_alive(self, heartbeat).boxed()
    }

    fn is_sent_everywhere(&self, index: u64) -> BoxFuture<'_, bool> {
        propagation::is_sent_everywhere(self, index).boxed()
    }

    fn authenticate<'a>(
        &'a self,
        credential: &'a Credential,
    ) -> BoxFuture<'a, Result<AuthenticatedCaller, ReadError>> {
        if matches!(credential, Credential::Token(_)) && self.lacks_current_access() {
            return ready(Err(ReadError::NotSynced)).boxed();
        }
        ready(Ok(self.authenticator.authenticate(credential))).boxed()
    }

    fn login<'a>(
        &'a self,
        name: &'a str,
        password: Zeroizing<String>,
    ) -> BoxFuture<'a, Result<String, LoginError>> {
        Server::login(self, name, password).boxed()
    }

    fn jwt_login(&self, login: JwtLogin) -> BoxFuture<'_, Result<LoggedIn, JwtLoginError>> {
        async move { Server::jwt_login(self, &login).await }.boxed()
    }

    fn reveal<'a>(
        &'a self,
        accessor: AclId,
        requester: &'a AuthenticatedCaller,
    ) -> BoxFuture<'a, Option<Zeroizing<String>>> {
        ready(Server::reveal(self, accessor, &requester.caller)).boxed()
    }

    fn node_secret(&self) -> BoxFuture<'_, Option<Zeroizing<String>>> {
        ready(self.authenticator.node_secret(&self.own_node_snapshot(), self.id())).boxed()
    }

    fn admin_request(&self, request: AdminRequest) -> BoxFuture<'_, Result<(), AdminError>> {
        send_to_leader(self, request).boxed()
    }
}

impl Operations for Edge {
    fn is_synced(&self) -> bool {
        Edge::is_synced(self)
    }

    fn until_synced(&self) -> BoxFuture<'_, ()> {
        Edge::until_synced(self).boxed()
    }

    fn has_state(&self) -> bool {
        Edge::has_state(self) && self.outdated().is_none()
    }

    fn until_has_state(&self) -> BoxFuture<'_, ()> {
        Edge::until_has_state(self).boxed()
    }

    fn header_info(&self) -> HeaderInfo {
        let term = self.selector.upstream.borrow().as_ref().map_or(0, |source| source.status.term);
        HeaderInfo { id: self.id(), term }
    }

    fn cluster_status(&self) -> ClusterStatus {
        Edge::cluster_status(self)
    }

    fn read(&self) -> BoxFuture<'_, Result<Arc<State>, ReadError>> {
        self.read_batcher.read().boxed()
    }

    fn apply(&self, command: Command) -> BoxFuture<'_, Result<(Outcome, Revision), ProposeError>> {
        async move { retry::propose_and_wait(self, &self.replica, &command).await }.boxed()
    }

    fn keep_alive(&self, heartbeat: Heartbeat) -> BoxFuture<'_, Result<TtlStatus, ReadError>> {
        retry::keep_alive(self, heartbeat).boxed()
    }

    fn is_sent_everywhere(&self, index: u64) -> BoxFuture<'_, bool> {
        Edge::is_sent_everywhere(self, index).boxed()
    }

    fn authenticate<'a>(
        &'a self,
        credential: &'a Credential,
    ) -> BoxFuture<'a, Result<AuthenticatedCaller, ReadError>> {
        Edge::authenticate(self, credential).boxed()
    }

    fn login<'a>(
        &'a self,
        name: &'a str,
        password: Zeroizing<String>,
    ) -> BoxFuture<'a, Result<String, LoginError>> {
        let call = calls::login(name.to_owned(), Secret(password));
        Box::pin(async move {
            let token =
                self.call_with_retry(&call, TIMEOUT).await.ok_or(LoginError::NoLeader)??;
            Ok(token.0.to_string())
        })
    }

    fn jwt_login(&self, login: JwtLogin) -> BoxFuture<'_, Result<LoggedIn, JwtLoginError>> {
        // The request is not retried: each login creates a token.
        let call = calls::jwt_login(login);
        Box::pin(async move {
            self.call_with_retry(&call, TIMEOUT).await.unwrap_or(Err(JwtLoginError::NoLeader))
        })
    }

    fn reveal<'a>(
        &'a self,
        accessor: AclId,
        requester: &'a AuthenticatedCaller,
    ) -> BoxFuture<'a, Option<Zeroizing<String>>> {
        let Caller::UnresolvedToken(token) = &requester.sent else { return ready(None).boxed() };
        let call = calls::read_token_secret(accessor, Secret::copy_of(token));
        async move { Some(self.call_with_retry(&call, TIMEOUT).await.flatten()?.0) }.boxed()
    }

    fn node_secret(&self) -> BoxFuture<'_, Option<Zeroizing<String>>> {
        let call = calls::read_node_secret();
        async move { Some(self.call_with_retry(&call, TIMEOUT).await?.0) }.boxed()
    }

    fn admin_request(&self, _: AdminRequest) -> BoxFuture<'_, Result<(), AdminError>> {
        ready(Err(AdminError::not_server(&self.replica.snapshot()))).boxed()
    }
}
