//! The keys that every server derives from the authority, and that no other agent can derive.
//!
//! A rotation replaces them. While it lasts, some servers lack the new ones, so all go on signing
//! and encrypting with the old ones. Afterwards the old keys verify nothing. They still decrypt,
//! because a restored backup contains what they have encrypted.

use zeroize::Zeroizing;

use super::login_token::LoginTokenKey;
use super::{IdentityError, LoginToken, SealingKey};

/// Keys of which one encrypts, and all decrypt.
#[derive(Debug)]
pub struct KeyRing {
    /// The newest first.
    keys: Vec<SealingKey>,
    current: usize,
}

impl KeyRing {
    fn derive(secrets: &[&[u8]], current: usize) -> Result<KeyRing, IdentityError> {
        if current >= secrets.len() {
            return Err(IdentityError::Crypto("the key in use is missing".to_owned()));
        }
        let keys: Result<_, _> = secrets.iter().map(|it| SealingKey::derive(it)).collect();
        Ok(KeyRing { keys: keys?, current })
    }

    /// Derives the keys of a node from the result of [`KeyRing::node_secrets`].
    pub fn of_node(secrets: &str) -> Result<KeyRing, IdentityError> {
        KeyRing::derive(&secrets.split(' ').map(str::as_bytes).collect::<Vec<_>>(), 0)
    }

    /// Returns a node's secret for each key, separated by spaces. Released agents expect only one,
    /// but their cluster has never had a rotation.
    pub fn node_secrets(&self, node: &[u8]) -> Result<Zeroizing<String>, IdentityError> {
        let secrets = self.keys.iter().map(|key| key.node_secret(node));
        let secrets = secrets.collect::<Result<Vec<_>, _>>()?;
        Ok(Zeroizing::new(secrets.iter().map(|it| it.as_str()).collect::<Vec<_>>().join(" ")))
    }

    /// Returns the key that encrypts.
    pub fn current(&self) -> &SealingKey {
        &self.keys[self.current]
    }

    pub fn open(&self, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        self.keys.iter().find_map(|key| key.open(sealed))
    }

    /// Like `open`, but only for what a replaced key has encrypted.
    pub fn open_outdated(&self, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        self.keys[self.current + 1..].iter().find_map(|key| key.open(sealed))
    }
}

/// The keys that sign login tokens, and those that encrypt the secrets in the state.
pub struct ClusterKeys {
    pub sealing: KeyRing,
    signing: LoginTokenKey,
    /// Another server may have finished the rotation already, and sign with one of these.
    newer: Vec<LoginTokenKey>,
}

impl ClusterKeys {
    /// `secrets` are the cluster keys, the newest first. The one at `current` is in use.
    pub(super) fn derive(secrets: &[&[u8]], current: usize) -> Result<ClusterKeys, IdentityError> {
        let sealing = KeyRing::derive(secrets, current)?;
        let newer: Result<_, _> =
            secrets[..current].iter().map(|it| LoginTokenKey::derive(it)).collect();
        Ok(ClusterKeys {
            sealing,
            signing: LoginTokenKey::derive(secrets[current])?,
            newer: newer?,
        })
    }

    /// Returns the keys of a cluster without an authority. Its login tokens are valid until its one
    /// server stops, and only the permissions of the data directory protect its secrets.
    pub fn without_authority(random: &[u8]) -> Result<ClusterKeys, IdentityError> {
        let sealing = KeyRing::derive(&[&[]], 0)?;
        Ok(ClusterKeys { sealing, signing: LoginTokenKey::derive(random)?, newer: Vec::new() })
    }

    pub fn sign(&self, token: &LoginToken) -> String {
        self.signing.sign(token)
    }

    /// Returns the token's contents if this cluster has issued it. Does not check its expiry.
    pub fn verify(&self, token: &str) -> Option<LoginToken> {
        self.signing.verify(token).or_else(|| self.newer.iter().find_map(|key| key.verify(token)))
    }
}
