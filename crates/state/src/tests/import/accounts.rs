//! Imported users keep their passwords and permissions, and an import opens no cluster.

use remora_access::{Kind, PasswordHash, Permission, ROOT, UserCommand};
use remora_model::KeyRange;

use super::{NOW, TestStore, cluster, conflicts, counts, import};
use crate::{
    AccessAfterRestore, BackupReader, Command, EtcdData, EtcdRole, EtcdUser, Outcome, Safeguards,
};

fn user(name: &str, hash: &str, roles: &[&str]) -> EtcdUser {
    let roles = roles.iter().map(|role| (*role).to_owned()).collect();
    EtcdUser { name: name.to_owned(), password_hash: Some(hash.to_owned()), roles }
}

fn permission(kind: Kind, key: &'static str, end: &'static str) -> Permission {
    Permission { kind, range: KeyRange { key: key.into(), end: end.into() } }
}

fn etcd(auth_enabled: bool) -> EtcdData {
    let users = vec![
        user(ROOT, "$2a$10$root", &[ROOT]),
        user("bob", "$2a$10$bob", &["app", "missing"]),
        user("cert", "", &["app"]),
    ];
    let permissions = vec![
        permission(Kind::Read, "b", ""),
        permission(Kind::Write, "b", ""),
        permission(Kind::Read, "z", "a"),
        permission(Kind::Read, "", "a"),
    ];
    let roles = vec![EtcdRole { name: "app".to_owned(), permissions }];
    EtcdData { revision: 1, users, roles, auth_enabled, ..EtcdData::default() }
}

fn change(store: &mut TestStore, commands: impl IntoIterator<Item = UserCommand>) {
    for command in commands {
        assert_eq!(store.apply(NOW, Command::Account(command)), Outcome::Done);
    }
}

fn add_user(name: &str, role: &str) -> [UserCommand; 2] {
    [
        UserCommand::UserAdd { name: name.into(), hash: Some(PasswordHash("own".into())) },
        UserCommand::GrantRole { user: name.into(), role: role.into() },
    ]
}

#[test]
fn a_user_that_was_deleted_here_comes_back_only_with_force() {
    let mut store = cluster();
    import(&mut store, etcd(true), false).unwrap();
    change(&mut store, [UserCommand::UserDelete("bob".into())]);
    let later = EtcdData { revision: 2, ..etcd(true) };
    assert_eq!(conflicts(import(&mut store, later, false)), ["user bob"]);
}

fn needs_consent(store: &TestStore, data: EtcdData) -> bool {
    let mut reader = BackupReader::default();
    reader.push(&data.into_backup().unwrap()).unwrap();
    let (_, source) = reader.finish().unwrap();
    let access = AccessAfterRestore::Current;
    store.state.preview_import(&source, true, &Safeguards::default(), access).is_err()
}

#[test]
fn a_repeated_import_needs_consent_only_if_somebody_may_gain_a_right() {
    let mut store = cluster();
    import(&mut store, etcd(true), false).unwrap();
    for (kind, key, end, expected) in [
        (Kind::Write, "b", "", false),
        (Kind::Read, "0", "9", false),
        (Kind::ReadWrite, "0", "9", true),
        (Kind::Read, "b", "c", true),
    ] {
        let mut data = etcd(true);
        data.roles[0].permissions = vec![permission(kind, key, end)];
        assert_eq!(needs_consent(&store, data), expected, "{kind:?} {key} {end}");
    }
    for (case, bob, expected) in [
        ("an unused role", user("bob", "$2a$10$bob", &["app"]), false),
        ("fewer roles", user("bob", "$2a$10$bob", &[]), false),
        ("another role", user("bob", "$2a$10$bob", &["new"]), true),
        ("another password", user("bob", "$2a$10$old", &[]), true),
    ] {
        let mut data = etcd(true);
        let permissions = vec![permission(Kind::Read, "c", "")];
        data.roles.push(EtcdRole { name: "new".to_owned(), permissions });
        data.users[1] = bob;
        assert_eq!(needs_consent(&store, data), expected, "{case}");
    }
    change(&mut store, [UserCommand::RoleDelete("app".into())]);
    let users = vec![user(ROOT, "$2a$10$root", &[ROOT])];
    assert!(needs_consent(&store, EtcdData { users, ..etcd(true) }), "a deleted role");
}

