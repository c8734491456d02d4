//! `remora recover`: makes the last server, or a server of a backup, a cluster of its own.

use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use remora_identity::{CertificateAuthority, DataDir, Identity, IdentityError, LocalMember};
use remora_lifecycle::disk::{Disk, RealDisk};
use remora_lifecycle::rng;
use remora_model::{LogMark, Member, NodeId, NodeName, Role};
use remora_raft::{RecoveredLog, has_log};
use remora_state::{Command, Replacement, ReplacementSource, Safeguards, State};

use crate::membership::lost_files::{AUTHORITY_REMEDY, with_remedy};
use crate::peer::error::ClusterError;

/// A stopped server that can become a cluster of its own. Its data directory is locked against
/// other processes.
pub struct ForceRecovery {
    me: LocalMember,
    pub name: NodeName,
    identity: Identity,
    dir: DataDir,
    remains: RecoveredLog,
}

impl ForceRecovery {
    /// Reads everything that the server has stored, and changes nothing.
    pub fn open(data_dir: &Path) -> Result<ForceRecovery, ClusterError> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let dir = DataDir::new(disk.clone(), data_dir.to_owned());
        let stored = match dir.read_identity() {
            Ok(None) | Err(IdentityError::Damaged { .. }) if has_log(&*disk, data_dir) => None,
            read => Some(read?.ok_or_else(|| unusable("it contains no server identity"))?),
        };
        if stored.as_ref().is_some_and(|identity| identity.admitted.is_none()) {
            return Err(unusable("its server was never admitted to a cluster"));
        }
        // With a mark, a missing log is an error, and is not created.
        let mark = stored.as_ref().and_then(|identity| identity.log);
        let mark = mark.unwrap_or_else(|| LogMark { incarnation: rng::random(), floor: 0 });
        let mut config = remora_raft::Config::new(NodeId(0), data_dir);
        config.mark = Some(mark);
        let mut remains = RecoveredLog::open(&disk, &config)?;
        // The recovered server could not start without it.
        dir.require_authority().map_err(|error| with_remedy(error, AUTHORITY_REMEDY))?;
        let state = remains.state();
        let identity = match stored {
            Some(identity) => identity,
            None => rebuild_identity(state, mark)?,
        };
        let me = identity
            .admitted
            .filter(|me| state.member(me.node).is_some_and(|member| member.role == Role::Server))
            .ok_or_else(|| unusable("its log does not list it as a server of the cluster"))?;
        remains.id = me.node;
        Ok(ForceRecovery { me, name: identity.name.clone(), identity, dir, remains })
    }

    /// Prepares an empty data directory for a server of a backup. The cluster keeps its authority,
    /// members and join tokens, so its edges return by themselves.
    pub fn from_backup(
        data_dir: &Path,
        state: State,
        server: &Member,
        authority: &CertificateAuthority,
    ) -> Result<ForceRecovery, ClusterError> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let dir = DataDir::new(disk.clone(), data_dir.to_owned());
        if has_log(&*disk, data_dir) || dir.has_authority() || dir.identity_path().exists() {
            return Err(unusable("it has the files of an agent: stop that, and move them away"));
        }
        let me = LocalMember { cluster: authority.cluster(), node: server.id, founder: false };
        let mut identity = Identity::new(server.name.clone(), rng::random());
        identity.admitted = Some(me);
        let remains =
            RecoveredLog::create(&disk, &remora_raft::Config::new(me.node, data_dir), state)?;
        dir.store_authority(authority)?;
        Ok(ForceRecovery { me, name: server.name.clone(), identity, dir, remains })
    }

    pub fn id(&self) -> NodeId {
        self.me.node
    }

    pub fn state(&self) -> &State {
        self.remains.state()
    }

    /// Returns the voters, as far as this server knows.
    pub fn voters(&self) -> &[NodeId] {
        &self.remains.voters
    }

    /// Returns the number of entries that may or may not have been acknowledged. They are recovered
    /// as if they had been.
    pub fn uncertain_entries(&self) -> u64 {
        self.remains.uncertain_entries
    }

    /// Makes this server the only one, in a new lineage. Safe to repeat after an interruption.
    pub async fn recover(mut self) -> Result<(), ClusterError> {
        // The directory may be an old copy, and may have been recovered before.
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let floor = Safeguards::floor_at(now);
        let command = Command::Replace(Box::new(Replacement {
            source: ReplacementSource::Survivor(self.me.node),
            lineage: rng::random(),
            safeguards: Safeguards { floor, ..Safeguards::default() },
        }));
        self.remains.recover_as_single_voter(command, floor).await?;
        // The server no longer waits for the other servers of `cluster.expect`.
        self.identity.expects = 0;
        // Last, so that no agent starts from a backup that was written only in part.
        Ok(self.dir.store_identity(&self.identity)?)
    }
}

/// Derives a lost identity from the log. That is possible only if the cluster has one server.
fn rebuild_identity(state: &State, mark: LogMark) -> Result<Identity, ClusterError> {
    let mut servers = state.servers();
    let (Some(server), None) = (servers.next(), servers.next()) else {
        return Err(unusable(
            "the file `identity` is missing or damaged, and the log does not show which server \
             this is: put the file back, or recover another server",
        ));
    };
    let cluster = state.identity().cluster;
    let mut identity = Identity::new(server.name.clone(), rng::random());
    identity.admitted = Some(LocalMember { cluster, node: server.id, founder: false });
    identity.log = Some(mark);
    Ok(identity)
}

fn unusable(why: &str) -> ClusterError {
    ClusterError::Config { key: "data_dir", why: why.to_owned() }
}
