//! Warns if a restore has weakened access control. A backup holds the ACLs and users of its time.

use remora_admin_api::CallerInfo;
use remora_client::Client;

use crate::cli::console::advice::AgentFlags;

/// The fields of `/status/caller` that a restore can change.
#[derive(Clone, Copy)]
pub(super) struct Access {
    acls: bool,
    users: bool,
    valid: bool,
    /// True if the default policy is deny. None if the caller may not read it.
    denies: Option<bool>,
}

/// Returns none if the agent does not tell, as older releases don't.
pub(super) async fn fetch(api: &Client) -> Option<Access> {
    let CallerInfo { acls, users, valid, .. } = api.caller().await.ok()?;
    let denies = api.acl_settings().await.ok().map(|acl| acl.default_policy == "deny");
    Some(Access { acls, users, valid, denies })
}

pub(super) fn warnings(before: Access, after: Option<Access>, flags: &AgentFlags) -> Vec<String> {
    let [status, enable, bootstrap, reset] = ["", " enable", " bootstrap", " reset --data-dir DIR"]
        .map(|words| flags.add_to(&format!("remora acl{words}")));
    if !before.acls && !before.users && after.is_none() {
        return Vec::new();
    }
    let Some(after) = after else {
        return vec![format!(
            "tokens and users are now those of the backup, and yours may be gone: check with \
             `{status}` and `etcdctl auth status` that the cluster is still closed"
        )];
    };
    let mut warnings = Vec::new();
    if !after.acls && !after.users && (before.acls || before.users) {
        warnings.push("the cluster is now OPEN: anyone can read and write everything".to_owned());
    }
    if before.acls && !after.acls {
        warnings.push(format!(
            "ACLs are disabled in the backup, and tokens created after it are gone, possibly \
             yours: run `{enable}`, then `{bootstrap}`"
        ));
    } else if before.acls && before.denies == Some(true) && after.denies == Some(false) {
        warnings.push(format!("the backup's default policy is allow: run `{enable}` for deny"));
    }
    if before.users && !after.users {
        warnings.push(
            "etcd's authentication is disabled in the backup, and users created after it are \
             gone: run `etcdctl user add root` if root is missing, then `etcdctl auth enable`"
                .to_owned(),
        );
    }
    if after.acls && (!after.valid || !before.acls) {
        warnings.push(format!(
            "only the tokens in the backup are valid now: use one of them, or run `{reset}`"
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_loss_of_protection_is_a_warning() {
        let open = Access { acls: false, users: false, valid: true, denies: None };
        let acls = Access { acls: true, denies: Some(true), ..open };
        let users = Access { users: true, ..open };
        let text = |before, after| warnings(before, after, &AgentFlags::default()).join("\n");
        for (before, after, expected) in [
            (acls, Some(open), "OPEN"),
            (acls, Some(open), "`remora acl enable`, then `remora acl bootstrap`"),
            (users, Some(open), "`etcdctl auth enable`"),
            (acls, Some(Access { denies: Some(false), ..acls }), "policy is allow"),
            (acls, Some(Access { valid: false, ..acls }), "acl reset"),
            (acls, None, "may be gone"),
        ] {
            assert!(text(before, after).contains(expected), "{expected}");
        }
        for same in [open, acls, users] {
            assert_eq!(text(same, Some(same)), "");
        }
    }
}
