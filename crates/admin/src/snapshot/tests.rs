//! Tests of the summary of a restore, and of the writes that restore keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use remora_access::{
    AclCommand, AclTokenPut, DefaultPolicy, Kind, PasswordHash, Permission, SecretId, UserCommand,
};
use remora_admin_api::{RestoreSummary, RestoredKeys};
use remora_cluster::{AuthenticatedCaller, Cluster, RestoreOptions};
use remora_model::{AclId, KeyRange, LeaseId, NodeId, QueryId, limits};
use remora_state::{
    Command, KvCommand, Put, QueryDef, QueryTarget, QueryTemplate, Safeguards, State,
};

use super::upload::{Extent, Transition};
use super::{differences, keys, preview};
use crate::tests::solo;

fn put(key: &str, value: &[u8], lease: i64) -> Command {
    Command::Put(Put {
        key: key.to_owned().into(),
        value: value.to_vec().into(),
        lease: LeaseId(lease),
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

fn transition(cluster: &Cluster, backup: &Arc<State>, prefix: Option<&str>) -> Transition {
    let all = Extent::All(RestoreOptions { with_access: true, allow_open: false });
    let extent = prefix.map_or(all, |prefix| Extent::Keys(prefix.to_owned()));
    Transition::new(cluster.snapshot(), State::clone(backup), Safeguards::default(), &extent)
        .unwrap()
}

fn summary(cluster: &Cluster, backup: &Arc<State>, prefix: Option<&str>) -> RestoreSummary {
    let summary = preview::summarize(
        &transition(cluster, backup, prefix),
        prefix,
        &BTreeMap::from([(NodeId(1), Vec::new())]),
    )
    .unwrap();
    RestoreSummary { revision: 0, ..summary }
}

#[tokio::test(start_paused = true)]
async fn every_revoked_credential_is_named() {
    let cluster = solo();
    cluster.overtake(Command::Acl(AclCommand::Enable { default: DefaultPolicy::Deny, created: 0 }));
    let ids = 100..130;
    for id in ids.clone() {
        let secret = SecretId::Open(format!("00000{id}-2222-3333-4444-555555555555").into());
        let token = AclTokenPut::new(AclId(id), Some(secret));
        cluster.propose(Command::Acl(AclCommand::TokenPut(token))).await.unwrap();
    }
    let hash = |text: &str| PasswordHash(text.into());
    for name in ["changed", "deleted", "same"] {
        let user = UserCommand::UserAdd { name: name.into(), hash: Some(hash("first")) };
        cluster.overtake(Command::Account(user));
    }
    let range = KeyRange::one("a".into());
    let permission = Permission { kind: Kind::Read, range: range.clone() };
    cluster.overtake(Command::Account(UserCommand::RoleAdd("r".into())));
    cluster
        .overtake(Command::Account(UserCommand::GrantPermission { role: "r".into(), permission }));
    let backup = cluster.snapshot();
    assert_eq!(summary(&cluster, &backup, None), RestoreSummary::default());

    for id in ids.clone() {
        cluster.overtake(Command::Acl(AclCommand::TokenDelete(AclId(id))));
    }
    let change = UserCommand::ChangePassword { name: "changed".into(), hash: hash("second") };
    cluster.overtake(Command::Account(change));
    cluster.overtake(Command::Account(UserCommand::UserDelete("deleted".into())));
    cluster.overtake(Command::Account(UserCommand::RevokePermission { role: "r".into(), range }));
    let tokens = ids.map(|id| format!("token {}", AclId(id)));
    let users = [
        "the former password of etcd user changed",
        "etcd user deleted",
        "former permissions of etcd role r",
    ]
    .map(String::from);
    assert_eq!(summary(&cluster, &backup, None).revived, Vec::from_iter(tokens.chain(users)));
    assert_eq!(summary(&cluster, &backup, Some("")), RestoreSummary::default());
}

#[tokio::test(start_paused = true)]
async fn a_deleted_query_with_a_token_is_named_as_kept_or_as_revived() {
    let cluster = solo();
    cluster.overtake(Command::Acl(AclCommand::Enable { default: DefaultPolicy::Deny, created: 0 }));
    for (id, name, token) in [(1, "lending", "digest"), (2, "plain", "")] {
        let def = QueryDef {
            id: QueryId(id),
            name: name.to_owned(),
            session: None,
            token: token.to_owned(),
            template: QueryTemplate::default(),
            target: QueryTarget { service: "db".to_owned(), ..QueryTarget::default() },
            ttl: None,
            ttl_text: String::new(),
        };
        cluster.overtake(Command::QueryPut { def, new: true });
    }
    let backup = cluster.snapshot();
    for id in [1, 2] {
        cluster.overtake(Command::QueryDelete(QueryId(id)));
    }
    let with_access = summary(&cluster, &backup, None);
    assert_eq!(with_access.revived, ["the token of prepared query lending"]);
    assert!(with_access.kept.is_empty());

    let (guards, extent) = (Safeguards::default(), Extent::All(RestoreOptions::default()));
    let plain =
        Transition::new(cluster.snapshot(), State::clone(&backup), guards, &extent).unwrap();
    let plain = preview::summarize(&plain, None, &BTreeMap::new()).unwrap();
    assert_eq!(
        plain.kept,
        ["prepared queries with a token: lending; --with-access restores them too"]
    );
    assert!(plain.revived.is_empty());
}

#[tokio::test(start_paused = true)]
async fn only_the_restore_of_everything_takes_the_keys_of_a_lease() {
    let cluster = solo();
    let backup = cluster.snapshot();
    cluster.overtake(Command::LeaseGrant { id: LeaseId(0xab), ttl: Duration::from_secs(60) });
    cluster.overtake(put("services/a", b"", 0xab));
    let affected = summary(&cluster, &backup, None).affected;
    let lines = Vec::from_iter(affected.iter().map(|it| format!("{} {}", it.client, it.effect)));
    assert_eq!(lines, ["the client of lease ab loses the keys services/a"]);
    let kept = vec!["the keys of locks and leases: services/a".to_owned()];
    assert_eq!(summary(&cluster, &backup, Some("")), RestoreSummary { kept, ..Default::default() });
}

#[tokio::test(start_paused = true)]
async fn keys_are_written_in_bounded_transactions_that_keep_a_concurrent_write() {
    let cluster = solo();
    let names = Vec::from_iter((0..limits::TXN_OPS + 3).map(|number| format!("{number:03}")));
    for (number, name) in names.iter().enumerate() {
        let len = if number < limits::TXN_OPS { 1 } else { limits::RESTORE_CHUNK / 3 };
        cluster.overtake(put(name, &vec![1; len], 0));
    }
    let backup = cluster.snapshot();
    for name in &names {
        cluster.overtake(put(name, b"wrong", 0));
    }
    let plan = keys::plan(differences::keys(&transition(&cluster, &backup, Some("")), Some("")));
    assert_eq!(Vec::from_iter(plan.iter().map(Vec::len)), [limits::TXN_OPS, 2, 1]);

    cluster.overtake(put("007", b"concurrent", 0));
    let mut result = RestoredKeys::default();
    for ops in plan {
        keys::commit(&cluster, &AuthenticatedCaller::nobody(), ops, &mut result).await.unwrap();
    }
    assert_eq!(result, RestoredKeys { written: names.len() as u64 - 1, deleted: 0, skipped: 1 });
    let state = cluster.snapshot();
    let differs = |name: &&String| state.key(name.as_bytes()).unwrap().value[0] != 1;
    assert_eq!(Vec::from_iter(names.iter().filter(differs)), ["007"]);
}

#[tokio::test(start_paused = true)]
async fn a_restore_of_keys_leaves_the_holders_of_a_semaphore() {
    /// Consul's `SemaphoreFlagValue`.
    const FLAGS: u64 = 0xe0f6_9a2b_aa41_4de0;
    let cluster = solo();
    let write = |value: &'static str| {
        let (key, holders) = ("jobs/.lock".into(), value.into());
        cluster.overtake(Command::Kv(KvCommand::Set {
            key,
            value: holders,
            flags: FLAGS,
            cas: None,
        }));
        cluster.overtake(put("jobs/color", value.as_bytes(), 0));
    };
    write("old");
    let backup = cluster.snapshot();
    write("new");
    let changes = differences::keys(&transition(&cluster, &backup, Some("jobs/")), Some("jobs/"));
    assert_eq!(Vec::from_iter(changes.keys()), ["jobs/color"]);
}
