//! Proof of a join token: a signature over the connection and the new key.

use super::IdentityError;
use super::key::{Key, is_signed};

/// The signature in DER.
pub type Proof = Vec<u8>;

const LABEL: &[u8] = b"remora join 1\0";

/// Returns the message that is signed: the label, the connection's exporter (RFC 9266), and the
/// public key for which a certificate is requested. All parts but the last have a fixed length, so
/// their boundaries are unambiguous.
fn message(binding: &[u8; 32], spki: &[u8]) -> Vec<u8> {
    [LABEL, binding.as_slice(), spki].concat()
}

/// Signs a request for a certificate of the key `spki` on this connection, with the token's key.
pub fn prove(key: &Key, binding: &[u8; 32], spki: &[u8]) -> Result<Proof, IdentityError> {
    key.signature(&message(binding, spki))
}

/// Returns true if the holder of the token's key signed this request. `public` is the public half
/// of that key (a point).
pub fn verify_proof(public: &[u8], binding: &[u8; 32], spki: &[u8], proof: &[u8]) -> bool {
    is_signed(public, &message(binding, spki), proof)
}
