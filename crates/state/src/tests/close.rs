//! The access control of a server's config: applied at once, only once, and kept by a restore.

use bytes::Bytes;

use remora_access::{
    ANONYMOUS, AccessMismatch as M, AclCommand, AclTokenPut, Caller, DefaultPolicy,
    EncryptedSecret, InitialAccess, InitialAcl, Level, PasswordHash, ROOT, RequiredPermission,
    Resource, SecretId, UserCommand,
};
use remora_model::{AclId, ClusterTime, Digest, Feature, NodeName};

use super::restore::{backup, stage};
use super::{TestStore, put};
use crate::{CloseOn, ClusterBootstrap, Command, Outcome, SnapshotScope, State};

/// The number that stands for the configured token and password.
const OURS: u8 = 10;

fn token(number: u8) -> AclTokenPut {
    let sealed = EncryptedSecret(Bytes::from(vec![number]));
    let secret = SecretId::Sealed { digest: Digest([number; 32]), sealed };
    AclTokenPut::new(AclId(number.into()), Some(secret))
}

fn hash(number: u8) -> PasswordHash {
    PasswordHash(number.to_string().into())
}

fn access(number: u8) -> InitialAccess {
    let acl =
        InitialAcl { default: DefaultPolicy::Deny, token: token(number), anonymous_lookups: true };
    InitialAccess { acl: Some(acl), root_password: Some(hash(number)) }
}

fn run(store: &mut TestStore, command: Command) {
    let outcome = store.apply(ClusterTime(0), command);
    assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
}

/// Returns a cluster whose only entry is its bootstrap.
fn bootstrapped(access: InitialAccess) -> TestStore {
    let mut store = TestStore { state: State::new(SnapshotScope::Server), entries: Vec::new() };
    let founding = ClusterBootstrap::unshared(NodeName::new("n1").unwrap());
    run(&mut store, Command::Close(CloseOn::Bootstrap(founding.into()), access.into()));
    store
}

fn restore(store: &mut TestStore, from: &TestStore) {
    stage(store, 7, &backup(&from.state), 4096);
    run(store, Command::Close(CloseOn::Restore { id: 7, lineage: 9 }, access(OURS).into()));
}

fn mismatches(state: &State) -> Vec<M> {
    let is_password = state.password(ROOT) == Some(&hash(OURS));
    access(OURS).mismatches(state.acl(), state.accounts(), is_password)
}

fn manages(state: &State, number: u8) -> bool {
    state.authorize(&Caller::TokenHash(Digest([number; 32])), RequiredPermission::Root).is_ok()
}

#[track_caller]
fn assert_closed(store: &mut TestStore) {
    for command in [Command::Acl(AclCommand::Bootstrap(token(99))), Command::Put(put("a", "b"))] {
        assert!(matches!(store.by(&Caller::Nobody, command), Outcome::Refused(_)));
    }
    assert!(store.state.acl().switch().bootstrapped > 0);
    let lookup = RequiredPermission::Rule(Resource::Service, "web", Level::Read);
    assert_eq!(store.state.authorize(&Caller::Nobody, lookup), Ok(()));
    assert_eq!(store.state.authorize(&store.caller(ROOT), RequiredPermission::Root), Ok(()));
}

#[test]
fn one_entry_closes_a_new_or_an_open_cluster() {
    let start = Command::Close(CloseOn::Start, access(OURS).into());
    assert_eq!(start.min_level(), Feature::Close.level());
    let mut open = TestStore::founded();
    run(&mut open, start);
    for mut store in [bootstrapped(access(OURS)), open] {
        assert_closed(&mut store);
        assert!(manages(&store.state, OURS));
        assert_eq!(mismatches(&store.state), []);
    }
}

