//! The cache key of a query: path, parameters and caller. Pure.

use remora_access::Caller;

use crate::http::params::Params;

/// Parameters that select freshness, wait time or caller, and do not change the result.
const IGNORED_PARAMS: [&str; 9] =
    ["index", "wait", "stale", "consistent", "cached", "max_stale", "token", "dc", "datacenter"];

/// The identity of a query. Requests with equal keys share one response.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct CacheKey {
    text: Box<[u8]>,
    caller: Caller,
}

impl CacheKey {
    /// Returns the key of a query. `path` is the route's path, `rest` is what follows it in the
    /// request, and `about` is the linked datacenter and what `rest` resolves to.
    pub fn new(
        path: &str,
        rest: &[u8],
        about: [&str; 2],
        params: &Params<'_>,
        caller: &Caller,
    ) -> CacheKey {
        let mut text = Vec::with_capacity(path.len() + rest.len() + 64);
        // Each part follows its length, so that different queries never have equal keys.
        part(&mut text, path.as_bytes());
        part(&mut text, rest);
        about.iter().for_each(|about| part(&mut text, about.as_bytes()));
        for (name, value) in params.by_name(&IGNORED_PARAMS) {
            part(&mut text, name.as_bytes());
            part(&mut text, value.as_bytes());
        }
        CacheKey { text: text.into(), caller: caller.clone() }
    }

    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns the size of the key in bytes.
    pub fn size(&self) -> usize {
        size_of::<CacheKey>() + self.text.len()
    }
}

fn part(text: &mut Vec<u8>, part: &[u8]) {
    text.extend_from_slice(&u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes());
    text.extend_from_slice(part);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(rest: &str, query: &str) -> CacheKey {
        let params = Params::parse(Some(query)).unwrap();
        CacheKey::new("/v1/health/service/", rest.as_bytes(), [""; 2], &params, &Caller::Nobody)
    }

    #[test]
    fn consistency_and_wait_parameters_do_not_change_the_key() {
        let waits = "index=7&passing&wait=5s&stale&token=x&tag=a";
        assert_eq!(key("web", "tag=a&passing"), key("web", waits));
    }

    #[test]
    fn different_queries_have_different_keys() {
        let keys = [
            key("web", ""),
            key("we", "b"),
            key("web", "passing"),
            key("web", "passing=0"),
            key("web", "tag=a&tag=b"),
            key("web", "tag=b&tag=a"),
            key("web", "tag=a%26tag%3Db"),
            key("web", "pretty"),
        ];
        for (at, one) in keys.iter().enumerate() {
            for other in keys.iter().skip(at + 1) {
                assert_ne!(one, other);
            }
        }
        let params = Params::default();
        let of = |caller| CacheKey::new("/v1/kv/", b"a", [""; 2], &params, &caller);
        assert_ne!(of(Caller::Nobody), of(Caller::InvalidToken));
    }
}
