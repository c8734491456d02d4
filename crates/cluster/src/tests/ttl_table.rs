//! TTLs, session ends and other deadlines, against a clock that the test moves.

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;

use remora_model::{Health, LeaseId, NodeId, NodeName, Role, SessionId, Source, limits};
use remora_raft::StatusSignal;
use remora_state::{
    Admission, Behavior, CatalogOp, Command, KvCommand, NodeDef, Outcome, PRESENCE_CHECK, PRESENT,
    Put, SessionDef, Settings, presence_check,
};

use crate::Cluster;
use crate::peer::messages::{Heartbeat, TtlVerdict};
use crate::server::leader::expiry_loop::prune;
use crate::server::leader::ttl_table::{Due, Moment, TICK, TtlSubject, TtlTable, prologue};

const TTL: Duration = Duration::from_secs(5);
const LEASE: LeaseId = LeaseId(7);
const AGENT: NodeId = NodeId(1);

fn secs(seconds: u64) -> Moment {
    Duration::from_secs(seconds)
}

async fn done(cluster: &Cluster, command: Command) {
    assert_eq!(cluster.propose(command).await, Ok(Outcome::Done));
}

/// Returns a cluster with an agent that is alive, and a lease.
async fn world() -> Cluster {
    let cluster = Cluster::solo(NodeName::new("n1").unwrap());
    let def = NodeDef {
        name: "n1".into(),
        agent: Some(AGENT),
        uuid: Box::default(),
        address: "127.0.0.1".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: TTL,
    };
    let node = cluster.name().folded();
    let check = CatalogOp::PutCheck {
        node,
        def: presence_check(),
        status: Health::Passing,
        output: PRESENT.to_owned(),
        source: Source::System,
    };
    done(&cluster, Command::Catalog(vec![CatalogOp::PutNode(def), check])).await;
    done(&cluster, Command::LeaseGrant { id: LEASE, ttl: TTL }).await;
    cluster
}

/// Ticks as the leader does. Stops after the first tick on which something expires.
fn run(deadlines: &mut TtlTable, now: &mut Moment, to: Moment) -> Due {
    while *now < to {
        *now += TICK;
        let due = deadlines.tick(*now);
        if due != Due::default() {
            return due;
        }
    }
    Due::default()
}

#[tokio::test(start_paused = true)]
async fn a_subject_expires_after_its_ttl_and_not_before() {
    let cluster = world().await;
    let mut now = secs(100);
    let mut deadlines = TtlTable::new(&cluster.snapshot(), now);
    assert_eq!(run(&mut deadlines, &mut now, secs(105) - TICK), Due::default());
    let due = run(&mut deadlines, &mut now, secs(106));
    assert_eq!(due, Due { failed_agents: vec![AGENT], leases: vec![LEASE], ..Due::default() });
    assert_eq!(run(&mut deadlines, &mut now, secs(120)), Due::default(), "it expires only once");
}

