//! `remora recover`: makes the last server a cluster of its own.

use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use remora_identity::{DataDir, LocalMember};
use remora_lifecycle::disk::{Disk, RealDisk};
use remora_lifecycle::rng;
use remora_model::{NodeId, NodeName, Role};
use remora_raft::RecoveredLog;
use remora_state::{Command, Replacement, ReplacementSource, Safeguards, State};

use crate::peer::error::ClusterError;

/// A stopped server that can become a cluster of its own. Its data directory is locked against
/// other processes.
pub struct ForceRecovery {
    me: LocalMember,
    pub name: NodeName,
    dir: DataDir,
    remains: RecoveredLog,
}

impl ForceRecovery {
    /// Reads everything that the server has stored, and changes nothing.
    pub fn open(data_dir: &Path) -> Result<ForceRecovery, ClusterError> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let nobody = |why: &str| ClusterError::Config { key: "data_dir", why: why.to_owned() };
        let dir = DataDir::new(disk.clone(), data_dir.to_owned());
        let identity = dir.read_identity()?;
        let identity = identity.ok_or_else(|| nobody("it contains no server identity"))?;
        let Some(me) = identity.admitted else {
            return Err(nobody("its server was never admitted to a cluster"));
        };
        let mut config = remora_raft::Config::new(me.node, data_dir);
        config.mark = identity.log;
        let remains = RecoveredLog::open(&disk, &config)?;
        let state = remains.state();
        if state.member(me.node).is_none_or(|member| member.role != Role::Server) {
            return Err(nobody("its log does not list it as a server of the cluster"));
        }
        Ok(ForceRecovery { me, name: identity.name, dir, remains })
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
    pub async fn recover(self) -> Result<(), ClusterError> {
        // The server no longer waits for the other servers of `cluster.expect`.
        if let Some(mut identity) = self.dir.read_identity()?.filter(|one| one.expects > 0) {
            identity.expects = 0;
            self.dir.store_identity(&identity)?;
        }
        // The directory may be an old copy, and may have been recovered before.
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let floor = Safeguards::floor_at(now);
        let command = Command::Replace(Box::new(Replacement {
            source: ReplacementSource::Survivor(self.me.node),
            lineage: rng::random(),
            safeguards: Safeguards { floor, ..Safeguards::default() },
        }));
        self.remains.recover_as_single_voter(command, floor).await?;
        Ok(())
    }
}
