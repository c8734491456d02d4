//! Translates `acl`, and the `acl_*` keys of Consul before 1.4.

use super::config::Config;
use super::settings::Settings;

/// What the HTTP listeners need to know about ACLs.
#[derive(Default)]
pub(super) struct Acl {
    pub(super) denies_by_default: bool,
    /// True if Consul had a management token from its config. That token is a secret and is not
    /// copied, so the first caller of `/v1/acl/bootstrap` would get one instead.
    pub(super) blocks_bootstrap: bool,
}

pub(super) fn translate(settings: &mut Settings, config: &mut Config, is_server: bool) -> Acl {
    let enabled = settings.flag("acl.enabled", true);
    let is_legacy = settings.is_set("acl_datacenter");
    if !enabled.as_ref().map_or(is_legacy, |found| found.value) {
        return Acl::default();
    }
    let keys = ["acl.default_policy", "acl_default_policy"];
    let policies: Vec<_> = keys.into_iter().filter_map(|key| settings.text(key)).collect();
    // Which spelling takes precedence depends on Consul's version, so the stricter one applies.
    let denies_by_default = policies.iter().any(|policy| policy.value != "allow");
    for policy in policies.iter().filter(|policy| denies_by_default && policy.value != "deny") {
        settings.note(&policy.place, "invalid, or contradicts its other spelling: `deny` applies");
    }
    config.set("acl.enabled", true);
    config.set("acl.default_policy", if denies_by_default { "deny" } else { "allow" });
    if let Some(found) = enabled.filter(|_| !is_server) {
        settings.note(&found.place, "ACLs apply to the whole cluster: enable them on the servers");
    }
    let keys = ["acl.tokens.initial_management", "acl.tokens.master", "acl_master_token"];
    let token_key = keys.into_iter().find(|key| is_server && settings.is_set(key));
    if let Some(key) = token_key {
        let reason = "`http.block` rejects /v1/acl/bootstrap, so that no caller can claim the \
                      management token before `acl.management_token_file` is set";
        settings.note_key(key, reason);
    }
    Acl { denies_by_default, blocks_bootstrap: token_key.is_some() }
}
