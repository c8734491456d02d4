//! Signed login tokens of users.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::hmac::{self, HMAC_SHA256};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as B64;

use remora_model::limits;

use super::IdentityError;
use super::key_derivation::hkdf;

/// The first byte of a token.
const VERSION: u8 = 1;
const KEY: usize = 32;
/// Purpose of the derived key. Other uses of the same secret have other keys.
const PURPOSE: &[u8] = b"remora: tokens of users, version 1";

/// The contents of a login token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoginToken {
    pub user: String,
    /// The generation of the password with which the user logged in.
    pub generation: u64,
    /// End of the token's validity, in whole seconds. Like certificates, tokens are checked against
    /// the wall clock.
    pub ends: SystemTime,
}

/// The key that signs and verifies login tokens.
pub(super) struct LoginTokenKey(hmac::Key);

impl LoginTokenKey {
    pub fn derive(secret: &[u8]) -> Result<LoginTokenKey, IdentityError> {
        let failed = |error| IdentityError::crypto("a key for tokens cannot be derived", error);
        let key = hkdf::<KEY>(&[], secret, &[PURPOSE]).map_err(failed)?;
        Ok(LoginTokenKey(hmac::Key::new(HMAC_SHA256, key.as_slice())))
    }

    /// Returns `version, generation, end, name`, a dot, and the signature over the first half. Both
    /// halves are in base64 for URLs.
    pub fn sign(&self, token: &LoginToken) -> String {
        let mut payload = vec![VERSION];
        payload.extend_from_slice(&token.generation.to_be_bytes());
        payload.extend_from_slice(&seconds(token.ends).to_be_bytes());
        payload.extend_from_slice(token.user.as_bytes());
        let payload = B64.encode(payload);
        let signature = B64.encode(hmac::sign(&self.0, payload.as_bytes()));
        format!("{payload}.{signature}")
    }

    /// Returns the token's contents if this cluster has issued it. Does not check whether it is
    /// still valid.
    pub fn verify(&self, token: &str) -> Option<LoginToken> {
        if token.len() > limits::ACCESS_TOKEN {
            return None;
        }
        let (payload, signature) = token.split_once('.')?;
        let signature = B64.decode(signature).ok()?;
        hmac::verify(&self.0, payload.as_bytes(), &signature).ok()?;
        let payload = B64.decode(payload).ok()?;
        let (&[VERSION], rest) = payload.split_first_chunk::<1>()? else { return None };
        let (generation, rest) = rest.split_first_chunk::<8>()?;
        let (ends, name) = rest.split_first_chunk::<8>()?;
        Some(LoginToken {
            user: String::from_utf8(name.to_vec()).ok()?,
            generation: u64::from_be_bytes(*generation),
            ends: UNIX_EPOCH.checked_add(Duration::from_secs(u64::from_be_bytes(*ends)))?,
        })
    }
}

fn seconds(at: SystemTime) -> u64 {
    at.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
