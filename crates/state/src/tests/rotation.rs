//! The rotation of the agents' CA: its decisions, and its rows in snapshots, views and restores.

use bytes::Bytes;

use remora_access::{AclCommand, AclTokenPut, DefaultPolicy, EncryptedSecret, SecretId};
use remora_model::{AclId, ClusterTime, Digest, Feature, NodeId, NodeName, Role, TokenId, limits};

use super::restore::{backup, restore};
use super::{TestStore, founder, views};
use crate::rotation::{MovedAgent, ResealedSecret, RotationCommand, RotationRejected};
use crate::{Admission, Command, CommandRejected, LEVEL, Outcome, SnapshotScope, State};

/// Each digest repeats one byte. `OLD` is the root of a `TestStore`.
const OLD: u8 = 7;
const NEW: u8 = 8;
const OTHER: u8 = 9;
/// The ids of the servers n1 and n2, and of the edge n3.
const N1: u64 = 1;
const N2: u64 = 2;
const EDGE: u64 = 3;

fn run(store: &mut TestStore, command: Command) -> Outcome {
    store.apply(ClusterTime(0), command)
}

fn run_all(store: &mut TestStore, commands: impl IntoIterator<Item = Command>) {
    for command in commands {
        let outcome = run(store, command.clone());
        assert!(!matches!(outcome, Outcome::Refused(_)), "{command:?}: {outcome:?}");
    }
}

fn join(name: &str, nonce: u128, role: Role) -> Command {
    let name = NodeName::new(name).unwrap();
    let token = Some(TokenId(if role == Role::Server { 1 } else { 2 }));
    Command::AddMember(Admission { name, nonce, role, token, ..founder() })
}

fn at_level(level: u32) -> TestStore {
    let mut store = TestStore::founded_at(1);
    let upgrade = Command::AddMember(founder());
    run_all(&mut store, [upgrade, Command::RaiseFeatureLevel(level)]);
    run_all(&mut store, [join("n2", 2, Role::Server), join("n3", 3, Role::Edge)]);
    store
}

fn after(commands: &[Command]) -> TestStore {
    let mut store = at_level(LEVEL);
    run_all(&mut store, commands.iter().cloned());
    store
}

fn begin(root: u8) -> Command {
    Command::Rotation(RotationCommand::Begin(Digest([root; 32])))
}

fn report(id: u64, root: u8, keys: Vec<Digest>) -> Command {
    let report = MovedAgent { root: Digest([root; 32]), keys };
    Command::Rotation(RotationCommand::Move(NodeId(id), report))
}

fn moved(id: u64, root: u8) -> Command {
    report(id, root, vec![Digest([1; 32])])
}

fn finish(root: u8) -> Command {
    Command::Rotation(RotationCommand::Finish(Digest([root; 32])))
}

/// Returns the commands of a rotation to which all agents move.
fn whole_rotation() -> Vec<Command> {
    vec![begin(NEW), moved(N1, NEW), moved(N2, NEW), moved(EDGE, NEW), finish(NEW)]
}

/// Returns the root, `>` and the next root if there is one, and each report as `ID:ROOT`.
fn summary(state: &State) -> String {
    let root = state.identity().root.unwrap().0[0];
    let mut words = vec![match state.rotation().next_root() {
        Some(next) => format!("{root}>{}", next.0[0]),
        None => root.to_string(),
    }];
    let reports = state.rotation.moved.iter();
    words.extend(reports.map(|(id, report)| format!("{}:{}", id.0, report.root.0[0])));
    words.join(" ")
}

fn refused(why: RotationRejected) -> Outcome {
    Outcome::Refused(why.into())
}

fn behind(server: &str) -> Outcome {
    refused(RotationRejected::ServerBehind(NodeName::new(server).unwrap()))
}

