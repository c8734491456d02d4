//! Table-driven tests of the authorizer, and of changes to users and roles.

mod acl;

use std::sync::Arc;

use remora_model::{ClusterTime, KeyRange};

use super::{
    Acl, Caller, Denied, Kind, PasswordHash, Permission, RequiredPermission, Scope,
    UserCommand as C, UserError as E, UserTable,
};

/// Checks a permission with ACLs disabled.
fn authorize(
    accounts: &UserTable,
    caller: &Caller,
    need: RequiredPermission<'_>,
) -> Result<(), Denied> {
    Scope { accounts, acl: &Acl::default(), now: ClusterTime(0) }.authorize(caller, need)
}

fn range(key: &'static str, end: &'static str) -> KeyRange {
    KeyRange { key: key.into(), end: end.into() }
}

/// Returns every key of these bytes with up to four of them. That is longer than the names in rules
/// and ranges, so it includes keys between and after them.
pub(super) fn all_keys(letters: &[u8]) -> Vec<Vec<u8>> {
    let mut keys = vec![Vec::new()];
    let mut last = keys.clone();
    for _ in 0..4 {
        let longer = |key: &Vec<u8>| -> Vec<_> {
            letters.iter().map(|letter| [&key[..], &[*letter]].concat()).collect()
        };
        last = last.iter().flat_map(longer).collect();
        keys.extend(last.iter().cloned());
    }
    keys.remove(0);
    keys
}

fn permission(kind: Kind, key: &'static str, end: &'static str) -> Permission {
    Permission { kind, range: range(key, end) }
}

fn add(name: &str, password: Option<&str>) -> C {
    C::UserAdd { name: name.into(), hash: password.map(|hash| PasswordHash(hash.into())) }
}

fn password(name: &str) -> C {
    C::ChangePassword { name: name.into(), hash: PasswordHash("new".into()) }
}

fn grant(user: &str, role: &str) -> C {
    C::GrantRole { user: user.into(), role: role.into() }
}

fn revoke(user: &str, role: &str) -> C {
    C::RevokeRole { user: user.into(), role: role.into() }
}

fn permit(role: &str, permission: Permission) -> C {
    C::GrantPermission { role: role.into(), permission }
}

fn forbid(role: &str, range: KeyRange) -> C {
    C::RevokePermission { role: role.into(), range }
}

fn apply(accounts: &mut UserTable, command: &C) -> Result<u64, E> {
    let decided = accounts.decide(command)?;
    decided.changes.iter().for_each(|change| accounts.apply_change(change));
    Ok(accounts.revision())
}

/// Root, and a user that has permissions below `app/` and for two keys.
fn user_table() -> UserTable {
    let mut accounts = UserTable::default();
    let all = [
        add("root", Some("h")),
        grant("root", "root"),
        add("bob", Some("h")),
        C::RoleAdd("app".into()),
        C::RoleAdd("more".into()),
        permit("app", permission(Kind::ReadWrite, "app/", "app0")),
        permit("app", permission(Kind::Read, "ro", "")),
        permit("more", permission(Kind::Write, "wo", "")),
        grant("bob", "app"),
        grant("bob", "more"),
        C::Enable,
    ];
    for command in &all {
        apply(&mut accounts, command).unwrap();
    }
    accounts
}

fn user(accounts: &UserTable, name: &str) -> Caller {
    let generation = accounts.user(name).map(|user| user.generation);
    Caller::User { name: name.into(), generation }
}

#[test]
fn revisions_and_errors_match_etcd() {
    let mut accounts = UserTable::default();
    // Each command, with the revision that it leads to or the error.
    let table = [
        (C::Enable, Err(E::NoRoot)),
        (C::Disable, Ok(1)),
        (add("root", Some("h")), Ok(2)),
        (C::Enable, Err(E::RootLacksRole)),
        (add("root", Some("h")), Err(E::UserExists)),
        (add("", Some("h")), Err(E::UserEmpty)),
        (C::UserDelete("ghost".into()), Err(E::NoUser)),
        (password("ghost"), Err(E::NoUser)),
        (password("root"), Ok(3)),
        (grant("root", "root"), Ok(4)),
        (grant("root", "root"), Ok(4)),
        (grant("root", "app"), Err(E::NoRole)),
        (grant("ghost", "app"), Err(E::NoUser)),
        (C::RoleAdd("app".into()), Ok(5)),
        (C::RoleAdd("app".into()), Err(E::RoleExists)),
        (C::RoleAdd("".into()), Err(E::RoleEmpty)),
        (permit("app", permission(Kind::Read, "b", "c")), Ok(6)),
        (permit("app", permission(Kind::Write, "b", "c")), Ok(7)),
        (permit("app", permission(Kind::Write, "b", "")), Ok(8)),
        (permit("app", permission(Kind::Write, "", "")), Err(E::Invalid)),
        (permit("app", permission(Kind::Write, "z", "a")), Err(E::Invalid)),
        (permit("ghost", permission(Kind::Write, "b", "")), Err(E::NoRole)),
        (forbid("ghost", range("b", "")), Err(E::NoRole)),
        (forbid("app", range("b", "d")), Err(E::PermissionNotGranted)),
        (forbid("app", range("b", "c")), Ok(9)),
        (add("bob", None), Ok(10)),
        (grant("bob", "app"), Ok(11)),
        (revoke("bob", "root"), Err(E::RoleNotGranted)),
        (revoke("ghost", "root"), Err(E::NoUser)),
        (C::Enable, Ok(11)),
        (C::Enable, Ok(11)),
        (C::UserDelete("root".into()), Err(E::Invalid)),
        (revoke("root", "root"), Err(E::Invalid)),
        (C::RoleDelete("root".into()), Err(E::Invalid)),
        (C::RoleDelete("ghost".into()), Err(E::NoRole)),
        (C::RoleDelete("app".into()), Ok(12)),
        (C::Disable, Ok(13)),
        (revoke("root", "root"), Ok(14)),
        (C::UserDelete("root".into()), Ok(15)),
    ];
    for (command, expected) in table {
        assert_eq!(apply(&mut accounts, &command), expected, "{command:?}");
    }
    assert!(accounts.user("bob").unwrap().roles.is_empty(), "the role has gone from its holder");
}