#[tokio::test(start_paused = true)]
async fn a_repeated_expiry_spares_the_next_lease_with_the_same_id() {
    let cluster = world().await;
    let due = Due { leases: vec![LEASE], ..Due::default() };
    let expiry = due.commands(1, &cluster.snapshot()).remove(0);
    done(&cluster, expiry.clone()).await;
    done(&cluster, Command::LeaseGrant { id: LEASE, ttl: TTL }).await;
    done(&cluster, expiry).await;
    assert!(cluster.snapshot().lease(LEASE).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_first_heartbeat_is_logged_unless_every_server_dates_its_subject_to_this_term() {
    let empty = Cluster::solo(NodeName::new("n1").unwrap()).snapshot();
    let state = world().await.snapshot();
    let heartbeats = [Heartbeat::Lease(LEASE), Heartbeat::Presence(AGENT)];
    for (is_before_prologue, logged) in [(true, 2), (false, 1)] {
        let mut deadlines = TtlTable::new(&empty, secs(0));
        deadlines.apply_signal(&StatusSignal::Term(5), secs(0));
        deadlines.sync(if is_before_prologue { &state } else { &empty }, secs(0));
        deadlines.apply_signal(&StatusSignal::Void(prologue().into()), secs(0));
        deadlines.sync(&state, secs(0));
        let commands = deadlines.first_heartbeats(&heartbeats);
        assert_eq!(commands.len(), logged, "{commands:?}");
        for command in commands {
            deadlines.apply_signal(&StatusSignal::Void(command.into()), secs(0));
        }
        assert_eq!(deadlines.first_heartbeats(&heartbeats), []);
    }
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_moves_only_its_own_deadline() {
    let cluster = world().await;
    let mut now = secs(0);
    let mut deadlines = TtlTable::new(&cluster.snapshot(), now);
    run(&mut deadlines, &mut now, secs(4));
    assert_eq!(deadlines.renew(TtlSubject::Lease(LEASE), now), TtlVerdict::For(TTL));
    assert_eq!(deadlines.renew(TtlSubject::Lease(LeaseId(8)), now), TtlVerdict::Gone);
    assert_eq!(run(&mut deadlines, &mut now, secs(6)).failed_agents, [AGENT]);
    assert_eq!(run(&mut deadlines, &mut now, secs(9) - TICK), Due::default());
    assert_eq!(run(&mut deadlines, &mut now, secs(10)).leases, [LEASE]);
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_during_a_proposed_expiry_waits_for_its_outcome() {
    let cluster = world().await;
    let mut now = secs(0);
    let mut deadlines = TtlTable::new(&cluster.snapshot(), now);
    let due = run(&mut deadlines, &mut now, secs(6));
    assert_eq!(deadlines.renew(TtlSubject::Lease(LEASE), now), TtlVerdict::Undecided);
    // The agent's expiry was applied, the lease's was not.
    done(&cluster, Command::MarkAgentFailed { nodes: vec![AGENT], term: 1 }).await;
    deadlines.finish_expirations(&due, &cluster.snapshot(), now);
    assert_eq!(deadlines.renew(TtlSubject::Lease(LEASE), now), TtlVerdict::For(TTL));
    assert_eq!(deadlines.renew(TtlSubject::Presence(AGENT), now), TtlVerdict::Gone);
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_the_leader_moves_everything_by_the_gap() {
    let cluster = world().await;
    let mut now = secs(0);
    let mut deadlines = TtlTable::new(&cluster.snapshot(), now);
    run(&mut deadlines, &mut now, secs(2));
    now = secs(62);
    assert_eq!(deadlines.tick(now), Due::default(), "the pause does not count");
    assert_eq!(run(&mut deadlines, &mut now, secs(64)), Due::default());
    assert_eq!(run(&mut deadlines, &mut now, secs(66)).leases, [LEASE]);
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_was_granted_during_a_pause_gets_no_more_than_its_ttl() {
    let cluster = world().await;
    let mut deadlines = TtlTable::new(&cluster.snapshot(), secs(0));
    let later = LeaseId(8);
    done(&cluster, Command::LeaseGrant { id: later, ttl: TTL }).await;
    deadlines.sync(&cluster.snapshot(), secs(3600));
    deadlines.advance_clock(secs(3601));
    assert_eq!(deadlines.answer(Heartbeat::LeaseLeft(later), secs(3601)), TtlVerdict::For(TTL));
}

#[tokio::test(start_paused = true)]
async fn a_slow_log_moves_no_deadline_but_a_pause_meanwhile_does() {
    let cluster = world().await;
    let mut now = secs(0);
    let mut deadlines = TtlTable::new(&cluster.snapshot(), now);
    let mut ended = Vec::new();
    while ended.is_empty() && now < secs(60) {
        ended = deadlines.tick(now).leases;
        // One second until the next tick.
        for _ in 0..10 {
            now += TICK;
            deadlines.advance_clock(now);
        }
    }
    assert_eq!((ended, now), (vec![LEASE], secs(6)));
    let mut deadlines = TtlTable::new(&cluster.snapshot(), secs(0));
    deadlines.advance_clock(secs(60));
    now = secs(60) + TICK;
    assert_eq!(deadlines.tick(now), Due::default());
    assert_eq!(run(&mut deadlines, &mut now, secs(64)), Due::default());
}

#[tokio::test(start_paused = true)]
async fn a_lease_granted_again_under_its_id_gets_a_new_deadline() {
    let cluster = world().await;
    let mut now = secs(0);
    let mut deadlines = TtlTable::new(&cluster.snapshot(), now);
    run(&mut deadlines, &mut now, secs(4));
    done(&cluster, Command::LeaseRevoke(LEASE)).await;
    done(&cluster, Command::LeaseGrant { id: LEASE, ttl: TTL }).await;
    deadlines.sync(&cluster.snapshot(), now);
    deadlines.renew(TtlSubject::Presence(AGENT), now);
    assert_eq!(run(&mut deadlines, &mut now, secs(9) - TICK), Due::default());
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_revoked_and_granted_between_two_ticks() {
    let cluster = world().await;
    let (now, heartbeat) = (secs(1), Heartbeat::Lease(LEASE));
    let mut deadlines = TtlTable::new(&cluster.snapshot(), secs(0));
    done(&cluster, Command::LeaseRevoke(LEASE)).await;
    deadlines.sync(&cluster.snapshot(), now);
    assert_eq!(deadlines.answer(heartbeat, now), TtlVerdict::Gone);
    done(&cluster, Command::LeaseGrant { id: LEASE, ttl: TTL * 2 }).await;
    deadlines.sync(&cluster.snapshot(), now);
    assert_eq!(
        deadlines.answer(Heartbeat::LeaseLeft(LEASE), secs(2)),
        TtlVerdict::For(TTL * 2 - secs(1))
    );
    deadlines.sync(&cluster.snapshot(), secs(3));
    let left = deadlines.answer(Heartbeat::LeaseLeft(LEASE), secs(3));
    assert_eq!(left, TtlVerdict::For(TTL * 2 - secs(2)), "a query does not renew the lease");
}

#[tokio::test(start_paused = true)]
async fn a_failed_node_is_removed_after_its_grace_unless_heartbeats_resume() {
    let cluster = world().await;
    done(&cluster, Command::MarkAgentFailed { nodes: vec![AGENT], term: 1 }).await;
    done(&cluster, Command::LeaseRevoke(LEASE)).await;
    let state = cluster.snapshot();
    let grace = state.identity().settings.node_grace;
    assert!(state.is_failed(&cluster.name().folded()));
    assert!(state.check(&cluster.name().folded(), PRESENCE_CHECK).is_some());
    let mut now = secs(0);
    let mut deadlines = TtlTable::new(&state, now);
    run(&mut deadlines, &mut now, grace - secs(1));
    assert_eq!(deadlines.renew(TtlSubject::Presence(AGENT), now), TtlVerdict::Gone);
    assert_eq!(run(&mut deadlines, &mut now, grace + secs(5)), Due::default());
    assert_eq!(run(&mut deadlines, &mut now, grace * 3).removed_agents, [AGENT]);
}

#[tokio::test(start_paused = true)]
async fn old_history_is_pruned_even_without_writes() {
    let cluster = Cluster::solo(NodeName::new("n1").unwrap());
    let key = bytes::Bytes::from_static(b"k");
    let set = KvCommand::Set { key: key.clone(), value: key.clone(), flags: 0, cas: None };
    cluster.propose(Command::Kv(set)).await.unwrap();
    cluster.propose(Command::Kv(KvCommand::Delete { key, cas: None })).await.unwrap();
    let state = cluster.snapshot();
    assert_eq!(prune(&state, state.stamp()), None, "the state's own time stands still");
    let soon = state.stamp().plus(limits::TOMBSTONE_AGE / 2);
    assert_eq!(prune(&state, soon), None);
    let later = state.stamp().plus(limits::TOMBSTONE_AGE + Duration::from_secs(1));
    assert!(matches!(prune(&state, later), Some(Command::PruneHistory { .. })));
}

const SESSION: SessionId = SessionId(5);

fn session(id: SessionId, ttl: Option<Duration>) -> Command {
    Command::SessionCreate(SessionDef {
        id,
        name: String::new(),
        node: "n1".into(),
        behavior: Behavior::Release,
        ttl,
        ttl_text: String::new(),
        lock_delay: 15_000_000_000,
        node_checks: Vec::new(),
        service_checks: None,
        checks: Vec::new(),
    })
}

/// Like `run`, with heartbeats of the agent and its lease before every tick.
fn run_session(deadlines: &mut TtlTable, now: &mut Moment, to: Moment) -> Due {
    while *now < to {
        deadlines.renew(TtlSubject::Presence(AGENT), *now);
        deadlines.renew(TtlSubject::Lease(LEASE), *now);
        let due = run(deadlines, now, *now + TICK);
        if due != Due::default() {
            return due;
        }
    }
    Due::default()
}

#[tokio::test(start_paused = true)]
async fn a_session_lives_for_twice_its_ttl_and_one_without_a_ttl_for_good() {
    let cluster = world().await;
    done(&cluster, session(SESSION, Some(TTL))).await;
    done(&cluster, session(SessionId(6), None)).await;
    let mut now = secs(0);
    let mut deadlines = TtlTable::new(&cluster.snapshot(), now);
    assert_eq!(run_session(&mut deadlines, &mut now, secs(8)), Due::default());
    let renewed = deadlines.answer(Heartbeat::Session(SESSION), now);
    assert_eq!(renewed, TtlVerdict::For(TTL * 2));
    assert_eq!(deadlines.answer(Heartbeat::Session(SessionId(6)), now), TtlVerdict::Gone);
    assert_eq!(run_session(&mut deadlines, &mut now, secs(18) - TICK), Due::default());
    let due = run_session(&mut deadlines, &mut now, secs(19));
    assert_eq!(due, Due { sessions: vec![SESSION], ..Due::default() });
    assert_eq!(deadlines.answer(Heartbeat::Session(SESSION), now), TtlVerdict::Undecided);
    assert_eq!(run_session(&mut deadlines, &mut now, secs(60)), Due::default());
}

#[tokio::test(start_paused = true)]
async fn a_session_that_was_destroyed_is_not_renewed_though_no_tick_has_seen_it() {
    let cluster = world().await;
    done(&cluster, session(SESSION, Some(TTL))).await;
    let (now, heartbeat) = (secs(1), Heartbeat::Session(SESSION));
    let mut deadlines = TtlTable::new(&cluster.snapshot(), now);
    done(&cluster, Command::SessionDestroy(SESSION)).await;
    deadlines.sync(&cluster.snapshot(), now);
    assert_eq!(deadlines.answer(heartbeat, now), TtlVerdict::Gone);
}

#[tokio::test(start_paused = true)]
async fn a_lock_delay_ends_by_itself_and_only_its_own() {
    let cluster = world().await;
    let acquire = |session| {
        let (key, value) = (bytes::Bytes::from("k"), bytes::Bytes::from("v"));
        Command::Kv(KvCommand::Acquire { key, value, flags: 0, session })
    };
    let mut now = secs(0);
    let mut deadlines = TtlTable::new(&cluster.snapshot(), now);
    done(&cluster, session(SESSION, None)).await;
    assert_eq!(cluster.propose(acquire(SESSION)).await, Ok(Outcome::Kv(true)));
    done(&cluster, Command::SessionDestroy(SESSION)).await;
    done(&cluster, session(SessionId(6), None)).await;
    deadlines.sync(&cluster.snapshot(), now);
    assert_eq!(run_session(&mut deadlines, &mut now, secs(15) - TICK), Due::default());
    assert_eq!(cluster.propose(acquire(SessionId(6))).await, Ok(Outcome::Kv(false)));
    let due = run_session(&mut deadlines, &mut now, secs(16));
    let [(key, index)] = &due.delays[..] else { panic!("{due:?}") };
    let begun = cluster.snapshot().lock_delay(key).map(|delay| delay.index);
    assert_eq!(begun, Some(*index));
    for command in due.commands(1, &cluster.snapshot()) {
        done(&cluster, command).await;
    }
    deadlines.finish_expirations(&due, &cluster.snapshot(), now);
    assert_eq!(cluster.propose(acquire(SessionId(6))).await, Ok(Outcome::Kv(true)));
    assert_eq!(run_session(&mut deadlines, &mut now, secs(60)), Due::default());
}

#[tokio::test(start_paused = true)]
async fn leases_that_expire_together_get_a_revision_each() {
    let cluster = world().await;
    let other = LeaseId(8);
    done(&cluster, Command::LeaseGrant { id: other, ttl: TTL }).await;
    for (key, lease) in [("a", LEASE), ("b", LEASE), ("c", other)] {
        let (key, value) = (key.into(), "v".into());
        let (prev_kv, ignore_value, ignore_lease) = (false, false, false);
        let put = Put { key, value, lease, prev_kv, ignore_value, ignore_lease };
        cluster.propose(Command::Put(put)).await.unwrap();
    }
    let before = cluster.snapshot().revision();
    let due = Due { leases: vec![LEASE, other], ..Due::default() };
    for command in due.commands(1, &cluster.snapshot()) {
        done(&cluster, command).await;
    }
    let state = cluster.snapshot();
    assert_eq!((state.leases().count(), state.revision()), (0, before + 2));
}

fn join(nth: u64) -> Command {
    Command::AddMember(Admission {
        name: NodeName::new(&format!("edge-{nth}")).unwrap(),
        nonce: u128::from(nth) + 100,
        role: Role::Edge,
        peer_addr: ([127, 0, 0, 1], 0).into(),
        client_urls: Vec::new(),
        version: String::new(),
        level: remora_state::LEVEL,
        token: None,
    })
}

#[tokio::test(start_paused = true)]
async fn the_work_of_a_tick_follows_the_changes_not_the_table() {
    let cluster = world().await;
    let mut deadlines = TtlTable::new(&cluster.snapshot(), secs(0));
    for nth in 100..600 {
        assert!(matches!(cluster.propose(join(nth)).await, Ok(Outcome::Admitted { .. })));
        done(&cluster, Command::LeaseGrant { id: LeaseId(nth as i64), ttl: TTL }).await;
        done(&cluster, session(SessionId(nth.into()), Some(TTL))).await;
    }
    let mut now = secs(0);
    let mut tick = || {
        now += TICK;
        deadlines.sync(&cluster.snapshot(), now);
        assert_eq!(deadlines.tick(now), Due::default());
        std::mem::take(&mut deadlines.visits)
    };
    assert!(tick() >= 1500);
    assert_eq!(tick(), 0, "an idle leader");
    for (command, visits) in [
        (join(1), 2),
        (Command::LeaseGrant { id: LeaseId(1), ttl: TTL }, 1),
        (Command::LeaseRevoke(LEASE), 1),
        (session(SESSION, Some(TTL)), 1),
    ] {
        cluster.propose(command).await.unwrap();
        assert_eq!(tick(), visits);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_agent_does_not_wait_behind_many_leases() {
    let cluster = world().await;
    for id in 100..2200 {
        done(&cluster, Command::LeaseGrant { id: LeaseId(id), ttl: TTL - TICK }).await;
    }
    let mut now = secs(0);
    let mut deadlines = TtlTable::new(&cluster.snapshot(), now);
    assert_eq!(run(&mut deadlines, &mut now, secs(6)).leases.len(), 1024);
    assert_eq!(run(&mut deadlines, &mut now, secs(6)).failed_agents, [AGENT]);
}

#[tokio::test(start_paused = true)]
async fn changed_settings_change_the_ttls_that_depend_on_them() {
    let cluster = world().await;
    done(&cluster, session(SESSION, Some(TTL))).await;
    let mut deadlines = TtlTable::new(&cluster.snapshot(), secs(0));
    let settings = Settings { session_factor: 3, ..cluster.snapshot().identity().settings.clone() };
    done(&cluster, Command::Settings(settings)).await;
    deadlines.sync(&cluster.snapshot(), secs(1));
    assert_eq!(deadlines.answer(Heartbeat::Session(SESSION), secs(1)), TtlVerdict::For(TTL * 3));
    let left = deadlines.answer(Heartbeat::LeaseLeft(LEASE), secs(1));
    assert_eq!(left, TtlVerdict::For(TTL - secs(1)));
}

/// Applies one step per tick to a lease, and compares the expirations with those of a plain map of
/// deadlines.
async fn follow_leases(steps: Vec<(u8, i64, u32)>) {
    let cluster = Cluster::solo(NodeName::new("n1").unwrap());
    let mut now = secs(0);
    let mut deadlines = TtlTable::new(&cluster.snapshot(), now);
    let mut model: BTreeMap<LeaseId, (Duration, Moment)> = BTreeMap::new();
    for (kind, id, ticks) in steps {
        now += TICK;
        let id = LeaseId(id);
        match (kind, model.get(&id).copied()) {
            (_, None) => {
                let ttl = TICK * ticks;
                done(&cluster, Command::LeaseGrant { id, ttl }).await;
                model.insert(id, (ttl, now + ttl));
            }
            (0, Some(_)) => {
                done(&cluster, Command::LeaseRevoke(id)).await;
                model.remove(&id);
            }
            (_, Some((ttl, _))) => {
                assert_eq!(deadlines.renew(TtlSubject::Lease(id), now), TtlVerdict::For(ttl));
                model.insert(id, (ttl, now + ttl));
            }
        }
        deadlines.sync(&cluster.snapshot(), now);
        let due = deadlines.tick(now);
        let over = model.iter().filter(|(_, (_, at))| *at <= now).map(|(id, _)| *id);
        assert_eq!(due.leases, Vec::from_iter(over));
        // An expiration that is not applied gives the lease its full TTL again.
        for id in &due.leases {
            let (ttl, _) = model.remove(id).unwrap();
            if kind == 1 {
                model.insert(*id, (ttl, now + ttl));
            } else {
                done(&cluster, Command::LeaseRevoke(*id)).await;
            }
        }
        deadlines.finish_expirations(&due, &cluster.snapshot(), now);
    }
}

proptest! {
    #[test]
    fn the_queue_expires_what_a_scan_of_all_deadlines_would(
        steps in prop::collection::vec((0..4_u8, 1..6_i64, 1..12_u32), 0..60),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(follow_leases(steps));
    }
}
