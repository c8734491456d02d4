//! `/admin/`: the routes for operators.

use std::fs::File;

use http::{Method, StatusCode};

use remora_admin_api::{
    AclRequest, AclSettings, AgentCa, ClusterSettings, DrainResponse, EjectRequest, ExcludedName,
    FinishRequest, ImportParams, InstanceName, JoinTokenRequest, JoinTokenSummary, NewJoinToken,
    RemoveResponse, RestoreResponse, RestoreSummary, RestoredKeys, RetireResponse, RevokeResponse,
    RotateRequest, ServerList, SettingsRequest, TransferRequest, TransferResponse,
};
use remora_model::{Feature, TokenId};
use remora_state::ImportSummary;

use crate::stream::TRANSFER_TIMEOUT;
use crate::{BodyStream, Client, Document, Error, Result, escape};

/// What a restore does with the access control of the cluster that has saved the backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreAccess {
    Keep,
    Restore,
    /// Like `Restore`, even if that disables it.
    RestoreOpen,
}

impl RestoreAccess {
    fn query(self) -> &'static str {
        match self {
            RestoreAccess::Keep => "allow_open=false",
            RestoreAccess::Restore => "with_access=true",
            RestoreAccess::RestoreOpen => "allow_open=true",
        }
    }
}

impl Client {
    pub async fn acl_settings(&self) -> Result<Document<AclSettings>> {
        self.get("/admin/acl").await
    }

    pub async fn set_acl_settings(&self, request: &AclRequest) -> Result<Document<AclSettings>> {
        self.send_json(Method::POST, "/admin/acl", request).await?.json()
    }

    pub async fn set_last_import(&self, id: u64) -> Result<Document<AclSettings>> {
        self.send_json(Method::POST, "/admin/acl/last-import", &id).await?.json()
    }

    /// Returns whether the cluster's feature level has the feature.
    pub async fn supports(&self, feature: Feature) -> Result<bool> {
        Ok(self.acl_settings().await?.feature_level >= Some(feature.level()))
    }

    /// During an upgrade, omits `name` and `server`, which an older server would reject.
    pub async fn create_join_token(
        &self,
        request: &JoinTokenRequest,
    ) -> Result<Document<NewJoinToken>> {
        let mut request = request.clone();
        let has_new_fields = request.name.is_some() || request.server.is_some();
        if has_new_fields && !self.supports(Feature::NamedTokens).await? {
            request.name = None;
            request.server = None;
        }
        self.send_json(Method::POST, "/admin/join-token", &request).await?.json()
    }

    pub async fn join_tokens(&self) -> Result<Document<Vec<JoinTokenSummary>>> {
        self.get("/admin/join-tokens").await
    }

    pub async fn retire_join_token(&self, id: TokenId) -> Result<Document<RetireResponse>> {
        self.send(Method::DELETE, &format!("/admin/join-tokens/{id}"), Vec::new()).await?.json()
    }

    pub async fn agent_ca(&self) -> Result<Document<AgentCa>> {
        self.get("/admin/agent-ca").await
    }

    pub async fn rotate_agent_ca(&self, request: &RotateRequest) -> Result<Document<AgentCa>> {
        self.send_json(Method::POST, "/admin/agent-ca/rotate", request).await?.json()
    }

    pub async fn finish_agent_ca(&self, request: &FinishRequest) -> Result<Document<AgentCa>> {
        self.send_json(Method::POST, "/admin/agent-ca/finish", request).await?.json()
    }

    pub async fn servers(&self) -> Result<Document<ServerList>> {
        self.get("/admin/servers").await
    }

    pub async fn change_settings(
        &self,
        request: &SettingsRequest,
    ) -> Result<Document<ClusterSettings>> {
        self.send_json(Method::POST, "/admin/servers/set", request).await?.json()
    }

    /// `server` is a name or an ID. Without one, the leader chooses.
    pub async fn transfer_leader(
        &self,
        server: Option<&str>,
    ) -> Result<Document<TransferResponse>> {
        let request = TransferRequest { id: server.map(Into::into) };
        self.send_json(Method::POST, "/admin/servers/transfer-leader", &request).await?.json()
    }

    /// `server` is a name or an ID.
    pub async fn remove_server(&self, server: &str) -> Result<Document<RemoveResponse>> {
        let path = format!("/admin/servers/{}", escape(server));
        self.send(Method::DELETE, &path, Vec::new()).await?.json()
    }

