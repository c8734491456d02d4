//! Reads and writes the identity file. No other code writes the file while the agent runs.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use remora_identity::{CertificateAuthority, DataDir, Identity, IdentityError, Key, LocalMember};
use remora_lifecycle::disk::Disk;
use remora_lifecycle::{StatusBoard, memory, rng, run_blocking};
use remora_model::{LogMark, NodeId, NodeName, limits};
use remora_raft::{DiskUsage, PreparedRaft};

use super::lost_files;
use crate::peer::config::Config;
use crate::peer::error::ClusterError;
use crate::peer::messages::join::{BootstrapCandidate, nonce_hash};

/// The id of the server that bootstraps a cluster.
const FIRST_SERVER: NodeId = NodeId(1);

/// The identity file and its content. Clones share both.
#[derive(Clone)]
pub struct IdentityStore {
    disk: Arc<dyn Disk>,
    files: DataDir,
    name: NodeName,
    /// Number of servers that bootstrap the cluster together; 1 if one does so alone.
    expect: u32,
    /// None before the file is written for the first time.
    identity: Arc<Mutex<Option<Identity>>>,
}

impl IdentityStore {
    /// Loads the identity file. Returns None for an agent without a data directory.
    pub fn load(
        config: &Config,
        status_board: &StatusBoard,
    ) -> Result<Option<IdentityStore>, ClusterError> {
        let Some(dir) = config.data_dir.clone() else { return Ok(None) };
        let (disk, name, expect) =
            (config.environment.disk.clone(), config.name.clone(), config.expect);
        let files = DataDir::new(disk.clone(), dir);
        let identity = Arc::new(Mutex::new(lost_files::check(config, &files, status_board)?));
        Ok(Some(IdentityStore { disk, files, name, expect, identity }))
    }

    pub fn files(&self) -> &DataDir {
        &self.files
    }

    /// Returns the content of the file. Returns None before the file is written for the first time.
    pub fn identity(&self) -> Option<Identity> {
        self.identity.lock().clone()
    }

    /// Returns the capacity that this agent would have as a server.
    pub fn capacity(&self) -> u64 {
        let usage = self.disk.space(self.files.path()).map(DiskUsage::empty);
        usage.map_or(u64::MAX, DiskUsage::volume_capacity).min(memory::budget().server().state())
    }

    pub fn admitted(&self) -> Option<LocalMember> {
        self.identity.lock().as_ref()?.admitted
    }

    /// Returns true if the agent last asked to join as a server.
    pub fn asked_as_server(&self) -> bool {
        self.identity.lock().as_ref().is_some_and(|identity| !identity.surplus)
    }

    /// Returns why this agent can never bootstrap a cluster: it was a member, and its log is lost.
    pub fn loss(&self) -> Option<String> {
        let lost = self.identity.lock().as_ref()?.lost?;
        Some(format!("the log of server {}, which this agent was, is lost", lost.node))
    }

    /// Returns the addresses of the other servers from when this agent was a member.
    pub fn peers(&self) -> Vec<String> {
        let identity = self.identity.lock();
        let peers = identity.iter().flat_map(|identity| &identity.peers);
        peers.map(ToString::to_string).collect()
    }

    /// Stores the addresses that `peers` returns after a restart.
    pub async fn save_peers(&self, mut peers: Vec<SocketAddr>) {
        peers.sort_unstable();
        peers.truncate(limits::SERVERS);
        if self.identity().is_none_or(|identity| identity.peers == peers) {
            return;
        }
        let store = self.clone();
        if let Ok(Err(error)) = run_blocking(move || store.write(|it| it.peers = peers)).await {
            tracing::warn!(%error, "cannot save the servers' addresses");
        }
    }

    /// Returns how many servers must vote before the cluster serves clients; 0 once they do.
    pub fn expects(&self) -> u32 {
        self.identity.lock().as_ref().map_or(0, |identity| identity.expects)
    }

    /// Changes the identity file, and returns its new content. The change is durable on return.
    /// Nothing is written if nothing changes.
    pub fn write(&self, change: impl FnOnce(&mut Identity)) -> Result<Identity, IdentityError> {
        let mut identity = self.identity.lock();
        let fresh = || Identity::new(self.name.clone(), rng::random());
        let mut changed = identity.clone().unwrap_or_else(fresh);
        change(&mut changed);
        if identity.as_ref() != Some(&changed) {
            self.files.store_identity(&changed)?;
            *identity = Some(changed.clone());
        }
        Ok(changed)
    }

