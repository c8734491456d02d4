//! Public keys that verify JWTs, read from PEM or from a JSON Web Key (RFC 7517).
//!
//! Signatures go to aws-lc-rs directly: jsonwebtoken has no ES512, and cannot read a key set that
//! contains one key of an unknown kind.

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rsa;
use aws_lc_rs::signature::{self, ParsedPublicKey, VerificationAlgorithm};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde::Deserialize;
use serde_json::Value;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::RSAPublicKey;

/// The supported signature algorithms. All are asymmetric: a key that verifies cannot sign.
static ALGORITHMS: [(&str, &dyn VerificationAlgorithm); 10] = [
    ("RS256", &signature::RSA_PKCS1_2048_8192_SHA256),
    ("RS384", &signature::RSA_PKCS1_2048_8192_SHA384),
    ("RS512", &signature::RSA_PKCS1_2048_8192_SHA512),
    ("PS256", &signature::RSA_PSS_2048_8192_SHA256),
    ("PS384", &signature::RSA_PSS_2048_8192_SHA384),
    ("PS512", &signature::RSA_PSS_2048_8192_SHA512),
    ("ES256", &signature::ECDSA_P256_SHA256_FIXED),
    ("ES384", &signature::ECDSA_P384_SHA384_FIXED),
    ("ES512", &signature::ECDSA_P521_SHA512_FIXED),
    ("EdDSA", &signature::ED25519),
];

/// Returns whether `name` is a supported signature algorithm.
pub(super) fn is_supported(name: &str) -> bool {
    ALGORITHMS.iter().any(|(known, _)| *known == name)
}

/// A public key that verifies at least one algorithm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Key {
    /// The `kid` by which JWTs refer to it.
    pub id: Option<String>,
    /// The only algorithm that its issuer allows it for.
    algorithm: Option<String>,
    encoded: Vec<u8>,
}

/// Why a key cannot verify JWTs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum KeyError {
    #[error("data does not contain any valid RSA, ECDSA, or ED25519 public keys")]
    Invalid,
    #[error("it is a private key; `openssl pkey -pubout` prints its public key")]
    Private,
    #[error("an RSA key must have 2048 to 8192 bits")]
    Size,
}

#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    r#use: Option<String>,
    key_ops: Option<Vec<String>>,
    crv: Option<String>,
    x: Option<String>,
    y: Option<String>,
    n: Option<String>,
    e: Option<String>,
    /// The private part.
    d: Option<String>,
}

impl Key {
    fn new(encoded: Vec<u8>) -> Result<Key, KeyError> {
        if rsa_modulus_len(&encoded).is_some_and(|len| !(256..=1024).contains(&len)) {
            return Err(KeyError::Size);
        }
        let key = Key { id: None, algorithm: None, encoded };
        let is_usable = ALGORITHMS.iter().any(|(name, _)| key.parse_for(name).is_some());
        is_usable.then_some(key).ok_or(KeyError::Invalid)
    }

    /// Reads the first block of a PEM text: a public key, or a certificate.
    pub fn from_pem(pem: &str) -> Result<Key, KeyError> {
        if pem.contains("PRIVATE KEY") {
            return Err(KeyError::Private);
        }
        let block = pem.split_once("-----BEGIN ").map(|(_, block)| block);
        let body = block.and_then(|block| block.split("-----").nth(1)).ok_or(KeyError::Invalid)?;
        let body: String = body.split_whitespace().collect();
        let der = STANDARD.decode(body).map_err(|_| KeyError::Invalid)?;
        let certified = X509Certificate::from_der(&der).ok();
        let certified = certified.map(|(_, certificate)| certificate.public_key().raw.to_vec());
        Key::new(certified.unwrap_or(der))
    }

    /// Reads a member of a key set. Returns `None` if it is malformed, of an unknown kind, or not
    /// meant for signatures, and if it publishes a secret, with which anybody could sign.
    pub fn from_jwk(member: &Value) -> Option<Key> {
        let jwk = Jwk::deserialize(member).ok()?;
        let signs = jwk.r#use.as_deref().is_none_or(|usage| matches!(usage, "sig" | ""));
        let verifies = jwk.key_ops.as_ref().is_none_or(|ops| ops.iter().any(|op| op == "verify"));
        if !signs || !verifies || jwk.d.is_some() {
            return None;
        }
        let key = Key::new(jwk.encode()?).ok()?;
        let id = jwk.kid.filter(|id| !id.is_empty());
        let algorithm = jwk.alg.filter(|name| !name.is_empty());
        Some(Key { id, algorithm, ..key })
    }

    /// Returns `None` if the key is not one for this algorithm.
    fn parse_for(&self, name: &str) -> Option<ParsedPublicKey> {
        if self.algorithm.as_deref().is_some_and(|only| only != name) {
            return None;
        }
        let (_, algorithm) = ALGORITHMS.iter().find(|(known, _)| *known == name)?;
        ParsedPublicKey::new(*algorithm, &self.encoded).ok()
    }

    pub fn supports(&self, algorithm: &str) -> bool {
        self.parse_for(algorithm).is_some()
    }

    pub fn verifies(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        self.parse_for(algorithm).is_some_and(|key| key.verify_sig(message, signature).is_ok())
    }
}

impl Jwk {
    /// Returns the key in an encoding that aws-lc-rs reads.
    fn encode(&self) -> Option<Vec<u8>> {
        let point = |len| {
            let x = left_pad(decode_integer(self.x.as_deref())?, len)?;
            let y = left_pad(decode_integer(self.y.as_deref())?, len)?;
            // SEC 1 marks an uncompressed point with 4.
            Some([vec![4], x, y].concat())
        };
        match (self.kty.as_str(), self.crv.as_deref()) {
            ("RSA", _) => {
                let n = decode_integer(self.n.as_deref())?;
                let e = decode_integer(self.e.as_deref())?;
                let der = rsa::PublicKeyComponents { n, e }.as_der().ok()?;
                Some(der.as_ref().to_vec())
            }
            ("EC", Some("P-256")) => point(32),
            ("EC", Some("P-384")) => point(48),
            ("EC", Some("P-521")) => point(66),
            ("OKP", Some("Ed25519")) => decode(self.x.as_deref()),
            _ => None,
        }
    }
}

/// Decodes base64url. Some issuers pad it.
fn decode(text: Option<&str>) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text?.trim_end_matches('=')).ok()
}

/// Decodes a big-endian integer without its leading zeros, which issuers both add and omit.
fn decode_integer(text: Option<&str>) -> Option<Vec<u8>> {
    Some(decode(text)?.into_iter().skip_while(|byte| *byte == 0).collect())
}

fn left_pad(integer: Vec<u8>, len: usize) -> Option<Vec<u8>> {
    Some([vec![0; len.checked_sub(integer.len())?], integer].concat())
}

/// Returns the length of the modulus in bytes, or `None` if the key is not an RSA key.
fn rsa_modulus_len(der: &[u8]) -> Option<usize> {
    let key = rsa::PublicKey::from_der(der).ok()?;
    let (_, parsed) = RSAPublicKey::from_der(key.as_ref()).ok()?;
    Some(parsed.modulus.iter().skip_while(|byte| **byte == 0).count())
}
