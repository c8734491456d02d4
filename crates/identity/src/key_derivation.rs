//! Keys derived from a secret, such as that of a join token. Pure.

use std::fmt;

use aws_lc_rs::agreement::{ECDH_P256, PrivateKey};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::hkdf::{HKDF_SHA256, KeyType, Salt};
use data_encoding::HEXLOWER;
use zeroize::Zeroizing;

use remora_model::unhex;

use super::IdentityError;
use super::key::{Key, random};

/// Names the version of the derivation. Another version gives other results for every purpose.
const SALT: &[u8] = b"remora join token 1";
/// One number in 2^32 is not a valid P-256 key. This many in a row do not happen.
const TRIES: u8 = 8;
/// The bytes that sibling secrets share. Each half has the 128 bits of security of a P-256 key.
const SHARED: usize = 16;

/// 256 random bits. Only `reveal` shows them, and they are wiped when dropped.
#[derive(Clone)]
pub struct Secret(Zeroizing<[u8; 32]>);

impl Secret {
    pub fn random() -> Result<Secret, IdentityError> {
        let mut bytes = Zeroizing::new([0; 32]);
        random(bytes.as_mut_slice())?;
        Ok(Secret(bytes))
    }

    /// Returns a new secret whose first half is that of this one.
    pub(super) fn sibling(&self) -> Result<Secret, IdentityError> {
        let mut sibling = self.clone();
        random(&mut sibling.0[SHARED..])?;
        Ok(sibling)
    }

    /// Returns the secret that all siblings of this one have in common.
    pub(super) fn shared(&self) -> Secret {
        let mut shared = self.clone();
        shared.0[SHARED..].fill(0);
        shared
    }

    pub(super) fn new(bytes: [u8; 32]) -> Secret {
        Secret(Zeroizing::new(bytes))
    }

    pub(super) fn parse(text: &str) -> Option<Secret> {
        unhex(text).map(Secret::new)
    }

    /// Returns the secret as 64 hex digits.
    pub(super) fn reveal(&self) -> Zeroizing<String> {
        // This allocates the whole buffer at once, so no copy is left in memory.
        Zeroizing::new(HEXLOWER.encode(&self.0[..]))
    }

    /// Derives bytes for one purpose. The secret cannot be computed from them.
    pub(super) fn derive<const N: usize>(
        &self,
        purpose: &[&[u8]],
    ) -> Result<Zeroizing<[u8; N]>, IdentityError> {
        hkdf(SALT, self.0.as_slice(), purpose)
            .map_err(|error| IdentityError::crypto("HKDF failed", error))
    }

    /// Derives the P-256 key for one purpose. The result is always the same.
    pub fn key(&self, purpose: &str) -> Result<Key, IdentityError> {
        let mut last = IdentityError::Crypto("no key can be derived".to_owned());
        for attempt in 0..TRIES {
            let number = self.derive::<32>(&[b"P-256 key: ", purpose.as_bytes(), &[attempt]])?;
            match PrivateKey::from_private_key(&ECDH_P256, number.as_slice()) {
                Ok(private) => {
                    let public = private.compute_public_key().map_err(|error| {
                        IdentityError::crypto("cannot compute the public key", error)
                    })?;
                    return Key::from_halves(number.as_slice(), public.as_ref());
                }
                Err(error) => last = IdentityError::crypto("no key can be derived", error),
            }
        }
        Err(last)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(redacted)")
    }
}

/// Derives `N` bytes for one purpose with HKDF-SHA256.
pub(super) fn hkdf<const N: usize>(
    salt: &[u8],
    secret: &[u8],
    purpose: &[&[u8]],
) -> Result<Zeroizing<[u8; N]>, Unspecified> {
    let mut out = Zeroizing::new([0; N]);
    let prk = Salt::new(HKDF_SHA256, salt).extract(secret);
    prk.expand(purpose, Length(N))?.fill(out.as_mut_slice())?;
    Ok(out)
}

struct Length(usize);

impl KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}
