//! Tests of ACL tokens and policies: their permissions, alone and with etcd users, and their
//! changes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use remora_model::{AclId, ClusterTime, Digest, Feature};

use super::{range, user, user_table};
use crate::acl_commands::AclTokenPut;
use crate::{
    ANONYMOUS, Acl, AclChange, AclCommand as C, AclError as E, AclRow, Caller, DefaultPolicy,
    Denied, EncryptedSecret, Level, Links, MANAGEMENT, NodeIdentity, PolicyPut, READ_ONLY,
    RequiredPermission, Resource as R, RolePut, Scope, SecretId, ServiceIdentity, UserTable,
    Visibility, When,
};

/// The current feature level belongs to a crate above this one. No level has rules that this one lacks.
const NOW: When = When { index: 7, stamp: ClusterTime(1_000), level: u32::MAX };

fn apply(acl: &mut Acl, command: &C) -> Result<Option<AclRow>, E> {
    let decided = acl.decide(command, NOW)?;
    decided.changes.iter().for_each(|change| acl.apply_change(change));
    Ok(decided.row)
}

fn digest(of: u8) -> Digest {
    Digest([of; 32])
}

fn holder(of: u8) -> Caller {
    Caller::TokenHash(digest(of))
}

fn policy(id: u128, name: &str, text: &str) -> C {
    C::PolicyPut(PolicyPut::made(AclId(id), name, text))
}

/// Returns a token with the digest of that number as its secret, and the same number as its
/// accessor.
fn token(of: u8, policies: &[u128]) -> AclTokenPut {
    let policies = policies.iter().map(|id| AclId(*id)).collect();
    let secret = SecretId::Sealed { digest: digest(of), sealed: EncryptedSecret(Bytes::new()) };
    AclTokenPut {
        links: Links { policies, ..Links::default() },
        created: 5,
        ..AclTokenPut::new(AclId(of.into()), Some(secret))
    }
}

/// Token 10 may do everything, 11 has one policy, 12 has the identities of web and n1, 13 has a
/// role.
fn enabled_acl(default: DefaultPolicy) -> Acl {
    let mut acl = Acl::default();
    let web = ServiceIdentity { name: "web".into(), datacenters: Vec::new() };
    let n1 = NodeIdentity { name: "n1".into(), datacenter: "dc1".to_owned() };
    let rules = "key_prefix \"app/\" { policy = \"write\" } key \"app/secret\" { policy = \
                 \"deny\" } operator = \"read\" service \"db\" { policy = \"write\" }";
    let mut identities = token(12, &[]);
    identities.links.services.push(web);
    identities.links.nodes.push(n1);
    let all = [
        C::Enable { default, created: 5 },
        C::Bootstrap(token(10, &[])),
        policy(100, "app", rules),
        C::TokenPut(token(11, &[100])),
        C::TokenPut(identities),
        C::RolePut(RolePut {
            id: AclId(200),
            new: true,
            name: "reader".into(),
            description: String::new(),
            links: Links { policies: vec![READ_ONLY], ..Links::default() },
        }),
        C::TokenPut(AclTokenPut { roles: vec![AclId(200)], ..token(13, &[]) }),
    ];
    for command in &all {
        apply(&mut acl, command).unwrap_or_else(|error| panic!("{command:?}: {error}"));
    }
    acl
}

fn scope<'a>(accounts: &'a UserTable, acl: &'a Acl) -> Scope<'a> {
    Scope { accounts, acl, now: ClusterTime(0) }
}

