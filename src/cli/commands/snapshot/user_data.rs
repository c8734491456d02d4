//! Finds data in a cluster that a restore would destroy, for `snapshot restore --if-empty`.

use remora_access::{MANAGEMENT, READ_ONLY, ROOT};
use remora_client::Client;
use remora_model::Source;
use remora_state::{BackupReader, State};

use crate::cli::Result;

/// The prefix of the policies and auth methods that servers and the chart create.
const OWN_PREFIX: &str = "remora-";

/// Returns the kind of user data that the cluster has, if any. Reads a backup, which is complete
/// and current whichever server sends it.
pub(super) async fn fetch(api: &Client) -> Result<Option<&'static str>> {
    let mut reader = BackupReader::default();
    let mut backup = api.download_backup().await?;
    while let Some(chunk) = backup.next_chunk().await? {
        let pushed = reader.push(&chunk);
        if reader.head().is_some_and(|head| head.keys > 0) {
            return Ok(Some("keys"));
        }
        pushed?;
    }
    Ok(find_besides_keys(&reader.finish()?.1))
}

/// Ignores what an installation creates: ACL tokens, etcd's user root, and what agents register.
fn find_besides_keys(state: &State) -> Option<&'static str> {
    let acl = state.acl();
    let has_catalog_entries = state.nodes().any(|(name, node)| {
        node.def.agent.is_none()
            || state.instances_on_node(name).any(|row| row.source == Source::Catalog)
            || state.checks_on_node(name).any(|row| row.source == Source::Catalog)
    });
    let has_policies = acl.policies().any(|policy| {
        ![MANAGEMENT, READ_ONLY].contains(&policy.id) && !policy.name.starts_with(OWN_PREFIX)
    });
    let kinds = [
        ("catalog entries", has_catalog_entries),
        ("prepared queries", state.queries().next().is_some()),
        ("ACL policies", has_policies),
        ("ACL roles", acl.roles().next().is_some()),
        ("auth methods", acl.auth_methods().methods().any(|it| !it.name.starts_with(OWN_PREFIX))),
        ("etcd users", state.accounts().users().any(|(name, _)| &**name != ROOT)),
        ("etcd roles", state.accounts().roles().any(|(name, _)| &**name != ROOT)),
    ];
    kinds.into_iter().find_map(|(kind, exists)| exists.then_some(kind))
}
