//! Reads the ACL token of a request.

use http::HeaderMap;
use http::header::AUTHORIZATION;

/// Stands for a header that is not text. It is no token's secret, in either header.
const MALFORMED: &str = "Bearer malformed";

/// Returns the token in `X-Consul-Token`, else in `Authorization: Bearer …`. An empty one is none.
/// One that is not text is an unknown token: as none, it would get the agent's default token.
pub fn token(headers: &HeaderMap) -> Option<&str> {
    let header = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or(MALFORMED));
    let given = header("x-consul-token").filter(|token| !token.is_empty());
    given.or_else(|| {
        let (scheme, token) = header(AUTHORIZATION.as_str())?.split_once([' ', '\t'])?;
        let token = token.trim();
        (scheme.eq_ignore_ascii_case("bearer") && !token.is_empty()).then_some(token)
    })
}

#[cfg(test)]
mod tests {
    use crate::token::*;

    #[test]
    fn a_token_is_found_where_clients_put_it() {
        let found = |pairs: &[(&'static str, &'static str)]| {
            let pair = |(name, value): &(&'static str, &'static str)| {
                (name.parse().unwrap(), http::HeaderValue::from_bytes(value.as_bytes()).unwrap())
            };
            let headers: HeaderMap = pairs.iter().map(pair).collect();
            token(&headers).map(str::to_owned)
        };
        assert_eq!(found(&[]), None);
        assert_eq!(found(&[("x-consul-token", "a")]), Some("a".to_owned()));
        assert_eq!(found(&[("x-consul-token", "")]), None);
        assert_eq!(found(&[("authorization", "bearer b")]), Some("b".to_owned()));
        assert_eq!(found(&[("authorization", "Basic b")]), None);
        let two = [("authorization", "Bearer b"), ("x-consul-token", "a")];
        assert_eq!(found(&two), Some("a".to_owned()));
        assert_eq!(found(&[("authorization", "Bearer\tb")]), Some("b".to_owned()));
        assert!(found(&[("x-consul-token", "\u{feff}a")]).is_some());
        assert!(found(&[("authorization", "Bearer é")]).is_some());
    }
}