#[test]
fn a_password_is_deleted_with_its_user_and_never_set_for_certificate_users() {
    let mut accounts = UserTable::default();
    let hash = |text: &str| Some(PasswordHash(text.into()));
    let name = |text: &str| -> Arc<str> { text.into() };
    let table = [
        (add("bob", Some("h")), Some((name("bob"), hash("h")))),
        (password("bob"), Some((name("bob"), hash("new")))),
        (add("cert", None), None),
        (password("cert"), None),
        (C::RoleAdd("app".into()), None),
        (C::UserDelete("bob".into()), Some((name("bob"), None))),
    ];
    for (command, expected) in table {
        assert_eq!(accounts.decide(&command).unwrap().password, expected, "{command:?}");
        apply(&mut accounts, &command).unwrap();
    }
}

#[test]
fn unauthenticated_callers_are_denied_and_root_is_allowed() {
    let accounts = user_table();
    let (app, all) = (range("app/1", ""), range("\0", "\0"));
    let needs = [
        RequiredPermission::User,
        RequiredPermission::Root,
        RequiredPermission::Read(&app),
        RequiredPermission::Write(&all),
        RequiredPermission::Oneself("bob"),
        RequiredPermission::RoleOf("app"),
    ];
    let stranger = Caller::User { name: "ghost".into(), generation: Some(1) };
    let named = Caller::User { name: "ghost".into(), generation: None };
    let callers = [
        (Caller::Nobody, Err(Denied::Nobody)),
        (Caller::InvalidToken, Err(Denied::Token)),
        (Caller::UnresolvedToken("unseen".into()), Err(Denied::Token)),
        (stranger, Err(Denied::Token)),
        (named, Err(Denied::Permission)),
        (user(&accounts, "root"), Ok(())),
        (Caller::User { name: "root".into(), generation: None }, Ok(())),
    ];
    let off = UserTable::default();
    for (caller, expected) in callers {
        for need in needs {
            assert_eq!(
                authorize(&accounts, &caller, need),
                expected.clone(),
                "{caller:?} {need:?}"
            );
            assert_eq!(authorize(&off, &caller, need), Ok(()), "{caller:?} {need:?}, off");
        }
    }
}

#[test]
fn a_user_has_the_permissions_of_its_roles() {
    let accounts = user_table();
    let bob = user(&accounts, "bob");
    let no = || Err(Denied::Permission);
    let table = [
        (RequiredPermission::User, Ok(())),
        (RequiredPermission::Root, no()),
        (RequiredPermission::Read(&range("app/", "app0")), Ok(())),
        (RequiredPermission::Write(&range("app/1", "app/9")), Ok(())),
        (RequiredPermission::Read(&range("app/", "app1")), no()),
        (RequiredPermission::Read(&range("ro", "")), Ok(())),
        (RequiredPermission::Write(&range("ro", "")), no()),
        (RequiredPermission::Write(&range("wo", "")), Ok(())),
        (RequiredPermission::Read(&range("wo", "")), no()),
        (RequiredPermission::Read(&range("\0", "\0")), no()),
        (RequiredPermission::Oneself("bob"), Ok(())),
        (RequiredPermission::Oneself("root"), no()),
        (RequiredPermission::RoleOf("app"), Ok(())),
        (RequiredPermission::RoleOf("root"), no()),
    ];
    for (need, expected) in table {
        assert_eq!(authorize(&accounts, &bob, need), expected, "{need:?}");
    }
}

#[test]
fn a_login_token_survives_role_changes_but_not_password_change_or_deletion() {
    let mut accounts = user_table();
    let bob = user(&accounts, "bob");
    let app = range("app/1", "");
    let result = |accounts: &UserTable| authorize(accounts, &bob, RequiredPermission::Read(&app));
    assert_eq!(result(&accounts), Ok(()));
    apply(&mut accounts, &revoke("bob", "app")).unwrap();
    assert_eq!(result(&accounts), Err(Denied::Permission));
    apply(&mut accounts, &grant("bob", "app")).unwrap();
    assert_eq!(result(&accounts), Ok(()));
    let before = accounts.clone();
    apply(&mut accounts, &password("bob")).unwrap();
    assert_eq!(result(&accounts), Err(Denied::Token));
    let mut accounts = before;
    apply(&mut accounts, &C::UserDelete("bob".into())).unwrap();
    assert_eq!(result(&accounts), Err(Denied::Token));
    for command in [add("bob", Some("h")), grant("bob", "app")] {
        apply(&mut accounts, &command).unwrap();
    }
    assert_eq!(result(&accounts), Err(Denied::Token), "another user of the same name");
}
