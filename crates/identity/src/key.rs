//! P-256 keys.

use std::fmt;

use aws_lc_rs::encoding::AsBigEndian as _;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair,
    UnparsedPublicKey,
};
use rand::RngExt;
use rcgen::{PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm, SigningKey};
use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;
use zeroize::Zeroizing;

use remora_lifecycle::rng::{self, Rng};
use remora_model::Digest;

use super::IdentityError;
use super::key_derivation::Secret;
use super::sha256::Sha256;

/// An ECDSA key on P-256 with SHA-256. The library wipes the private half when the key is dropped.
pub struct Key {
    pair: EcdsaKeyPair,
}

impl Key {
    pub fn generate() -> Result<Key, IdentityError> {
        Secret::random()?.key("a key of its own")
    }

    pub fn from_pkcs8(bytes: &[u8]) -> Result<Key, IdentityError> {
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, bytes)
            .map_err(|error| IdentityError::crypto("no P-256 key in PKCS#8", error))?;
        Ok(Key { pair })
    }

    /// Like `from_pkcs8`, but also accepts SEC 1, which `openssl ecparam` writes.
    pub fn from_der(bytes: &[u8]) -> Result<Key, IdentityError> {
        let pair = EcdsaKeyPair::from_private_key_der(&ECDSA_P256_SHA256_ASN1_SIGNING, bytes)
            .map_err(|_| IdentityError::Crypto("expected an ECDSA key on P-256".to_owned()))?;
        Ok(Key { pair })
    }

    /// Creates a key from its two halves: a big-endian number, and the point that belongs to it.
    pub(super) fn from_halves(private: &[u8], public: &[u8]) -> Result<Key, IdentityError> {
        let alg = &ECDSA_P256_SHA256_ASN1_SIGNING;
        let pair = EcdsaKeyPair::from_private_key_and_public_key(alg, private, public)
            .map_err(|error| IdentityError::crypto("a key cannot be derived", error))?;
        Ok(Key { pair })
    }

    /// Returns the private key in PKCS#8, for a file or for TLS.
    pub fn pkcs8(&self) -> Result<Zeroizing<Vec<u8>>, IdentityError> {
        let document = self
            .pair
            .to_pkcs8v1()
            .map_err(|error| IdentityError::crypto("a key cannot be written", error))?;
        Ok(Zeroizing::new(document.as_ref().to_vec()))
    }

    /// Returns the private half as a big-endian number. Unlike PKCS#8, it has only one encoding.
    pub(super) fn private(&self) -> Result<Zeroizing<Vec<u8>>, IdentityError> {
        let number = self.pair.private_key().as_be_bytes();
        let number = number.map_err(|error| IdentityError::crypto("cannot read a key", error))?;
        Ok(Zeroizing::new(number.as_ref().to_vec()))
    }

    /// Returns the public half: 65 bytes, an uncompressed point.
    pub fn public(&self) -> &[u8] {
        self.pair.public_key().as_ref()
    }

    /// Returns the public half as an X.509 SubjectPublicKeyInfo in DER.
    pub fn spki(&self) -> Vec<u8> {
        self.subject_public_key_info()
    }

    /// Returns the digest by which this key is pinned.
    pub fn digest(&self) -> Digest {
        digest_of(&self.spki())
    }

    pub(super) fn signature(&self, message: &[u8]) -> Result<Vec<u8>, IdentityError> {
        let signature = self
            .pair
            .sign(&SystemRandom::new(), message)
            .map_err(|error| IdentityError::crypto("cannot sign", error))?;
        Ok(signature.as_ref().to_vec())
    }
}

/// Returns true if `signature` over `message` was made by the key with this public half (a point).
pub(super) fn is_signed(public: &[u8], message: &[u8], signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, public).verify(message, signature).is_ok()
}

/// Returns the SHA-256 digest. A public key is pinned by that of its X.509 SubjectPublicKeyInfo.
pub fn digest_of(bytes: &[u8]) -> Digest {
    let mut sum = Sha256::default();
    sum.update(bytes);
    Digest(sum.finish())
}

/// Returns the digest of the key in a certificate. Nothing is verified.
pub fn certified_key(certificate: &[u8]) -> Option<Digest> {
    let der = CertificateDer::from(certificate);
    Some(digest_of(&EndEntityCert::try_from(&der).ok()?.subject_public_key_info()))
}

/// Fills `bytes` with random bytes of the machine. In a simulation they come from its seed, so that
/// keys and tokens have the same size and order in each run.
pub(super) fn random(bytes: &mut [u8]) -> Result<(), IdentityError> {
    if rng::is_seeded() {
        Rng.fill(bytes);
        return Ok(());
    }
    aws_lc_rs::rand::fill(bytes).map_err(|error| IdentityError::crypto("no random numbers", error))
}

impl PublicKeyData for Key {
    fn der_bytes(&self) -> &[u8] {
        self.public()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl SigningKey for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signature(message).map_err(|_| rcgen::Error::RemoteKeyError)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.digest())
    }
}
