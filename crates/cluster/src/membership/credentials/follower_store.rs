//! The credentials of an edge or relay on disk.
//!
//! Such an agent can run without a disk, so a failed write never fails a join or a renewal.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;

use remora_identity::{
    AgentCertificate, IdentityError, Key, LocalMember, Trust, verify_for_renewal,
};
use remora_model::Digest;
use remora_rpc::{LocalCertificate, Peer};

use crate::membership::identity_store::IdentityStore;

/// All that an edge or relay needs to start without its join token.
pub struct FollowerRecord {
    pub certificate: Arc<LocalCertificate>,
    pub member: LocalMember,
    pub root: Digest,
}

pub struct FollowerStore {
    identity_store: IdentityStore,
    nonce: u128,
    /// The newest record, until it is durable.
    unstored: Mutex<Option<FollowerRecord>>,
}

impl FollowerStore {
    pub fn new(identity_store: IdentityStore, random_nonce: u128) -> FollowerStore {
        let nonce = identity_store.identity().map_or(random_nonce, |identity| identity.nonce);
        FollowerStore { identity_store, nonce, unstored: Mutex::default() }
    }

    /// Loads the certificate, whatever its dates: the clock may not be set yet.
    pub fn load(&self, trust: &Trust) -> Result<(Peer, AgentCertificate), IdentityError> {
        let dir = self.identity_store.files();
        let path = dir.path().join("agent.chain");
        let leaf = dir.require_leaf()?;
        let chain: Vec<&[u8]> = leaf.chain().iter().map(Vec::as_slice).collect();
        let holder = verify_for_renewal(&chain, trust, UNIX_EPOCH, Duration::MAX)
            .map_err(|rejection| IdentityError::Content { path, why: rejection.to_string() })?
            .holder;
        Ok((Peer { id: holder.node, role: holder.role }, leaf))
    }

    /// Returns the nonce for join requests. If it cannot be stored now, it is with the certificate.
    pub fn nonce(&self) -> u128 {
        if let Err(error) = self.identity_store.write(|identity| identity.nonce = self.nonce) {
            tracing::debug!(%error, "cannot store the nonce yet");
        }
        self.nonce
    }

    /// Stores a record now, or else at a later `flush`, whose caller reports the failure.
    pub fn store(&self, record: FollowerRecord) {
        let mut unstored = self.unstored.lock();
        *unstored = self.write(&record).is_err().then_some(record);
    }

    pub fn has_unstored(&self) -> bool {
        self.unstored.lock().is_some()
    }

    pub fn flush(&self) -> Result<(), IdentityError> {
        let mut unstored = self.unstored.lock();
        if let Some(record) = &*unstored {
            self.write(record)?;
        }
        *unstored = None;
        Ok(())
    }

    /// In this order, a crash leaves no keys without an identity, and no membership without keys.
    fn write(&self, record: &FollowerRecord) -> Result<(), IdentityError> {
        let dir = self.identity_store.files();
        self.identity_store.write(|identity| identity.nonce = self.nonce)?;
        let key = Key::from_pkcs8(&record.certificate.key)?;
        if !matches!(dir.load_key(), Ok(Some(stored)) if stored.digest() == key.digest()) {
            dir.store_key(&key)?;
        }
        dir.store_chain(&record.certificate.chain)?;
        self.identity_store.write(|identity| {
            identity.admitted = Some(record.member);
            identity.root = Some(record.root);
        })?;
        Ok(())
    }
}
