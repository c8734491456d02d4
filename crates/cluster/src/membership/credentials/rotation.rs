//! What an agent does with its credentials when the state changes whom the cluster trusts.
//!
//! The state only gives the signal. An agent pins no root that its own certificate does not prove
//! to succeed the pinned one. So neither a relay nor an old backup can change whom it trusts.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use remora_identity::{CertificateAuthority, IdentityError, Key, Trust, verify_for_renewal};
use remora_model::{Digest, limits};
use remora_rpc::{PeerProof, PeerRejected, VerifiedPeer};
use remora_state::State;
use remora_state::rotation::MovedAgent;

use super::{AgentCredentials, CurrentCredentials};

/// Why a server does not adopt a new authority.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityRefused {
    #[error(
        "this server derives its API certificate from the agents' CA, so clients would reject it \
         after a rotation: set http.tls.ca_key on every server first"
    )]
    DerivesApiAuthority,
    #[error("the new CA is not that of the rotation in progress")]
    Unexpected,
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

impl CurrentCredentials {
    fn pinned_root(&self) -> Option<Digest> {
        match self.trust? {
            Trust::Root { root, .. } => Some(root),
            Trust::Token(_) => None,
        }
    }

    /// Returns the roots from the pinned one to that of this agent's certificate.
    fn own_roots(&self) -> Vec<Digest> {
        let (Some(own), Some(trust)) = (&self.own, &self.trust) else { return Vec::new() };
        let chain: Vec<&[u8]> = own.certificate.chain.iter().map(Vec::as_slice).collect();
        let verified = verify_for_renewal(&chain, trust, UNIX_EPOCH, Duration::MAX);
        verified.map(|verified| verified.roots).unwrap_or_default()
    }
}

impl AgentCredentials {
    /// Records that the API's certificates are derived from the authority.
    pub fn set_derives_api_authority(&self) {
        self.derives_api_authority.store(true, Ordering::Relaxed);
    }

    pub fn check_rotatable(&self) -> Result<(), AuthorityRefused> {
        let is_derived = self.derives_api_authority.load(Ordering::Relaxed);
        if is_derived { Err(AuthorityRefused::DerivesApiAuthority) } else { Ok(()) }
    }

    /// Returns the root that this member verifies its peers by.
    pub fn pinned_root(&self) -> Option<Digest> {
        self.held.lock().pinned_root()
    }

    /// Waits until a server has issued this agent a certificate. It is for a single task.
    pub async fn certificate_replaced(&self) {
        self.certificate_replaced.notified().await;
    }

    /// Returns true if this is an edge or relay that needs a certificate of the next root.
    pub fn must_move(&self, state: &State) -> bool {
        let Some(next_root) = state.rotation().next_root() else { return false };
        let held = self.held.lock();
        held.me.is_some_and(|me| me.role.follows()) && held.own_roots().last() != Some(&next_root)
    }

    /// Returns this agent's report, once it would have a certificate of `root` after a restart too.
    pub fn moved_to(&self, root: Digest) -> Option<MovedAgent> {
        let held = self.held.lock();
        let keys = [held.key.as_ref()?.digest()].into_iter().chain(held.former_keys.clone());
        let report = MovedAgent { root, keys: keys.take(limits::FORMER_ROOTS).collect() };
        let has_moved = held.own_roots().last() == Some(&root);
        drop(held);
        (has_moved && self.unflushed_store().is_none()).then_some(report)
    }

    /// Replaces a server's authority by that of the rotation in progress. It is durable on return.
    pub fn adopt_authority(&self, mut new: CertificateAuthority) -> Result<(), AuthorityRefused> {
        self.check_rotatable()?;
        let _update = self.authority_update.lock();
        let state = self.replica.snapshot();
        let (Some(old), Some(pinned)) = (self.authority(), self.pinned_root()) else {
            return Err(AuthorityRefused::Unexpected);
        };
        if old.root() == new.root() {
            return Ok(());
        }
        if state.rotation().next_root() != Some(new.root()) || !new.has_had_root(pinned) {
            return Err(AuthorityRefused::Unexpected);
        }
        // The sender may still trust what this server has retired.
        new.retire_predecessors_of(pinned)?;
        retire_keys(&mut new, &state)?;
        // The server's key lies beside the authority, so it has leaked with it. Its certificate is
        // public, and would make that key valid under the new root.
        let key = Key::generate()?;
        // After a crash in between, any key suits any authority: a server signs its own certificate.
        if let Some(dir) = self.dir() {
            dir.store_key(&key)?;
            dir.store_authority(&new)?;
        }
        Ok(self.use_authority(Arc::new(new), Some(key))?)
    }

    /// Stops trusting the keys that the cluster has retired: former roots, and the bootstrap key.
    pub fn update_trust(&self, state: &State) -> Result<(), IdentityError> {
        let _update = self.authority_update.lock();
        let Some(root) = state.identity().root else { return Ok(()) };
        let Some(authority) = self.authority() else {
            self.pin_successor(root);
            return Ok(());
        };
        let has_bootstrap_key = state.identity().founding.is_some();
        if !authority.trusts_predecessor_of(root)
            && (has_bootstrap_key || !authority.includes_bootstrap_key())
        {
            return Ok(());
        }
        let mut updated = authority.try_clone()?;
        retire_keys(&mut updated, state)?;
        // The memory comes first, so that the keys are retired even if the disk fails. The next
        // start then retires them again.
        let updated = Arc::new(updated);
        self.use_authority(updated.clone(), None)?;
        self.dir().map_or(Ok(()), |dir| dir.store_authority(&updated))
    }

    fn pin_successor(&self, root: Digest) {
        let mut held = self.held.lock();
        if let Some(Trust::Root { root: pinned, cluster }) = held.trust
            && pinned != root
            && held.own_roots().contains(&root)
        {
            held.trust = Some(Trust::Root { root, cluster });
            drop(held);
            self.store_follower();
        }
    }

    fn use_authority(
        &self,
        authority: Arc<CertificateAuthority>,
        key: Option<Key>,
    ) -> Result<(), IdentityError> {
        let mut held = self.held.lock();
        if let Some(former) = key.and_then(|key| held.key.replace(key)) {
            held.former_keys.insert(0, former.digest());
            held.former_keys.truncate(limits::FORMER_ROOTS);
        }
        held.trust = Some(authority.trust());
        held.authority = Some(authority);
        drop(held);
        self.sign_own().map(|_| ())
    }

    /// Rejects a connection that rests on a retired root, unless its key has moved to the new one.
    ///
    /// Closing all old connections would fail the requests on them. A certificate that was forged
    /// with the old root has another key than the one that the real agent has reported.
    pub(super) fn check_root(&self, verified: &VerifiedPeer) -> Result<(), PeerRejected> {
        let (Some(PeerProof { key, roots }), Some(pinned)) = (&verified.proof, self.pinned_root())
        else {
            return Ok(());
        };
        let state = self.replica.snapshot();
        let report = state.rotation().report_of(verified.peer.id);
        if roots.contains(&pinned) || report.is_some_and(|report| report.keys.contains(key)) {
            return Ok(());
        }
        Err("its certificate is from before the rotation of the agents' CA".into())
    }
}

fn retire_keys(authority: &mut CertificateAuthority, state: &State) -> Result<(), IdentityError> {
    if state.identity().founding.is_none() {
        authority.retire_bootstrap_key();
    }
    state.identity().root.map_or(Ok(()), |root| authority.retire_predecessors_of(root))
}
