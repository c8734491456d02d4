//! Rewrites the `:authority` that Go's etcd client sends into one that hyper accepts.
//!
//! etcdctl 3.4 sends a whole URL there (`http://127.0.0.1:2379`), and clients 3.5.0 to 3.5.9 with
//! several endpoints send `#initially=[…]`. Go's servers accept any text; hyper rejects the request
//! before a handler sees it. So an invalid authority is overwritten in place before hyper reads it.
//! The header block keeps its length, and hyper's dynamic table always has the entries that the
//! client refers to.

mod frames;
mod headers;
mod huffman;
mod reader;

#[cfg(test)]
mod tests;

use http::uri::Authority;

pub use reader::Reader;

/// Replaces an invalid authority, padded with `-` to the same length. No web page can have sent it,
/// because browsers do not send a user in front of a host.
const PLACEHOLDER: &str = "-@-";

/// Returns whether the authority replaces an invalid one.
pub fn is_placeholder(authority: &str) -> bool {
    let rest = authority.strip_prefix(PLACEHOLDER);
    rest.is_some_and(|rest| rest.bytes().all(|byte| byte == b'-'))
}

/// Overwrites the literal authority in a header block if it is invalid.
fn replace_invalid(block: &mut [u8]) {
    let Some(literal) = headers::authority(block) else { return };
    // hyper itself rejects a string that cannot be decoded.
    let Some(text) = literal.text(block) else { return };
    let len = literal.value.len();
    // An entry in hyper's table may be shorter than the client's. hyper then evicts it later, so
    // what the client refers to is still there. The entry must not be longer.
    let fits = (PLACEHOLDER.len()..=text.len()).contains(&len);
    if fits && Authority::try_from(&*text).is_err() {
        literal.overwrite(block, PLACEHOLDER.bytes().chain(std::iter::repeat(b'-')));
    }
}