#[test]
fn each_step_is_decided_by_the_progress_and_can_be_repeated() {
    use Outcome::Done;
    use RotationRejected::{InProgress, Superseded};

    let begun = |more: &[Command]| [&[begin(NEW)], more].concat();
    let ready = |more: &[Command]| [&begun(&[moved(N1, NEW), moved(N2, NEW)])[..], more].concat();
    let finished = |more: &[Command]| [&whole_rotation()[..], more].concat();
    let remove = |id| Command::RemoveMember(NodeId(id));
    let no_member = Outcome::Refused(CommandRejected::NoMember(NodeId(4)));
    let second = [begin(OTHER), moved(N1, OTHER), moved(N2, OTHER)];
    let table = [
        (vec![], begin(NEW), Done, "7>8"),
        (vec![], begin(OLD), Done, "7"),
        (ready(&[]), begin(NEW), Done, "7>8 1:8 2:8"),
        // A root that no server has may be lost.
        (begun(&[]), begin(OTHER), Done, "7>9"),
        (begun(&[moved(EDGE, NEW)]), begin(OTHER), Done, "7>9 3:8"),
        (begun(&[moved(N2, NEW), remove(N2)]), begin(OTHER), Done, "7>9"),
        (begun(&[moved(N2, NEW)]), begin(OTHER), refused(InProgress), "7>8 2:8"),
        (finished(&[]), begin(NEW), Done, "8 1:8 2:8 3:8"),
        (finished(&[]), begin(OTHER), Done, "8>9 1:8 2:8 3:8"),
        (vec![], moved(EDGE, NEW), Done, "7"),
        (begun(&[]), moved(EDGE, NEW), Done, "7>8 3:8"),
        (begun(&[]), moved(EDGE, OTHER), Done, "7>8"),
        (begun(&[]), moved(4, NEW), no_member, "7>8"),
        (ready(&[finish(NEW)]), moved(EDGE, NEW), Done, "8 1:8 2:8"),
        (vec![], finish(OLD), Done, "7"),
        (vec![], finish(NEW), refused(Superseded), "7"),
        (ready(&[]), finish(OTHER), refused(Superseded), "7>8 1:8 2:8"),
        (begun(&[moved(N1, NEW), moved(EDGE, NEW)]), finish(NEW), behind("n2"), "7>8 1:8 3:8"),
        (ready(&[join("n4", 4, Role::Server)]), finish(NEW), behind("n4"), "7>8 1:8 2:8"),
        (begun(&[moved(N1, NEW), remove(N2)]), finish(NEW), Done, "8 1:8"),
        (ready(&[]), finish(NEW), Done, "8 1:8 2:8"),
        (finished(&[]), finish(OLD), refused(Superseded), "8 1:8 2:8 3:8"),
        // The reports of an earlier rotation count for nothing, and end with the next one.
        (finished(&second[..1]), finish(OTHER), behind("n1"), "8>9 1:8 2:8 3:8"),
        (finished(&second), finish(NEW), Done, "8>9 1:9 2:9 3:8"),
        (finished(&second), finish(OTHER), Done, "9 1:9 2:9"),
    ];
    for (row, (before, command, outcome, expected)) in table.into_iter().enumerate() {
        let mut store = after(&before);
        assert_eq!(run(&mut store, command.clone()), outcome, "row {row}");
        assert_eq!(summary(&store.state), expected, "row {row}");
        let (again, changes) = store.decide(ClusterTime(0), command);
        assert_eq!((again, changes.rows.len()), (outcome, 0), "row {row}, repeated");
    }
}

#[test]
fn every_step_is_rejected_below_its_feature_level() {
    let asked = Feature::Rotation.level();
    let mut store = at_level(asked - 1);
    let reseal = Command::Rotation(RotationCommand::Reseal(Vec::new()));
    for command in [begin(NEW), moved(N1, NEW), finish(OLD), reseal] {
        let expected = Outcome::Refused(CommandRejected::Level { asked, current: asked - 1 });
        assert_eq!(run(&mut store, command), expected);
        assert_eq!(summary(&store.state), "7");
    }
}

#[test]
fn a_later_report_replaces_the_keys_and_keeps_only_the_newest() {
    let keys: Vec<Digest> = (0..=u8::MAX).map(|key| Digest([key; 32])).collect();
    let store = after(&[begin(NEW), moved(EDGE, NEW), report(EDGE, NEW, keys.clone())]);
    let stored = store.state.rotation().report_of(NodeId(EDGE)).unwrap();
    assert_eq!(stored.keys, keys[..limits::FORMER_ROOTS]);
}

#[test]
fn only_an_unchanged_secret_is_sealed_again() {
    let sealed = |text: &'static str| EncryptedSecret(Bytes::from_static(text.as_bytes()));
    let token = |id: u8| {
        let secret = SecretId::Sealed { digest: Digest([id; 32]), sealed: sealed("old") };
        AclTokenPut::new(AclId(id.into()), Some(secret))
    };
    let reseal =
        |id, old| ResealedSecret { accessor: AclId(id), old: sealed(old), new: sealed("new") };
    let secrets = vec![reseal(10, "old"), reseal(11, "older"), reseal(12, "old")];
    let store = after(&[
        Command::Acl(AclCommand::Enable { default: DefaultPolicy::Deny, created: 0 }),
        Command::Acl(AclCommand::Bootstrap(token(10))),
        Command::Acl(AclCommand::TokenPut(token(11))),
        Command::Rotation(RotationCommand::Reseal(secrets)),
    ]);
    let stored = [10, 11, 12].map(|id| store.state.secret(AclId(id)).cloned());
    assert_eq!(stored, [Some(sealed("new")), Some(sealed("old")), None]);
}