#[test]
fn an_import_without_users_does_not_hide_the_earlier_ones() {
    let mut store = cluster();
    let without_users = EtcdData { revision: 1, ..EtcdData::default() };
    import(&mut store, without_users.clone(), true).unwrap();
    assert!(!needs_consent(&store, etcd(false)), "the cluster never had a user");
    import(&mut store, etcd(false), true).unwrap();
    change(&mut store, [UserCommand::UserDelete("bob".into())]);
    import(&mut store, without_users, true).unwrap();
    assert!(needs_consent(&store, etcd(false)));
}

#[test]
fn users_and_roles_are_kept_as_they_were() {
    for auth_enabled in [false, true] {
        let mut store = cluster();
        let summary = import(&mut store, etcd(auth_enabled), false).unwrap();
        assert_eq!((summary.revision, summary.continues_watches), (1, true));
        let accounts = store.state.accounts();
        assert_eq!(accounts.enabled(), auth_enabled);
        assert_eq!(&*store.state.password("bob").unwrap().0, "$2a$10$bob");
        assert_eq!(accounts.user("bob").unwrap().roles, ["app".into()].into());
        assert!(accounts.user(ROOT).unwrap().roles.contains(ROOT));
        assert!(accounts.user("cert").unwrap().no_password);
        let expected = [permission(Kind::Read, "\0", "a"), permission(Kind::ReadWrite, "b", "")];
        assert_eq!(accounts.role("app").unwrap().permissions, expected);
    }
    let costly = EtcdData { users: vec![user("bob", "$2a$15$bob", &[])], ..etcd(false) };
    assert!(costly.into_backup().unwrap_err().to_string().contains("bcrypt cost"));
}

#[test]
fn a_closed_cluster_stays_closed_and_keeps_a_root_that_etcd_never_enforced() {
    for (auth_enabled, expected, root_hash) in
        [(false, &["user bob", "user cert"][..], "own"), (true, &["user root"][..], "$2a$10$root")]
    {
        let mut store = cluster();
        change(&mut store, add_user(ROOT, ROOT).into_iter().chain([UserCommand::Enable]));
        assert_eq!(conflicts(import(&mut store, etcd(auth_enabled), false)), expected);
        import(&mut store, etcd(auth_enabled), true).unwrap();
        import(&mut store, EtcdData::default(), true).unwrap();
        assert!(store.state.accounts().enabled() && store.state.accounts().user("bob").is_none());
        assert_eq!(&*store.state.password(ROOT).unwrap().0, root_hash);
    }
}

#[test]
fn a_second_import_carries_deletions_and_ends_only_logins_with_an_old_password() {
    let mut store = cluster();
    import(&mut store, etcd(true), false).unwrap();
    change(&mut store, add_user("own", "app"));
    let before = store.state.accounts().clone();
    let users = vec![user(ROOT, "$2a$10$root", &[ROOT]), user("bob", "$2a$10$new", &[])];
    let second = EtcdData { users, roles: Vec::new(), ..etcd(true) };
    let refused = import(&mut store, second.clone(), false);
    assert_eq!(conflicts(refused), ["role app", "user bob", "user cert"]);
    assert_eq!(import(&mut store, second, true).unwrap().users, counts([0, 1, 1, 1, 1]));
    let after = store.state.accounts();
    assert_eq!(after.user(ROOT), before.user(ROOT));
    assert!(after.user("bob").unwrap().generation > before.user("bob").unwrap().generation);
    assert!(after.user("own").unwrap().roles.is_empty());
}
