//! Detects lists that ACLs have filtered, so that commands can tell the user.

use http::HeaderMap;

/// The effect of ACLs on a response, according to its headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visibility {
    Complete,
    /// The agent left out results that the token may not read.
    Filtered,
    /// No token was sent, and the default policy is deny. Agents don't tell anonymous callers
    /// whether results were filtered.
    Unknown,
}

impl Visibility {
    pub(super) fn of(headers: &HeaderMap, has_token: bool) -> Visibility {
        let is = |name, value: &str| headers.get(name).is_some_and(|found| found == value);
        if is("x-consul-results-filtered-by-acls", "true") {
            Visibility::Filtered
        } else if !has_token && is("x-consul-default-acl-policy", "deny") {
            Visibility::Unknown
        } else {
            Visibility::Complete
        }
    }

    /// Returns the reason why results may be missing, or none if the response is complete.
    pub fn why(self) -> Option<&'static str> {
        match self {
            Visibility::Complete => None,
            Visibility::Filtered => Some("the token lacks permission to read some results"),
            Visibility::Unknown => {
                Some("ACLs are enabled, and no token was given: see --token and REMORA_TOKEN")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn visibility_is_read_from_the_acl_headers() {
        let headers = |filtered: &'static str, policy: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert("x-consul-results-filtered-by-acls", HeaderValue::from_static(filtered));
            headers.insert("x-consul-default-acl-policy", HeaderValue::from_static(policy));
            headers
        };
        assert_eq!(Visibility::of(&headers("true", "deny"), true), Visibility::Filtered);
        assert_eq!(Visibility::of(&headers("", "deny"), true), Visibility::Complete);
        assert_eq!(Visibility::of(&headers("", "deny"), false), Visibility::Unknown);
        assert_eq!(Visibility::of(&headers("", "allow"), false), Visibility::Complete);
        assert_eq!(Visibility::of(&HeaderMap::new(), false), Visibility::Complete);
    }
}
