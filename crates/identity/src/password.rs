//! Password hashing (Argon2id), and verification of etcd's hashes (bcrypt).

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as B64;
use zeroize::Zeroizing;

/// Memory in KiB, passes and lanes: OWASP's minimum for Argon2id with so little memory.
const COST: (u32, u32, u32) = (7 * 1024, 5, 1);
const SALT: usize = 16;
const HASH: usize = 32;

/// The random bytes that go into a hash.
pub type Salt = [u8; SALT];

/// Hashes a password. Takes about ten milliseconds and a few MiB. Returns `None` if there is not
/// enough memory.
///
/// The result is `$argon2id$v=19$m=…,t=…,p=…$SALT$HASH`, as the reference implementation writes it.
pub fn hash_password(password: &str, salt: &Salt) -> Option<String> {
    Some(encode(salt, derive(password, salt, COST)?.as_slice()))
}

/// Returns true if `hash` was made of this password. Takes as long as hashing. Returns false if
/// `hash` is not valid.
pub fn is_password(password: &str, hash: &str) -> bool {
    let Some((salt, hash, cost)) = parse(hash) else { return false };
    let derived = derive(password, &salt, cost);
    derived.is_some_and(|derived| verify_slices_are_equal(derived.as_slice(), &hash).is_ok())
}

/// Like [`is_password`], for a bcrypt hash. The caller must bound the hash's cost. As in etcd, only
/// the first 72 bytes of the password count.
pub fn is_bcrypt_password(password: &str, hash: &str) -> bool {
    bcrypt::verify(password, hash).unwrap_or(false)
}

/// Returns a hash that no password matches. Logins of unknown users are checked against it, so that
/// they take as long as those of known users.
pub fn dummy_hash() -> String {
    encode(&[0; SALT], &[0; HASH])
}

fn encode(salt: &Salt, hash: &[u8]) -> String {
    let (memory, passes, lanes) = COST;
    let (salt, hash) = (B64.encode(salt), B64.encode(hash));
    format!("$argon2id$v=19$m={memory},t={passes},p={lanes}${salt}${hash}")
}

fn derive(password: &str, salt: &[u8], cost: (u32, u32, u32)) -> Option<Zeroizing<[u8; HASH]>> {
    let params = Params::new(cost.0, cost.1, cost.2, Some(HASH)).ok()?;
    let argon = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    let mut hash = Zeroizing::new([0; HASH]);
    argon.hash_password_into(password.as_bytes(), salt, hash.as_mut_slice()).ok()?;
    Some(hash)
}

type Parsed = (Vec<u8>, Vec<u8>, (u32, u32, u32));

fn parse(hash: &str) -> Option<Parsed> {
    let mut parts = hash.strip_prefix("$argon2id$v=19$")?.split('$');
    let (cost, salt, hash) = (parts.next()?, parts.next()?, parts.next()?);
    let fields = cost.split(',').zip(["m=", "t=", "p="]);
    let mut numbers = fields.map(|(field, name)| field.strip_prefix(name)?.parse::<u32>().ok());
    let cost = (numbers.next()??, numbers.next()??, numbers.next()??);
    let hash = B64.decode(hash).ok().filter(|hash| hash.len() == HASH)?;
    Some((B64.decode(salt).ok()?, hash, cost))
}
