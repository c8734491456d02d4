//! Digests of texts, in hexadecimal digits, for templates of every language.

use hmac::{Hmac, KeyInit as _, Mac as _};
use md5::{Digest as _, Md5};
use sha1::Sha1;
use sha2::{Sha256, Sha512};

pub(super) fn md5(text: &str) -> String {
    hex(&Md5::digest(text))
}

pub(super) fn sha1(text: &str) -> String {
    hex(&Sha1::digest(text))
}

pub(super) fn sha256(text: &str) -> String {
    hex(&Sha256::digest(text))
}

pub(super) fn sha512(text: &str) -> String {
    hex(&Sha512::digest(text))
}

pub(super) fn hmac_sha256(text: &str, key: &str) -> String {
    // A key may have any length, so none is refused.
    Hmac::<Sha256>::new_from_slice(key.as_bytes()).map_or_else(
        |refused| refused.to_string(),
        |mac| hex(&mac.chain_update(text).finalize().into_bytes()),
    )
}

fn hex(digest: &[u8]) -> String {
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}