#[test]
fn changes_of_an_operator_are_reported_and_not_undone() {
    let acl = |command| vec![Command::Acl(command)];
    let policy = bootstrapped(access(OURS)).state.acl().token(ANONYMOUS).unwrap().links.policies[0];
    let password = UserCommand::ChangePassword { name: ROOT.into(), hash: hash(11) };
    let disable = Command::Account(UserCommand::Disable);
    let delete_root = Command::Account(UserCommand::UserDelete(ROOT.into()));
    let allow = AclCommand::Enable { default: DefaultPolicy::Allow, created: 0 };
    let demote = AclTokenPut::new(AclId(OURS.into()), None);
    for (commands, expected) in [
        (acl(AclCommand::Disable), vec![M::AclDisabled]),
        (acl(allow), vec![M::DefaultPolicy]),
        (acl(AclCommand::TokenDelete(AclId(OURS.into()))), vec![M::ManagementToken]),
        (acl(AclCommand::TokenPut(demote)), vec![M::ManagementToken]),
        (acl(AclCommand::TokenPut(AclTokenPut::new(ANONYMOUS, None))), vec![M::LookupsDenied]),
        (acl(AclCommand::PolicyDelete(policy)), vec![M::LookupsDenied]),
        (vec![Command::Account(password)], vec![M::RootPassword]),
        (vec![disable.clone()], vec![M::UsersDisabled]),
        (vec![disable, delete_root], vec![M::UsersDisabled, M::RootPassword]),
    ] {
        let mut store = bootstrapped(access(OURS));
        commands.into_iter().for_each(|command| run(&mut store, command));
        let index = store.state.index();
        run(&mut store, Command::Close(CloseOn::Start, access(OURS).into()));
        assert_eq!(store.state.index(), index, "{expected:?}");
        assert_eq!(mismatches(&store.state), expected);
    }
}

#[test]
fn lookups_that_the_config_no_longer_allows_are_reported() {
    let state = bootstrapped(access(OURS)).state;
    let mut access = access(OURS);
    access.acl.as_mut().unwrap().anonymous_lookups = false;
    assert_eq!(access.mismatches(state.acl(), state.accounts(), true), [M::LookupsAllowed]);
}

/// Returns clusters whose backups would open another one, or lock its operator out.
fn other_clusters() -> Vec<TestStore> {
    let mut allowing = TestStore::founded();
    run(
        &mut allowing,
        Command::Acl(AclCommand::Enable { default: DefaultPolicy::Allow, created: 0 }),
    );
    run(&mut allowing, Command::Account(UserCommand::UserAdd { name: ROOT.into(), hash: None }));
    let mut opened = bootstrapped(access(20));
    run(&mut opened, Command::Acl(AclCommand::TokenPut(AclTokenPut::new(ANONYMOUS, None))));
    run(&mut opened, Command::Acl(AclCommand::Disable));
    run(&mut opened, Command::Account(UserCommand::Disable));
    vec![TestStore::founded(), allowing, opened, bootstrapped(access(20))]
}

#[test]
fn a_restore_keeps_the_cluster_closed_with_its_credentials() {
    let mut same_secret = access(OURS);
    same_secret.acl.as_mut().unwrap().token.accessor = AclId(77);
    let same = [bootstrapped(same_secret), bootstrapped(access(OURS))];
    for mut other in other_clusters().into_iter().chain(same) {
        run(&mut other, Command::Put(put("saved", "1")));
        let mut store = bootstrapped(access(OURS));
        run(&mut store, Command::Acl(AclCommand::Reset(token(11))));
        restore(&mut store, &other);
        assert_eq!(store.state.keys_with_prefix(b"saved").count(), 1);
        assert_closed(&mut store);
        assert!(manages(&store.state, OURS) && !manages(&store.state, 11));
        assert_eq!(mismatches(&store.state), []);
    }
}

#[test]
fn a_restore_keeps_rotated_credentials_and_not_those_of_the_config() {
    for other in other_clusters() {
        let mut store = bootstrapped(access(OURS));
        run(&mut store, Command::Acl(AclCommand::Reset(token(11))));
        run(&mut store, Command::Acl(AclCommand::TokenDelete(AclId(OURS.into()))));
        let password = UserCommand::ChangePassword { name: ROOT.into(), hash: hash(11) };
        run(&mut store, Command::Account(password));
        restore(&mut store, &other);
        assert_closed(&mut store);
        assert!(manages(&store.state, 11) && !manages(&store.state, OURS));
        assert_eq!(store.state.password(ROOT), Some(&hash(11)));
    }
}
