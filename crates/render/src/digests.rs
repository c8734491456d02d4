//! Digests of strings, in hexadecimal digits, for templates of every language.

use data_encoding::HEXLOWER;
use hmac::{Hmac, KeyInit as _, Mac as _};
use md5::{Digest as _, Md5};
use sha1::Sha1;
use sha2::{Sha256, Sha512};

pub(super) fn md5(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Md5::digest(bytes))
}

pub(super) fn sha1(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha1::digest(bytes))
}

pub(super) fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes))
}

pub(super) fn sha512(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha512::digest(bytes))
}

pub(super) fn hmac_sha256(bytes: &[u8], key: &[u8]) -> String {
    // A key may have any length, so none is refused.
    Hmac::<Sha256>::new_from_slice(key).map_or_else(
        |refused| refused.to_string(),
        |mac| HEXLOWER.encode(&mac.chain_update(bytes).finalize().into_bytes()),
    )
}