#[test]
fn a_report_is_removed_with_its_member() {
    let lose = Command::RemoveFailedAgent { nodes: vec![NodeId(EDGE)], term: 1 };
    let remove = Command::RemoveMember(NodeId(EDGE));
    let namesake = join("n3", 30, Role::Edge);
    for (commands, expected) in [
        (vec![remove.clone()], "7>8 1:8 2:8"),
        (vec![namesake.clone()], "7>8 1:8 2:8"),
        (vec![Command::Recover { survivor: NodeId(N1), lineage: 2 }], "7>8 1:8 3:8"),
        // An agent that was removed for its silence may return with its certificate.
        (vec![lose.clone()], "7>8 1:8 2:8 3:8"),
        (vec![lose.clone(), remove], "7>8 1:8 2:8"),
        (vec![lose, namesake], "7>8 1:8 2:8"),
    ] {
        let store = after(&[&whole_rotation()[..4], &commands[..]].concat());
        assert_eq!(summary(&store.state), expected, "{commands:?}");
    }
}

#[test]
fn an_unmoved_edge_is_listed_while_it_may_return() {
    let mut store = at_level(LEVEL);
    // Each agent's id, and whether the cluster would admit it again.
    for (command, expected) in [
        (moved(N1, NEW), vec![]),
        (begin(NEW), vec![(N1, false), (N2, false), (EDGE, true)]),
        (moved(N1, NEW), vec![(N2, false), (EDGE, true)]),
        (moved(N2, NEW), vec![(EDGE, true)]),
        (Command::RemoveFailedAgent { nodes: vec![NodeId(EDGE)], term: 1 }, vec![(EDGE, true)]),
        (Command::TokenRetire(TokenId(2)), vec![(EDGE, false)]),
        (finish(NEW), vec![]),
    ] {
        run_all(&mut store, [command.clone()]);
        let state = &store.state;
        let unmoved = state.unmoved_agents().map(|agent| (agent.id.0, state.admits_again(agent)));
        assert_eq!(unmoved.collect::<Vec<_>>(), expected, "{command:?}");
    }
}

#[test]
fn snapshots_of_both_scopes_have_the_rows() {
    let mut store = at_level(LEVEL);
    for command in whole_rotation() {
        run_all(&mut store, [command]);
        for scope in [SnapshotScope::Server, SnapshotScope::Shared] {
            let loaded = State::decode(&store.state.encode(scope), scope).unwrap();
            assert_eq!(summary(&loaded), summary(&store.state), "{scope:?}");
            assert_eq!(loaded.rotation.moved, store.state.rotation.moved, "{scope:?}");
        }
    }
}

#[test]
fn a_view_has_the_roots_and_the_reports_of_its_members() {
    let (edge_id, relay_id, policy) = (NodeId(70), NodeId(71), AclId(8));
    let enable = AclCommand::Enable { default: DefaultPolicy::Deny, created: 0 };
    let mut store = after(&[Command::Acl(enable)]);
    let mut rows = vec![views::policy(policy, "")];
    rows.extend(views::agent(edge_id, "edge", Role::Edge, &[policy]));
    rows.extend(views::agent(relay_id, "relay", Role::Relay, &[policy]));
    views::apply(&mut store.state, rows);
    let mut edge = views::first_state(&store.state, edge_id);
    let mut relay = views::first_state(&store.state, relay_id);
    // A relay has all members. The edge has the servers, the relays and itself.
    for (command, expected) in [
        (begin(NEW), "7>8"),
        (moved(N1, NEW), "7>8 1:8"),
        (moved(N2, NEW), "7>8 1:8 2:8"),
        (moved(EDGE, NEW), "7>8 1:8 2:8"),
        (moved(edge_id.0, NEW), "7>8 1:8 2:8 70:8"),
        (moved(relay_id.0, NEW), "7>8 1:8 2:8 70:8 71:8"),
        (finish(NEW), "8 1:8 2:8 70:8 71:8"),
        (Command::RemoveMember(NodeId(N2)), "8 1:8 70:8 71:8"),
        (begin(OTHER), "8>9 1:8 70:8 71:8"),
        (moved(N1, OTHER), "8>9 1:9 70:8 71:8"),
        (finish(OTHER), "9 1:9"),
    ] {
        let old = store.state.clone();
        run_all(&mut store, [command]);
        views::follow(&mut edge, &old, &store.state);
        views::follow(&mut relay, &old, &store.state);
        assert_eq!(summary(&relay), summary(&store.state));
        assert_eq!(summary(&edge), expected);
        for source in [&store.state, &relay] {
            assert_eq!(summary(&views::first_state(source, edge_id)), expected);
        }
    }
}

#[test]
fn a_restore_leaves_the_roots_and_the_reports_alone() {
    let steps = whole_rotation();
    for saved in 0..=steps.len() {
        let file = backup(&after(&steps[..saved]).state);
        for current in 0..=steps.len() {
            let mut store = after(&steps[..current]);
            let expected = summary(&store.state);
            let outcome = restore(&mut store, &file, 4096);
            assert!(matches!(outcome, Outcome::Restored { .. }), "{outcome:?}");
            assert_eq!(summary(&store.state), expected, "a backup after {saved} steps");
        }
    }
}
