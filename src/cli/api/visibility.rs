//! Detects lists that ACLs have filtered, so that commands can tell the user.

use anyhow::anyhow;
use http::{HeaderMap, StatusCode};
use serde_json::{Value, json};

use super::{Api, escape_path};
use crate::cli::Result;

/// The effect of ACLs on a response, according to its headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) enum Visibility {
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
    pub(in crate::cli) fn why(self) -> Option<&'static str> {
        match self {
            Visibility::Complete => None,
            Visibility::Filtered => Some("the token lacks permission to read some results"),
            Visibility::Unknown => {
                Some("ACLs are enabled, and no token was given: see --token and REMORA_TOKEN")
            }
        }
    }
}

impl Api {
    /// Warns if ACLs may have filtered a list of keys. If such a list is empty, returns an error
    /// instead.
    pub(in crate::cli) fn check_keys_visible(
        &self,
        visibility: Visibility,
        prefix: &str,
        is_empty: bool,
    ) -> Result {
        let Some(why) = visibility.why() else { return Ok(()) };
        let hidden = match visibility {
            Visibility::Unknown if is_empty => {
                let key = format!("/v1/kv/{}-", escape_path(prefix));
                self.get(&key)?.status == StatusCode::FORBIDDEN
            }
            _ => true,
        };
        match (hidden, is_empty) {
            (true, true) => Err(anyhow!("no keys are shown: {why}").into()),
            (true, false) => {
                note!("remora: there may be more keys: {why}");
                Ok(())
            }
            (false, _) => Ok(()),
        }
    }

    /// Fails if a service's list of instances is empty, and ACLs may be the cause.
    pub(in crate::cli) fn check_instances_visible(
        &self,
        visibility: Visibility,
        service: &str,
        is_empty: bool,
    ) -> Result {
        let Some(why) = visibility.why().filter(|_| is_empty) else { return Ok(()) };
        if visibility == Visibility::Unknown && self.reads_instances(service) == Some(true) {
            return Ok(());
        }
        Err(anyhow!("no instance of {service:?} is shown: {why}").into())
    }

    /// Returns whether the caller may read the service on every node, if the agent tells.
    fn reads_instances(&self, service: &str) -> Option<bool> {
        let caller: Value = self.get("/status/caller").ok()?.json().ok()?;
        let body = json!([{ "resource": "service", "name": service, "level": "read" }]);
        let reply = self.post("/status/caller", body.to_string().into_bytes()).ok()?;
        let [allowed]: [bool; 1] = reply.json().ok()?;
        Some(allowed && caller["reads_all"]["node"] == true)
    }

    /// Returns an error that explains an empty list of services or members, which normally has
    /// entries.
    pub(in crate::cli) fn explain_empty_list(&self) -> Result {
        let reply = self.get("/v1/catalog/services")?.success()?;
        let why = reply.visibility.why().unwrap_or("the agent has nothing to show yet");
        Err(anyhow!("nothing is shown: {why}").into())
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