    /// `agent` is a name or an ID.
    pub async fn revoke(&self, agent: &str) -> Result<Document<RevokeResponse>> {
        let path = format!("/admin/revoke/{}", escape(agent));
        self.send(Method::POST, &path, Vec::new()).await?.json()
    }

    pub async fn exclusions(&self) -> Result<Document<Vec<ExcludedName>>> {
        self.get("/admin/exclusions").await
    }

    pub async fn undo_revoke(&self, name: &str) -> Result {
        let path = format!("/admin/revoke/{}", escape(name));
        self.send(Method::DELETE, &path, Vec::new()).await?.check()
    }

    pub async fn drain(&self) -> Result<DrainResponse> {
        self.send(Method::POST, "/admin/agent/drain", Vec::new()).await?.json()
    }

    pub async fn eject(&self, request: &EjectRequest) -> Result {
        self.send_json(Method::POST, "/admin/agent/eject", request).await?.check()
    }

    pub async fn readmit(&self, instance: &InstanceName) -> Result {
        self.send_json(Method::POST, "/admin/agent/readmit", instance).await?.check()
    }

    /// The cluster counts it as saved only after [`Client::confirm_backup`].
    pub async fn download_backup(&self) -> Result<BodyStream<'_>> {
        let request = self.request(Method::GET, "/admin/snapshot?unconfirmed").await?;
        self.stream(request.timeout(TRANSFER_TIMEOUT)).await
    }

    /// Does nothing on a server of a release that records no backups.
    pub async fn confirm_backup(&self) -> Result {
        let reply = self.send(Method::POST, "/admin/snapshot/saved", Vec::new()).await?;
        if reply.status == StatusCode::NOT_FOUND { Ok(()) } else { reply.check() }
    }

    /// Returns what a restore would change: that of the keys with a prefix, or that of everything.
    /// Returns `None` if the server's release cannot tell.
    pub async fn preview_restore(
        &self,
        backup: File,
        prefix: Option<&str>,
        access: RestoreAccess,
        on_progress: impl Fn(usize) + Send + 'static,
    ) -> Result<Option<RestoreSummary>> {
        // The rejection of an unread upload would be lost with the connection.
        let probe = self.fetch("/admin/snapshot/preview").await?;
        if probe.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let prefix = prefix.map(|it| format!("&prefix={}", escape(it))).unwrap_or_default();
        let path = format!("/admin/snapshot/preview?{}{prefix}", access.query());
        self.upload(&path, backup, on_progress).await?.json().map(Some)
    }

    /// Leaves the keys alone that have changed after the revision `since`.
    pub async fn restore_keys(
        &self,
        backup: File,
        prefix: &str,
        since: i64,
        on_progress: impl Fn(usize) + Send + 'static,
    ) -> Result<RestoredKeys> {
        let path = format!("/admin/snapshot/keys?prefix={}&since={since}", escape(prefix));
        self.upload(&path, backup, on_progress).await?.json()
    }

    /// Fails if the agent is not a server, or the caller is not an operator. The agent would reject
    /// an upload without reading it, and its reason would be lost with the connection.
    pub async fn check_may_restore(&self) -> Result {
        // An empty upload passes the same checks as a real one, and then fails as invalid.
        match self.send(Method::PUT, "/admin/import/etcd?dry_run=true", Vec::new()).await?.check() {
            Err(error) if error.is_refusal() => Err(error),
            _ => Ok(()),
        }
    }

    /// `on_progress` gets the size of each chunk that is sent.
    pub async fn restore(
        &self,
        backup: File,
        access: RestoreAccess,
        on_progress: impl Fn(usize) + Send + 'static,
    ) -> Result<RestoreResponse> {
        let path = format!("/admin/snapshot?{}", access.query());
        self.upload(&path, backup, on_progress).await?.json()
    }

    /// `on_progress` gets the size of each chunk that is sent.
    pub async fn import_etcd(
        &self,
        data: File,
        params: ImportParams,
        on_progress: impl Fn(usize) + Send + 'static,
    ) -> Result<ImportSummary> {
        let ImportParams { force, with_access, dry_run, stale, source } = params;
        // Earlier releases reject these with any value.
        let source = if source == 0 { String::new() } else { format!("&source={source}") };
        let stale = if stale { "&stale" } else { "" };
        let access = if with_access { "&with_access" } else { "" };
        let path =
            format!("/admin/import/etcd?force={force}&dry_run={dry_run}{access}{stale}{source}");
        let reply = self.upload(&path, data, on_progress).await?;
        if reply.status == StatusCode::CONFLICT {
            return Err(Error::Conflicts(reply.decode()?));
        }
        reply.json()
    }
}
