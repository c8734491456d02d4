//! An encoded response body, shared by many responses.

use std::hash::{BuildHasher as _, Hash as _, Hasher as _, RandomState};

use bytes::Bytes;
use serde::Serialize;

use remora_http::NoMemory;

use super::go_json;

/// The encoded result of a query.
#[derive(Debug, Clone)]
pub enum CachedBody {
    /// There are no rows. `omitted`: the number of keys whose names JSON cannot represent.
    Nothing { omitted: u64 },
    /// JSON.
    Whole { body: Bytes, omitted: u64 },
    /// The raw value of a key.
    Raw(Bytes),
    /// That of a response which is too large is cached, so that the waiters of a query do not each
    /// encode it again.
    Refused(NoMemory),
}

impl CachedBody {
    pub fn json<T: Serialize>(value: &T, pretty: bool) -> CachedBody {
        match go_json::to_vec(value, pretty) {
            Ok(body) => CachedBody::Whole { body: body.into(), omitted: 0 },
            Err(error) => CachedBody::Refused(error),
        }
    }

    /// Returns the size of the body in bytes.
    pub fn size(&self) -> usize {
        size_of::<CachedBody>()
            + match self {
                CachedBody::Nothing { .. } | CachedBody::Refused(_) => 0,
                CachedBody::Whole { body, .. } | CachedBody::Raw(body) => body.len(),
            }
    }

    /// Returns a hash of the content. Different contents have equal hashes with a probability of
    /// 2^-64. Clients cannot provoke that, because they do not know the hasher's keys.
    pub fn digest(&self, hash_builder: &RandomState) -> u64 {
        let mut hasher = hash_builder.build_hasher();
        match self {
            CachedBody::Nothing { omitted } => (0, omitted).hash(&mut hasher),
            CachedBody::Whole { body, omitted } => (1, body, omitted).hash(&mut hasher),
            CachedBody::Raw(body) => (2, body).hash(&mut hasher),
            CachedBody::Refused(error) => (3, error).hash(&mut hasher),
        }
        hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_tell_contents_apart() {
        let whole = |omitted| CachedBody::Whole { body: Bytes::from_static(b"[]"), omitted };
        let hash_builder = RandomState::new();
        assert_eq!(whole(1).digest(&hash_builder), whole(1).digest(&hash_builder));
        let all = [
            whole(0),
            whole(1),
            CachedBody::Whole { body: Bytes::from_static(b"[1]"), omitted: 0 },
            CachedBody::Raw(Bytes::from_static(b"[]")),
            CachedBody::Nothing { omitted: 0 },
            CachedBody::Nothing { omitted: 1 },
        ];
        let digests = all.iter().map(|content| content.digest(&hash_builder));
        let digests: std::collections::BTreeSet<u64> = digests.collect();
        assert_eq!(digests.len(), all.len());
    }
}
