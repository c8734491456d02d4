//! Encrypts secrets that only servers, or only servers and one agent, may read.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use zeroize::Zeroizing;

use remora_model::Digest;

use super::IdentityError;
use super::key::digest_of;
use super::key_derivation::{Secret, hkdf};

/// Purpose of the derived key. Other uses of the same secret have other keys.
const PURPOSE: &[u8] = b"remora: sealed secrets of tokens, version 1";
const ROOT_PURPOSE: &[u8] = b"remora: root of a sealing key, version 1";
const KEY: usize = 32;

/// The key that encrypts the secrets of ACL tokens, the credentials of one node's checks, or the
/// authority in a backup.
#[derive(Debug)]
pub struct SealingKey {
    cipher: LessSafeKey,
    /// Nonces and the secrets of nodes are derived from it.
    root: Secret,
}

impl SealingKey {
    /// Returns the secret from which a node derives its own key. `node` identifies it.
    pub(super) fn node_secret(&self, node: &[u8]) -> Result<Zeroizing<String>, IdentityError> {
        Ok(Secret::new(*self.root.derive(&[b"node: ", &digest_of(node).0])?).reveal())
    }

    pub fn derive(secret: &[u8]) -> Result<SealingKey, IdentityError> {
        let failed = |error| IdentityError::crypto("a key for secrets cannot be derived", error);
        let key = hkdf::<KEY>(&[], secret, &[PURPOSE]).map_err(failed)?;
        let key = UnboundKey::new(&AES_256_GCM, key.as_slice()).map_err(failed)?;
        let root = hkdf(&[], secret, &[ROOT_PURPOSE]).map_err(failed)?;
        Ok(SealingKey { cipher: LessSafeKey::new(key), root: Secret::new(*root) })
    }

    /// Encrypts a secret, and returns the nonce followed by the ciphertext. No nonce may be used
    /// twice.
    pub fn seal(&self, secret: &[u8], nonce: [u8; NONCE_LEN]) -> Result<Vec<u8>, IdentityError> {
        let failed = |error| IdentityError::crypto("a secret cannot be sealed", error);
        let mut bytes = secret.to_vec();
        let unique = Nonce::assume_unique_for_key(nonce);
        self.cipher.seal_in_place_append_tag(unique, Aad::empty(), &mut bytes).map_err(failed)?;
        Ok([&nonce[..], &bytes].concat())
    }

    /// Like `seal`, but equal secrets give equal results: the nonce is a keyed hash of the secret.
    pub fn seal_deterministic(&self, secret: &[u8]) -> Result<Vec<u8>, IdentityError> {
        self.seal(secret, *self.root.derive(&[b"nonce: ", &digest_of(secret).0])?)
    }

    /// Decrypts a secret. Returns `None` if it was encrypted with another key, or is damaged.
    pub fn open(&self, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let (nonce, rest) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let mut bytes = Zeroizing::new(rest.to_vec());
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let opened = self.cipher.open_in_place(nonce, Aad::empty(), &mut bytes).ok()?;
        Some(Zeroizing::new(opened.to_vec()))
    }
}

/// Returns the digest by which a token's secret is looked up. Secrets are random, so they cannot be
/// guessed from their digest.
pub fn digest_of_secret(secret: &str) -> Digest {
    digest_of(secret.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_decrypts_only_unchanged_and_with_its_own_key() {
        let [ours, theirs] = [b"ours", b"them"].map(|key| SealingKey::derive(key).unwrap());
        let sealed = ours.seal(b"b0d5", [7; 12]).unwrap();
        assert_eq!(*ours.open(&sealed).unwrap(), b"b0d5");
        assert!(!sealed.windows(4).any(|window| window == b"b0d5"));
        assert!(theirs.open(&sealed).is_none());
        for at in 0..sealed.len() {
            let mut damaged = sealed.clone();
            damaged[at] ^= 1;
            assert!(ours.open(&damaged).is_none(), "byte {at}");
            assert!(ours.open(&sealed[..at]).is_none(), "cut at {at}");
        }
        assert_ne!(ours.seal(b"b0d5", [8; 12]).unwrap()[12..], sealed[12..]);
    }

    #[test]
    fn only_equal_secrets_share_a_nonce() {
        let key = SealingKey::derive(b"ours").unwrap();
        let [a, again, b] = [b"a", b"a", b"b"].map(|it| key.seal_deterministic(it).unwrap());
        assert_eq!(a, again);
        assert_ne!(a[..NONCE_LEN], b[..NONCE_LEN]);
    }

    #[test]
    fn each_node_of_each_cluster_has_its_own_secret() {
        let secret = |cluster: &[u8], node| {
            SealingKey::derive(cluster).unwrap().node_secret(str::as_bytes(node)).unwrap()
        };
        assert_eq!(secret(b"ours", "a"), secret(b"ours", "a"));
        assert_ne!(secret(b"ours", "a"), secret(b"ours", "b"));
        assert_ne!(secret(b"ours", "a"), secret(b"them", "a"));
    }
}
