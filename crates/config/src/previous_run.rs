//! Reads the agent's identity from the previous run in the data directory.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use remora_cluster::ConfiguredRole;
use remora_identity::{DataDir, Identity, Trust, verify_chain};
use remora_lifecycle::disk::RealDisk;
use remora_model::{NodeName, Role};

/// The identity that a previous run left in the data directory.
pub(super) struct PreviousRun {
    files: DataDir,
    identity: Identity,
}

impl PreviousRun {
    /// Reads the identity file. An unreadable one is ignored here, because the agent reports it
    /// when it starts.
    pub fn load(data_dir: Option<&Path>) -> Option<PreviousRun> {
        let files = DataDir::new(Arc::new(RealDisk), data_dir?.to_owned());
        let identity = files.read_identity().ok()??;
        Some(PreviousRun { files, identity })
    }

    pub fn name(&self) -> &NodeName {
        &self.identity.name
    }

    /// Returns whether the agent is a member. It then rejoins with the credentials that it has
    /// stored.
    pub fn is_member(&self) -> bool {
        self.identity.admitted.is_some()
    }

    pub fn peers(&self) -> &[std::net::SocketAddr] {
        &self.identity.peers
    }

    /// Returns whether agents on other hosts have to reach this one.
    pub fn has_peers(&self) -> bool {
        self.identity.peers.iter().any(|peer| !remora_net::is_loopback(*peer))
    }

    /// Returns the role of an edge or a relay, according to its certificate; none for another
    /// agent. The join token determined that role at first.
    pub fn previous_role(&self) -> Option<ConfiguredRole> {
        let (admitted, root) = (self.identity.admitted?, self.identity.root?);
        let role = self.files.load_leaf().ok().flatten().and_then(|leaf| {
            let chain: Vec<&[u8]> = leaf.chain().iter().map(Vec::as_slice).collect();
            let trust = Trust::Root { root, cluster: admitted.cluster };
            // An expired certificate still tells the role.
            verify_chain(&chain, &trust, leaf.ends(), Duration::ZERO).ok()
        });
        match role.map(|verified| verified.holder.role) {
            Some(Role::Relay) => Some(ConfiguredRole::Relay),
            _ => Some(ConfiguredRole::Edge),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_peers_do_not_count_as_remote_peers() {
        let dir = tempfile::tempdir().unwrap();
        let files = DataDir::new(Arc::new(RealDisk), dir.path().to_owned());
        let mut identity = Identity::new(NodeName::new("a").unwrap(), 1);
        for (peer, expected) in [("127.0.0.1:8310", false), ("10.0.0.2:8300", true)] {
            identity.peers.push(peer.parse().unwrap());
            files.store_identity(&identity).unwrap();
            assert_eq!(
                PreviousRun::load(Some(dir.path())).unwrap().has_peers(),
                expected,
                "{peer}"
            );
        }
    }
}
