//! Decides with which rights a pod joins the cluster. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use remora_access::{Acl, Template};
use remora_model::Folded;
use remora_state::names::JoinGrant;

use super::binding::Binding;
use super::claims::{RawClaims, find};
use super::jwt::JwtRejected;

/// A pod chooses the lifetime of its own JWT, which must not outlast the pod by more than this.
const MAX_AGE_SECONDS: f64 = 600.0;

/// Returns the rights of the agent `node`, which has shown a JWT with these verified claims and
/// wants to register `wanted`. The error explains a refusal.
pub fn grant_join(
    acl: &Acl,
    claims: &RawClaims,
    binding: Option<&Binding>,
    node: &str,
    wanted: &[Arc<str>],
    now: Duration,
) -> Result<JoinGrant, JwtRejected> {
    let claim = |path| find(claims, &format!("/kubernetes.io/{path}"))?.as_str();
    let [Some(namespace), Some(account), Some(pod)] =
        ["namespace", "serviceaccount/name", "pod/name"].map(claim)
    else {
        return Err(JwtRejected::NoPod);
    };
    if !claims.contains_key("exp") {
        return Err(JwtRejected::NoExpiry);
    }
    let issued = claims.get("iat").and_then(|it| it.as_f64());
    if issued.is_some_and(|issued| now.as_secs_f64() - issued > MAX_AGE_SECONDS) {
        return Err(JwtRejected::TooOld);
    }
    let expected = format!("{pod}.{namespace}");
    if node != expected {
        return Err(JwtRejected::OtherNode { expected, node: node.to_owned() });
    }
    let account = format!("{namespace}/{account}");
    let Some(binding) = binding else { return Err(JwtRejected::NoRule { account }) };
    let roles = binding.roles.iter().filter_map(|id| acl.role(*id));
    let links = roles.map(|role| &role.links).chain([&binding.links]);
    let policies: BTreeSet<_> = links.clone().flat_map(|links| &links.policies).copied().collect();
    let services: BTreeSet<_> = links
        .flat_map(|links| &links.services)
        .filter(|it| it.datacenters.is_empty() && Template::of_link(&it.name).is_none())
        .map(|it| Folded::new(&it.name))
        .collect();
    if let Some(denied) = wanted.iter().find(|name| !services.contains(&Folded::new(name))) {
        return Err(JwtRejected::ServiceDenied { service: denied.to_string(), account });
    }
    Ok(JoinGrant { policies: Arc::from_iter(policies), services: Arc::from_iter(services) })
}