    /// Writes a server's files again if they are missing or damaged.
    pub fn repair(&self, key: &Key, authority: &CertificateAuthority) -> Result<(), IdentityError> {
        let identity = self.identity.lock();
        let Some(identity) = identity.as_ref().filter(|it| it.admitted.is_some()) else {
            return Ok(());
        };
        let files = &self.files;
        let log =
            |file: &str| tracing::warn!(file, "replaced a missing or damaged file from memory");
        if !matches!(files.read_identity(), Ok(Some(_))) {
            files.store_identity(identity).inspect(|()| log("identity"))?;
        }
        if !matches!(files.load_key(), Ok(Some(_))) {
            files.store_key(key).inspect(|()| log("agent.key"))?;
        }
        if files.require_authority().is_err() {
            files.store_authority(authority).inspect(|()| log("authority"))?;
        }
        Ok(())
    }

    /// Returns the nonce for joining as a server. It is durable.
    pub fn nonce(&self) -> Result<u128, IdentityError> {
        self.record_request(false)
    }

    /// Returns the nonce for joining as an edge. It differs from the one for a server, but is as
    /// durable, so that the join token is used once.
    pub fn follower_nonce(&self) -> Result<u128, IdentityError> {
        self.record_request(true).map(|nonce| !nonce)
    }

    fn record_request(&self, surplus: bool) -> Result<u128, IdentityError> {
        Ok(self.write(|identity| identity.surplus = surplus)?.nonce)
    }

    /// Returns this agent as one of several bootstrap candidates. Returns None if it bootstraps
    /// alone, or never.
    pub fn candidate(&self) -> Result<Option<BootstrapCandidate>, IdentityError> {
        let expect = self.expect;
        if expect < 2 || self.loss().is_some() {
            return Ok(None);
        }
        // A new file must not record a request to join as a server: an existing cluster decides
        // whether it needs one more.
        let is_new = self.identity.lock().is_none();
        let Identity { name, nonce, promise, .. } =
            self.write(|identity| identity.surplus |= is_new)?;
        Ok(Some(BootstrapCandidate { name, nonce: nonce_hash(nonce), expect, promise }))
    }

    /// Records that the agent was admitted. Moves the log of a former membership aside.
    pub fn admit(&self, admitted: LocalMember) -> Result<(), ClusterError> {
        self.set_aside()?;
        let expect = self.expect;
        self.write(|identity| {
            // An agent that has pledged is one of the servers that bootstrap the cluster.
            identity.expects = if identity.promise.pledge.is_some() { expect } else { 0 };
            identity.admitted = Some(admitted);
            identity.surplus = false;
            identity.lost = None;
            identity.log = None;
        })?;
        Ok(())
    }

    /// Records that this agent bootstraps a cluster, whose authority is already on disk.
    pub fn bootstrap(&self, cluster: u128) -> Result<LocalMember, ClusterError> {
        let admitted = LocalMember { cluster, node: FIRST_SERVER, founder: true };
        self.admit(admitted)?;
        Ok(admitted)
    }

    /// Forgets the membership after the log was lost. The identity file is changed first, before
    /// the keys are deleted.
    pub fn forget(&self) -> Result<(), IdentityError> {
        self.write(|identity| identity.forget(rng::random()))?;
        self.files.forget_keys()
    }

    fn set_aside(&self) -> Result<(), ClusterError> {
        let dir = self.files.path();
        let failed = |source| ClusterError::File { path: dir.to_owned(), source };
        if remora_raft::set_aside(&*self.disk, dir).map_err(failed)? {
            let dir = dir.join("lost");
            tracing::warn!(dir = %dir.display(), "moved the log of a former membership aside");
        }
        Ok(())
    }

    /// Opens the log, which keeps its mark in the identity file.
    pub async fn open(
        &self,
        me: LocalMember,
        agent: &Config,
    ) -> Result<PreparedRaft, ClusterError> {
        let mut config = remora_raft::Config::new(me.node, self.files.path());
        config.heartbeat = agent.timings.heartbeat;
        config.election_min = agent.timings.election_min;
        config.election_max = agent.timings.election_max;
        config.proposal_timeout = agent.timings.proposal_timeout();
        config.sizes = agent.sizes;
        config.level = agent.level;
        config.mark = self.identity().and_then(|identity| identity.log);
        let identity_store = self.clone();
        config.marker = remora_raft::Marker(Arc::new(move |mark| identity_store.mark(mark)));
        Ok(remora_raft::RaftHandle::prepare(self.disk.clone(), config).await?)
    }

    /// Saves the mark of the log that belongs to this membership. Does nothing if the membership
    /// was forgotten, because the server has no log then.
    fn mark(&self, mark: LogMark) -> io::Result<()> {
        let marked = self.write(|identity| {
            if identity.admitted.is_some() {
                identity.log = Some(mark);
            }
        });
        marked.map(|_| ()).map_err(io::Error::other)
    }
}
