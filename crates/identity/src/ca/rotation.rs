//! Replaces an authority by its successor.
//!
//! The successor issues all certificates at once. Of its predecessors it keeps no private key, only
//! the certificates that link their roots to its own, and the secrets that decrypt old backups. It
//! goes on trusting the previous root until the rotation is finished.

use std::iter::once;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use remora_model::{Digest, limits};

use super::{CertificateAuthority, certify, root_params, signing_params};
use crate::key_derivation::hkdf;
use crate::{ClusterKeys, IdentityError, Key, Trust};

const CLUSTER_KEY_PURPOSE: &[u8] = b"remora: cluster key of a successor, version 1";

/// What an authority keeps of those that it has replaced, the newest first.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Predecessors {
    /// The certificates that follow the root in a chain. See `succession`.
    pub links: Vec<Vec<u8>>,
    /// The root and the cluster key of each.
    former: Vec<(Digest, Zeroizing<[u8; 32]>)>,
    /// How many of them are still trusted: none outside a rotation.
    trusted: usize,
}

impl Predecessors {
    pub(super) fn keys_with(&self, current: &[u8; 32]) -> Result<Arc<ClusterKeys>, IdentityError> {
        let former = self.former.iter().map(|(_, key)| key.as_slice());
        let secrets: Vec<&[u8]> = once(current.as_slice()).chain(former).collect();
        ClusterKeys::derive(&secrets, self.trusted).map(Arc::new)
    }
}

impl CertificateAuthority {
    /// Creates the authority that replaces this one, with `root` as its key.
    pub fn successor(&self, root: Key) -> Result<CertificateAuthority, IdentityError> {
        if self.has_had_root(root.digest()) {
            let why = "this key is or was the root of the agents' CA: a rotation needs a new one";
            return Err(IdentityError::Crypto(why.to_owned()));
        }
        let (above, below) = (root_params(self.cluster), signing_params(self.cluster));
        let mut predecessors = self.predecessors.clone();
        if predecessors.links.is_empty() {
            predecessors.links.push(self.root_cert.clone());
        }
        predecessors.links.insert(0, certify(&above, &root, &above, &self.root)?);
        predecessors.former.insert(0, (self.root(), self.cluster_key.clone()));
        let is_complete = predecessors.former.len() <= limits::FORMER_ROOTS;
        predecessors.former.truncate(limits::FORMER_ROOTS);
        predecessors.links.truncate(limits::FORMER_ROOTS + 1);
        predecessors.trusted = predecessors.former.len().min(predecessors.trusted + 1);

        // Not random: an interrupted rotation may be repeated with the same root at another server,
        // and both must then encrypt alike.
        let cluster_key =
            hkdf(&self.cluster.to_be_bytes(), &root.private()?, &[CLUSTER_KEY_PURPOSE])
                .map_err(|error| IdentityError::crypto("HKDF failed", error))?;
        let signing = Key::generate()?;
        Ok(CertificateAuthority {
            cluster: self.cluster,
            root_cert: certify(&above, &root, &above, &root)?,
            signing_cert: certify(&below, &signing, &above, &root)?,
            root,
            signing,
            bootstrap: self.bootstrap.clone().filter(|_| is_complete),
            keys: predecessors.keys_with(&cluster_key)?,
            cluster_key,
            predecessors,
        })
    }

    /// Returns the current root, and then the former ones.
    fn roots(&self) -> impl Iterator<Item = Digest> {
        once(self.root()).chain(self.predecessors.former.iter().map(|(root, _)| *root))
    }

    /// Returns whether this is the current root or a former one.
    pub fn has_had_root(&self, root: Digest) -> bool {
        self.roots().any(|known| known == root)
    }

    /// Returns what a server with this authority verifies its peers by.
    pub fn trust(&self) -> Trust {
        let root = self.roots().nth(self.predecessors.trusted).unwrap_or_else(|| self.root());
        Trust::Root { root, cluster: self.cluster }
    }

    /// Returns whether the authority still trusts a predecessor of `root`.
    pub fn trusts_predecessor_of(&self, root: Digest) -> bool {
        self.roots().take(self.predecessors.trusted).any(|known| known == root)
    }

    /// Ends the trust in all predecessors of `root`. Trust never moves back to an older root.
    pub fn retire_predecessors_of(&mut self, root: Digest) -> Result<(), IdentityError> {
        let Some(position) = self.roots().position(|known| known == root) else { return Ok(()) };
        self.predecessors.trusted = self.predecessors.trusted.min(position);
        self.keys = self.predecessors.keys_with(&self.cluster_key)?;
        Ok(())
    }
}
