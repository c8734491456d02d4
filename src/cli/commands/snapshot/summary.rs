//! Formats what a restore changes.

use remora_admin_api::{AffectedClient, DataChanges, Names, RestoreSummary};
use remora_state::ImportSummary;
use remora_text::printable;

use crate::cli::console::output;

/// Converts the preview of etcd's snapshot, which has only counts. `had_users`: whether etcd's
/// authentication is enabled already.
pub(super) fn of_import(import: &ImportSummary, had_users: bool) -> RestoreSummary {
    let tables = [
        ("keys", import.keys),
        ("leases", import.leases),
        ("etcd users", import.users),
        ("etcd roles", import.roles),
    ];
    let changed = tables.into_iter().filter(|(_, it)| it.added + it.replaced + it.deleted > 0);
    let unnamed = |count| Names { count, first: Vec::new() };
    let changes = changed.map(|(kind, counts)| DataChanges {
        kind: kind.to_owned(),
        added: unnamed(counts.added),
        changed: unnamed(counts.replaced),
        removed: unnamed(counts.deleted),
    });
    let conflicts = import.conflicts.iter().map(|it| {
        (
            format!("the clients of {} {}", it.kind, it.name),
            format!("it is overwritten ({})", it.reason),
        )
    });
    let closing = (import.auth_enabled && !had_users).then_some((
        "clients without a login",
        "are denied, because the file enables authentication. Unless services are registered, ACLs \
         then close the catalog and DNS too",
    ));
    let watches = (!import.repeated && !import.continues_watches)
        .then_some(("watchers", "get ErrCompacted, and must read again"));
    let general = closing.into_iter().chain(watches).map(|(a, b)| (a.to_owned(), b.to_owned()));
    let affected =
        general.chain(conflicts).map(|(client, effect)| AffectedClient { client, effect });
    RestoreSummary {
        changes: changes.collect(),
        affected: affected.collect(),
        ..Default::default()
    }
}

pub(super) fn format(summary: &RestoreSummary) -> String {
    let RestoreSummary { changes, kept, revived, affected, .. } = summary;
    let counts = changes.iter().map(|DataChanges { kind, added, changed, removed }| {
        [
            kind.clone(),
            added.count.to_string(),
            changed.count.to_string(),
            removed.count.to_string(),
        ]
    });
    let table = if changes.is_empty() {
        "The restore changes no data.".to_owned()
    } else {
        output::table(["DATA", "APPEAR", "CHANGE", "VANISH"], counts.collect())
    };
    let names = |pick: fn(&DataChanges) -> &Names| {
        let named = changes.iter().filter(|it| !pick(it).first.is_empty());
        named.map(|it| format!("{}: {}", it.kind, pick(it))).collect()
    };
    let sections: [(&str, Vec<String>); 6] = [
        ("Appear", names(|it| &it.added)),
        ("Change", names(|it| &it.changed)),
        ("Vanish", names(|it| &it.removed)),
        ("Not restored", kept.clone()),
        ("Revoked credentials that become valid again", revived.clone()),
        (
            "Running apps and clients that are affected",
            affected.iter().map(|it| format!("{}: {}", it.client, it.effect)).collect(),
        ),
    ];
    let sections = sections.iter().filter(|(_, lines)| !lines.is_empty()).map(|(title, lines)| {
        let lines: String = lines.iter().map(|line| format!("\n  {}", printable(line))).collect();
        format!("\n\n{title}:{lines}")
    });
    table + &sections.collect::<String>()
}