#[test]
fn only_the_policies_and_identities_of_a_linked_datacenter_apply_to_its_catalog() {
    let (accounts, caller) = (UserTable::default(), holder(20));
    let list = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    let policies = |ids: &[u128]| token(20, ids).links;
    let service = |names: &[&str]| Links {
        services: vec![ServiceIdentity { name: "web".into(), datacenters: list(names) }],
        ..Links::default()
    };
    let nodes = vec![NodeIdentity { name: "n1".into(), datacenter: "dc1".to_owned() }];
    let mut base = enabled_acl(DefaultPolicy::Deny);
    for (id, level, datacenters) in [
        (101, "read", list(&[])),
        (102, "read", list(&["dc1"])),
        (103, "read", list(&["dc1", "dc2"])),
        (104, "deny", list(&["dc1"])),
    ] {
        let text = format!(r#"service "db" {{ policy = "{level}" }}"#);
        let put = PolicyPut::made(AclId(id), format!("p{id}").as_str(), text.as_str());
        apply(&mut base, &C::PolicyPut(PolicyPut { datacenters, ..put })).unwrap();
    }
    // Columns: the own datacenter, dc2 and dc3.
    for (links, expected) in [
        (policies(&[101]), [true, true, true]),
        (policies(&[102]), [true, false, false]),
        (policies(&[103]), [true, true, false]),
        (policies(&[101, 104]), [false, true, true]),
        (service(&[]), [true, true, true]),
        (service(&["dc1", "dc2"]), [true, true, false]),
        (Links { nodes, ..Links::default() }, [true, false, false]),
    ] {
        let mut acl = base.clone();
        let (name, description) = ("scoped".into(), String::new());
        let role = RolePut { id: AclId(201), new: true, name, description, links: links.clone() };
        apply(&mut acl, &C::RolePut(role)).unwrap();
        for put in [
            AclTokenPut { links: links.clone(), ..token(20, &[]) },
            AclTokenPut { roles: vec![AclId(201)], ..token(20, &[]) },
        ] {
            let mut acl = acl.clone();
            apply(&mut acl, &C::TokenPut(put)).unwrap();
            let scope = scope(&accounts, &acl);
            let visibility = scope.visibility(&caller, &Visibility::default()).unwrap();
            for (link, expected) in [None, Some("dc2"), Some("dc3")].into_iter().zip(expected) {
                let authorizer = scope.authorizer(&caller).unwrap().in_link(link);
                assert_eq!(authorizer.sees(R::Service, "db"), expected, "{links:?} {link:?}");
                assert_eq!(visibility.in_link(link).service("db"), expected, "{links:?} {link:?}");
            }
        }
    }
}

#[test]
fn tokens_get_the_permissions_of_their_policies_identities_and_roles() {
    use Level::{Read, Write};
    let acl = enabled_acl(DefaultPolicy::Deny);
    let open = enabled_acl(DefaultPolicy::Allow);
    let (app, secret, all) = (range("app/1", ""), range("app/", "app0"), range("\0", "\0"));
    // Columns: tokens 10, 11, 12 and 13, no token, and no token with the default policy `allow`.
    let table: [(RequiredPermission<'_>, [bool; 6]); 18] = [
        (RequiredPermission::User, [true, true, true, true, false, true]),
        (RequiredPermission::Root, [true, false, false, false, false, false]),
        (RequiredPermission::Read(&app), [true, true, false, true, false, true]),
        (RequiredPermission::Write(&app), [true, true, false, false, false, true]),
        (RequiredPermission::Write(&secret), [true, false, false, false, false, true]),
        (RequiredPermission::Read(&all), [true, false, false, true, false, true]),
        (
            RequiredPermission::Rule(R::Key, "app/secret", Read),
            [true, false, false, true, false, true],
        ),
        (RequiredPermission::Rule(R::Operator, "", Read), [true, true, false, true, false, true]),
        (
            RequiredPermission::Rule(R::Operator, "", Write),
            [true, false, false, false, false, true],
        ),
        (RequiredPermission::Rule(R::Acl, "", Read), [true, false, false, true, false, false]),
        (RequiredPermission::Rule(R::Acl, "", Write), [true, false, false, false, false, false]),
        (
            RequiredPermission::Rule(R::Service, "web", Write),
            [true, false, true, false, false, true],
        ),
        (
            RequiredPermission::Rule(R::Service, "WEB", Write),
            [true, false, true, false, false, true],
        ),
        (
            RequiredPermission::Rule(R::Service, "web-2", Write),
            [true, false, false, false, false, true],
        ),
        (RequiredPermission::Rule(R::Service, "db", Read), [true, true, true, true, false, true]),
        (RequiredPermission::Rule(R::Node, "n1", Write), [true, false, true, false, false, true]),
        (RequiredPermission::Rule(R::Node, "n2", Read), [true, false, true, true, false, true]),
        (
            RequiredPermission::Rule(R::Session, "n1", Write),
            [true, false, false, false, false, true],
        ),
    ];
    let accounts = UserTable::default();
    let callers = [holder(10), holder(11), holder(12), holder(13), Caller::Nobody];
    for (need, expected) in table {
        let result = callers.iter().map(|caller| scope(&accounts, &acl).authorize(caller, need));
        let anyone = scope(&accounts, &open).authorize(&Caller::Nobody, need);
        let result: Vec<bool> = result.chain([anyone]).map(|result| result.is_ok()).collect();
        assert_eq!(result, expected, "{need:?}");
    }
    for caller in [holder(99), Caller::InvalidToken, Caller::UnresolvedToken("unseen".into())] {
        let result = scope(&accounts, &acl).authorize(&caller, RequiredPermission::User);
        assert_eq!(result, Err(Denied::Token), "{caller:?}");
    }
    // The digest in the anonymous token's row authenticates nobody, because no secret has it.
    assert_eq!(
        scope(&accounts, &acl).authorize(&holder(0), RequiredPermission::User),
        Err(Denied::Token)
    );
}

#[test]
fn a_denial_says_which_token_lacks_what() {
    let (accounts, acl) = (UserTable::default(), enabled_acl(DefaultPolicy::Deny));
    let text = |caller: &Caller, need| match scope(&accounts, &acl).authorize(caller, need) {
        Err(Denied::MissingPermission(lack)) => lack.to_string(),
        other => panic!("{other:?}"),
    };
    assert_eq!(
        text(&holder(11), RequiredPermission::Rule(R::Service, "web", Level::Write)),
        "token with AccessorID '00000000-0000-0000-0000-00000000000b' lacks permission \
         'service:write' on \"web\""
    );
    assert_eq!(
        text(&Caller::Nobody, RequiredPermission::Rule(R::Operator, "", Level::Read)),
        "anonymous token lacks permission 'operator:read'. The anonymous token is used implicitly \
         when a request does not specify a token."
    );
}

#[test]
fn users_and_acls_cannot_bypass_each_other() {
    use Level::{Read, Write};
    let (users, off) = (user_table(), Acl::default());
    let (root, bob) = (user(&users, "root"), user(&users, "bob"));
    let (deny, allow) = (enabled_acl(DefaultPolicy::Deny), enabled_acl(DefaultPolicy::Allow));
    let none = UserTable::default();
    let app = range("app/1", "");
    let key = RequiredPermission::Write(&app);
    let service = RequiredPermission::Rule(R::Service, "web", Write);
    let (operator, acl) = (
        RequiredPermission::Rule(R::Operator, "", Read),
        RequiredPermission::Rule(R::Acl, "", Write),
    );
    // Columns: users only, tokens only, both, both with the default policy `allow`.
    let sides =
        [scope(&users, &off), scope(&none, &deny), scope(&users, &deny), scope(&users, &allow)];
    let table: [(&str, &Caller, RequiredPermission<'_>, [bool; 4]); 22] = [
        ("nobody", &Caller::Nobody, key, [false, false, false, false]),
        ("nobody", &Caller::Nobody, service, [true, false, false, true]),
        ("nobody", &Caller::Nobody, operator, [false, false, false, false]),
        ("nobody", &Caller::Nobody, acl, [false, false, false, false]),
        ("nobody", &Caller::Nobody, RequiredPermission::User, [false, false, false, false]),
        ("nobody", &Caller::Nobody, RequiredPermission::Root, [false, false, false, false]),
        ("bob", &bob, key, [true, false, true, true]),
        ("bob", &bob, service, [true, false, false, true]),
        ("bob", &bob, operator, [false, false, false, false]),
        ("bob", &bob, acl, [false, false, false, false]),
        ("root", &root, acl, [true, false, true, true]),
        ("root", &root, RequiredPermission::Root, [true, false, true, true]),
        ("root", &root, service, [true, false, true, true]),
        ("app's token", &holder(11), key, [false, true, true, true]),
        ("app's token", &holder(11), service, [true, false, false, true]),
        ("app's token", &holder(11), operator, [false, true, true, true]),
        ("web's token", &holder(12), service, [true, true, true, true]),
        ("web's token", &holder(12), key, [false, false, false, false]),
        ("web's token", &holder(12), operator, [false, false, false, false]),
        ("the first token", &holder(10), RequiredPermission::Root, [false, true, true, true]),
        ("the first token", &holder(10), acl, [false, true, true, true]),
        ("unknown", &holder(99), service, [true, false, false, false]),
    ];
    for (who, caller, need, expected) in table {
        let result = sides.map(|side| side.authorize(caller, need).is_ok());
        assert_eq!(result, expected, "{who} {need:?}");
    }
    // If both are disabled, any caller may do everything, with any token.
    assert!(scope(&none, &off).authorize(&holder(99), RequiredPermission::Root).is_ok());
}

#[test]
fn a_token_expires_after_its_ttl() {
    let mut acl = enabled_acl(DefaultPolicy::Deny);
    let ttl = Some(Duration::from_secs(60));
    apply(&mut acl, &C::TokenPut(AclTokenPut { ttl, ..token(20, &[1]) })).unwrap();
    let ends = ClusterTime(61_000);
    assert_eq!(acl.next_expiry(), Some(ends));
    let accounts = UserTable::default();
    let result = |acl: &Acl, now| {
        Scope { accounts: &accounts, acl, now }.authorize(&holder(20), RequiredPermission::Root)
    };
    assert_eq!(result(&acl, ClusterTime(60_999)), Ok(()));
    assert_eq!(result(&acl, ends), Err(Denied::Token));
    // A cached visibility ends at the same time.
    let visibility = |now, known: &Visibility| {
        Scope { accounts: &accounts, acl: &acl, now }.visibility(&holder(20), known)
    };
    let kept = visibility(ClusterTime(60_999), &Visibility::default()).unwrap();
    assert!(kept.service("web") && visibility(ClusterTime(60_999), &kept).is_none());
    let ended = visibility(ends, &kept).unwrap();
    assert!(!ended.service("web") && !ended.is_open());
    let expire =
        |acl: &Acl, stamp| acl.decide(&C::Expire, When { index: 8, stamp, ..NOW }).unwrap();
    assert!(expire(&acl, ClusterTime(60_999)).changes.is_empty());
    let decided = expire(&acl, ends);
    assert_eq!(decided.changes.first(), Some(&AclChange::Token(AclId(20), None)));
    assert_eq!(decided.changes.len(), 2, "and their index");
    assert_eq!(decided.secrets, [(AclId(20), None)]);
    decided.changes.iter().for_each(|change| acl.apply_change(change));
    assert_eq!((acl.next_expiry(), acl.token(AclId(20))), (None, None));
}

#[test]
fn changes_are_refused_as_consul_does() {
    let mut acl = enabled_acl(DefaultPolicy::Deny);
    let named = |name: &str| policy(300, name, "");
    let with_links = |links: Links| C::TokenPut(AclTokenPut { links, ..token(30, &[]) });
    let change = |id: u128, name: &str, text: &str| match policy(id, name, text) {
        C::PolicyPut(put) => C::PolicyPut(PolicyPut { new: false, ..put }),
        other => other,
    };
    let identity = ServiceIdentity { name: "a b".into(), datacenters: Vec::new() };
    let open = SecretId::Open("in clear".into());
    let table: [(C, &str); 19] = [
        (C::Bootstrap(token(31, &[])), "no longer allowed (reset index: 7)"),
        (named(""), "Invalid Policy: no Name is set"),
        (named("app"), "Invalid Policy: A Policy with Name \"app\" already exists"),
        (named("a b"), "Invalid Policy: invalid Name. Only alphanumeric"),
        (named(&"x".repeat(129)), "Invalid Policy: invalid Name"),
        (policy(301, "x", "nonsense {"), "Failed to parse ACL rules: At 1:12"),
        (policy(301, "x", &" ".repeat(65 * 1024)), "Rules of 66560 is too long"),
        (change(999, "z", ""), "cannot find policy 00000000-0000-0000-0000-0000000003e7"),
        (C::PolicyDelete(MANAGEMENT), "Delete operation not permitted on the builtin global-m"),
        (change(1, "gm", ""), "Changing the Rules for the builtin global-management policy"),
        (C::TokenDelete(ANONYMOUS), "Delete operation not permitted on the anonymous token"),
        (
            C::TokenPut(AclTokenPut { accessor: AclId(30), ..token(11, &[]) }),
            "Invalid Token: SecretID is already in use",
        ),
        (
            C::TokenPut(AclTokenPut { secret: None, ..token(99, &[]) }),
            "Cannot find token \"00000000-0000-0000-0000-000000000063\"",
        ),
        (C::TokenPut(token(30, &[999])), "No such ACL policy with ID"),
        (
            C::TokenPut(AclTokenPut { roles: vec![AclId(999)], ..token(30, &[]) }),
            "No such ACL role with ID",
        ),
        (
            with_links(Links { services: vec![identity], ..Links::default() }),
            "Service identity \"a b\" has an invalid name",
        ),
        (
            with_links(Links { policies: vec![AclId(1); 257], ..Links::default() }),
            "Policies of 257 is too long: at most 256",
        ),
        (
            C::TokenPut(AclTokenPut { accessor: AclId(11), ..token(32, &[]) }),
            "Invalid Token: AccessorID is already in use",
        ),
        (C::TokenPut(AclTokenPut { secret: Some(open), ..token(33, &[]) }), "was not encrypted"),
    ];
    for (command, expected) in table {
        let error = apply(&mut acl, &command).expect_err(expected).to_string();
        assert!(error.contains(expected), "{command:?}: {error}");
    }
    // Deleting what does not exist changes nothing.
    for command in
        [C::PolicyDelete(AclId(999)), C::RoleDelete(AclId(999)), C::TokenDelete(AclId(999))]
    {
        assert_eq!(acl.decide(&command, NOW).unwrap().changes, []);
    }
    assert_eq!(Acl::default().decide(&named("x"), NOW), Err(E::Disabled));
}

#[test]
fn a_policy_name_may_have_a_slash_only_from_its_feature_level_on() {
    let acl = enabled_acl(DefaultPolicy::Deny);
    let command = policy(300, "team/web", "");
    let level = Feature::AclTemplates.level();
    assert!(acl.decide(&command, When { level, ..NOW }).is_ok());
    let earlier = acl.decide(&command, When { level: level - 1, ..NOW });
    assert!(matches!(earlier, Err(E::BadName(_))), "{earlier:?}");
}

#[test]
fn acl_changes_take_effect_on_permissions() {
    let mut acl = enabled_acl(DefaultPolicy::Deny);
    let accounts = UserTable::default();
    let db = RequiredPermission::Rule(R::Service, "db", Level::Write);
    let may = |acl: &Acl| scope(&accounts, acl).authorize(&holder(11), db).is_ok();
    assert!(may(&acl));
    apply(&mut acl, &C::PolicyDelete(AclId(100))).unwrap();
    assert!(!may(&acl), "a policy that is gone permits nothing, whoever still names it");
    let put = AclTokenPut { secret: None, ..token(11, &[1]) };
    let row = apply(&mut acl, &C::TokenPut(put)).unwrap();
    let Some(AclRow::Token(row)) = row else { panic!("{row:?}") };
    assert_eq!((row.digest, row.create, row.created), (digest(11), 7, 5));
    assert!(may(&acl));
    apply(&mut acl, &C::TokenDelete(AclId(11))).unwrap();
    assert_eq!(scope(&accounts, &acl).authorize(&holder(11), db), Err(Denied::Token));
    // Requests without a token have the permissions of the anonymous token.
    let nobody = |acl: &Acl| scope(&accounts, acl).authorize(&Caller::Nobody, db).is_ok();
    assert!(!nobody(&acl));
    let put = AclTokenPut { accessor: ANONYMOUS, secret: None, ..token(2, &[1]) };
    apply(&mut acl, &C::TokenPut(put)).unwrap();
    assert!(nobody(&acl));
    // A reset makes another token that may do everything.
    apply(&mut acl, &C::Reset(token(40, &[100]))).unwrap();
    assert_eq!(scope(&accounts, &acl).authorize(&holder(40), RequiredPermission::Root), Ok(()));
    apply(&mut acl, &C::Disable).unwrap();
    assert!(scope(&accounts, &acl).is_open());
    let switch = acl.switch();
    apply(&mut acl, &C::Enable { default: DefaultPolicy::Deny, created: 9 }).unwrap();
    assert_eq!(acl.switch().bootstrapped, switch.bootstrapped, "the bootstrap index is kept");
}

#[test]
fn rows_rebuild_the_same_tables() {
    let acl = enabled_acl(DefaultPolicy::Allow);
    let mut again = Acl::default();
    acl.rows().for_each(|row| again.apply_change(&row));
    assert_eq!(again, acl);
    assert!(!acl.is_untouched() && Acl::default().is_untouched());
    let name = acl.policy(MANAGEMENT).map(|policy| policy.name.clone());
    assert_eq!(name, Some(Arc::from("global-management")));
}

#[test]
fn a_name_finds_its_row_after_a_rename_and_not_after_a_deletion() {
    let mut acl = enabled_acl(DefaultPolicy::Deny);
    let find = |acl: &Acl, name| acl.policy_named(name).map(|policy| policy.id);
    assert_eq!((find(&acl, "app"), find(&acl, "ap")), (Some(AclId(100)), None));
    let renamed = PolicyPut { new: false, ..PolicyPut::made(AclId(100), "other", "") };
    apply(&mut acl, &C::PolicyPut(renamed)).unwrap();
    assert_eq!((find(&acl, "app"), find(&acl, "other")), (None, Some(AclId(100))));
    apply(&mut acl, &C::PolicyDelete(AclId(100))).unwrap();
    apply(&mut acl, &policy(101, "other", "")).unwrap();
    assert_eq!(find(&acl, "other"), Some(AclId(101)));
    assert_eq!(acl.role_named("reader").map(|role| role.id), Some(AclId(200)));
    apply(&mut acl, &C::RoleDelete(AclId(200))).unwrap();
    assert_eq!(acl.role_named("reader"), None);
}
