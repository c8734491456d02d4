//! Tests of the balancer: picks stay inside the set, follow the weights and prefer faster
//! instances.

mod simulation;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::*;

struct Fake {
    id: usize,
    name: String,
    weight: u16,
    load: Arc<PeakEwma>,
    warmth: f64,
}

impl SetMember for Fake {
    fn weight(&self) -> u16 {
        self.weight
    }

    fn load(&self) -> &PeakEwma {
        &self.load
    }

    fn identity(&self) -> &[u8] {
        self.name.as_bytes()
    }

    fn warmth(&self, _now: Duration) -> f64 {
        self.warmth
    }
}

fn fake(id: usize, weight: u16) -> Fake {
    let name = format!("node-{id}/web");
    Fake { id, name, weight, load: Arc::default(), warmth: 1.0 }
}

fn set(policy: Policy, weights: &[u16]) -> EndpointSet<Fake> {
    let fakes = weights.iter().enumerate().map(|(id, weight)| fake(id, *weight));
    EndpointSet::new(policy, fakes.collect(), 0)
}

/// Returns the shares of `rounds` picks, each of which ends before the next begins.
fn shares(set: &EndpointSet<Fake>, rounds: usize, latency: impl Fn(usize) -> Duration) -> Vec<f64> {
    let mut rng = StdRng::seed_from_u64(7);
    let mut counts = vec![0usize; set.members().len()];
    for round in 0..rounds {
        let now = Duration::from_millis(round as u64);
        let member = set.pick(now, None, &mut rng, |_| true).unwrap();
        counts[member.id] += 1;
        member.load.observe(now, latency(member.id));
    }
    counts.iter().map(|count| *count as f64 / rounds as f64).collect()
}

#[test]
fn the_faster_is_preferred_and_the_slower_still_tried() {
    let set = set(Policy::P2c, &[1, 1, 1]);
    let latency = |id| Duration::from_millis(if id == 2 { 50 } else { 5 });
    let got = shares(&set, 50_000, latency);
    assert!(got[2] < 0.03, "{got:?}");
    assert!(got[2] > 0.0, "{got:?}");
    assert!((got[0] - got[1]).abs() < 0.05, "{got:?}");
}

#[test]
fn a_failed_endpoint_is_avoided_until_its_penalty_decays() {
    let set = set(Policy::P2c, &[1, 1]);
    let mut rng = StdRng::seed_from_u64(1);
    let failed = &set.members()[0];
    failed.load.observe_failure(Duration::from_secs(1));
    let hits = |rng: &mut StdRng, at: Duration| {
        (0..1000).filter(|_| set.pick(at, None, rng, |_| true).unwrap().id == 0).count()
    };
    assert!(hits(&mut rng, Duration::from_secs(3)) < 5);
    assert!(hits(&mut rng, Duration::from_secs(15)) > 400);
}

#[test]
fn quick_errors_draw_no_traffic_and_rare_ones_cost_little() {
    let set = set(Policy::P2c, &[1, 1]);
    let mut rng = StdRng::seed_from_u64(5);
    let mut pick = |now| set.pick(now, None, &mut rng, |_| true).unwrap();
    let latency = Duration::from_millis(5);
    let begun = Duration::from_secs(9);
    for member in set.members() {
        member.load.observe(begun, latency);
    }
    let soon = begun + Duration::from_millis(1);
    set.members()[0].load.observe_error(soon, latency);
    let hits = (0..1000).filter(|_| pick(soon).id == 0).count();
    assert!((200..500).contains(&hits), "{hits} after one error");
    let mut failed = 0;
    for round in 0..10_000 {
        let now = soon + Duration::from_millis(round);
        let member = pick(now);
        if member.id == 0 {
            failed += 1;
            member.load.observe_error(now, Duration::from_micros(100));
        } else {
            member.load.observe(now, latency);
        }
    }
    assert!((1..200).contains(&failed), "{failed} of 10000 went to the failing endpoint");
}

#[test]
fn a_peak_counts_at_once_and_fades_slowly() {
    let load = PeakEwma::default();
    let second = Duration::from_secs(1);
    load.observe(second, Duration::from_millis(1));
    load.observe(second, Duration::from_millis(100));
    let peak = load.cost(second);
    assert!(peak > 100e6);
    let soon = second + second / 10;
    load.observe(soon, Duration::from_millis(1));
    let later = load.cost(soon);
    assert!(later < peak && later > peak * 0.8, "{peak} {later}");
}

#[test]
fn outstanding_counts_until_dropped() {
    let load = Arc::new(PeakEwma::default());
    let first = InFlight::new(load.clone());
    let second = InFlight::new(load.clone());
    assert_eq!(load.outstanding(), 2);
    drop((first, second));
    assert_eq!(load.outstanding(), 0);
}

#[test]
fn round_robin_over_equals_takes_turns() {
    let set = set(Policy::RoundRobin, &[1, 1, 1]);
    let mut rng = StdRng::seed_from_u64(1);
    let ids = (0..6).map(|_| set.pick(Duration::ZERO, None, &mut rng, |_| true).unwrap().id);
    assert_eq!(ids.collect::<Vec<_>>(), [0, 1, 2, 0, 1, 2]);
}

/// Returns where each of 10,000 keys goes.
fn places(set: &EndpointSet<Fake>) -> Vec<usize> {
    let mut rng = StdRng::seed_from_u64(1);
    let keys = (0..10_000).map(|nth| hash(format!("user-{nth}").as_bytes()));
    keys.map(|key| set.pick(Duration::ZERO, Some(key), &mut rng, |_| true).unwrap().id).collect()
}

#[test]
fn keys_spread_by_weight_and_few_move_when_an_endpoint_leaves() {
    let before = places(&set(Policy::RingHash, &[1, 1, 1, 1, 2]));
    for (id, share) in [(0, 1.0), (1, 1.0), (2, 1.0), (3, 1.0), (4, 2.0)] {
        let got = before.iter().filter(|place| **place == id).count() as f64 / 10_000.0;
        assert!((got - share / 6.0).abs() < 0.05, "{id}: {got}");
    }
    let left = [0, 1, 3, 4].map(|id| fake(id, if id == 4 { 2 } else { 1 }));
    let after = places(&EndpointSet::new(Policy::RingHash, left.into(), 0));
    let moved = before.iter().zip(&after).filter(|(before, after)| before != after);
    let (mut from_gone, mut from_others) = (0, 0);
    moved.for_each(|(before, _)| if *before == 2 { from_gone += 1 } else { from_others += 1 });
    assert!(from_gone > 1000 && from_others == 0, "{from_gone} {from_others}");
}

#[test]
fn a_key_with_an_unusable_endpoint_has_a_stable_fallback() {
    let set = set(Policy::RingHash, &[1, 1, 1]);
    let mut rng = StdRng::seed_from_u64(1);
    let mut pick = |without| {
        let usable = |member: &Fake| Some(member.id) != without;
        set.pick(Duration::ZERO, Some(hash(b"key")), &mut rng, usable).unwrap().id
    };
    let first = pick(None);
    let second = pick(Some(first));
    assert_ne!(first, second);
    assert!((0..50).all(|_| pick(None) == first && pick(Some(first)) == second));
}

/// Returns a set of equal weights whose members have these slow-start factors.
fn warming_set(policy: Policy, warmths: &[f64]) -> EndpointSet<Fake> {
    let fakes =
        warmths.iter().enumerate().map(|(id, warmth)| Fake { warmth: *warmth, ..fake(id, 1) });
    EndpointSet::new(policy, fakes.collect(), 0)
}

const PICKS: usize = 6000;

/// Returns how many of [`PICKS`] requests each member gets from that many concurrent clients.
fn count_picks(
    set: &EndpointSet<Fake>,
    clients: usize,
    usable: impl Fn(&Fake) -> bool,
) -> Vec<usize> {
    let mut rng = StdRng::seed_from_u64(3);
    let mut counts = vec![0; set.members().len()];
    let mut in_flight = VecDeque::new();
    for _ in 0..PICKS {
        if in_flight.len() == clients {
            in_flight.pop_front();
        }
        let member = set.pick(Duration::ZERO, None, &mut rng, &usable).unwrap();
        counts[member.id] += 1;
        in_flight.push_back(InFlight::new(member.load.clone()));
    }
    counts
}

#[test]
fn new_endpoints_get_their_part_of_a_share() {
    for (new, warm, warmth) in
        [(1, 1, 0.25), (1, 2, 0.1), (1, 2, 0.5), (1, 20, 0.25), (10, 1, 0.05), (10, 10, 0.1)]
    {
        let warmths = [vec![warmth; new], vec![1.0; warm]].concat();
        let expected = PICKS as f64 * warmth * new as f64 / warmths.iter().sum::<f64>();
        for policy in Policy::ALL {
            for clients in [1, 12, 100] {
                // The second time, one more warm member is ejected.
                for warmths in [warmths.clone(), [&warmths[..], &[1.0][..]].concat()] {
                    let set = warming_set(policy, &warmths);
                    let counts = count_picks(&set, clients, |member| member.id < new + warm);
                    let ratio = counts[..new].iter().sum::<usize>() as f64 / expected;
                    assert!(
                        (0.5..1.5).contains(&ratio),
                        "{policy:?}, {clients} clients, {warmths:?}: {counts:?}"
                    );
                }
            }
        }
    }
}

#[test]
fn endpoints_that_are_all_new_share_equally() {
    for policy in Policy::ALL {
        for warmths in [&[0.05, 0.05][..], &[0.05; 5], &[0.5, 0.499, 0.498]] {
            for clients in [1, 12] {
                let counts = count_picks(&warming_set(policy, warmths), clients, |_| true);
                let mean = PICKS / warmths.len();
                let is_even = counts.iter().all(|count| count.abs_diff(mean) < mean / 7);
                assert!(is_even, "{policy:?}, {clients} clients, {warmths:?}: {counts:?}");
            }
        }
    }
}

#[test]
fn slow_start_moves_no_key() {
    let warm = places(&set(Policy::RingHash, &[1, 1, 1]));
    assert_eq!(places(&warming_set(Policy::RingHash, &[1.0, 0.05, 0.5])), warm);
}

#[test]
fn the_share_of_unusable_endpoints_spreads_over_the_others() {
    // Weights, the unusable members, and the expected shares of all.
    for (weights, unusable, expected) in [
        (&[1, 1, 1][..], &[0][..], &[0.0, 0.5, 0.5][..]),
        (&[1, 1, 1, 1, 1, 1], &[1, 2], &[0.25, 0.0, 0.0, 0.25, 0.25, 0.25]),
        (&[1000, 1, 1], &[0], &[0.0, 0.5, 0.5]),
        (&[4, 1, 3], &[0], &[0.0, 0.25, 0.75]),
        (&[1, 0, 1], &[0], &[0.0, 0.0, 1.0]),
        (&[1, 0, 0], &[0], &[0.0, 0.5, 0.5]),
    ] {
        for policy in Policy::ALL {
            let counts =
                count_picks(&set(policy, weights), 1, |member| !unusable.contains(&member.id));
            for (count, share) in counts.iter().zip(expected) {
                let error = *count as f64 / PICKS as f64 - *share;
                assert!(error.abs() < 0.04, "{policy:?}, {weights:?}: {counts:?}");
            }
        }
    }
}

#[test]
fn a_retry_prefers_the_less_loaded_of_the_other_endpoints() {
    for policy in [Policy::P2c, Policy::LeastRequest] {
        let set = set(policy, &[1, 1, 1]);
        let _busy: Vec<_> = (0..9).map(|_| InFlight::new(set.members()[1].load.clone())).collect();
        let counts = count_picks(&set, 1, |member| member.id != 0);
        assert!(counts[2] > PICKS * 99 / 100, "{policy:?}: {counts:?}");
    }
}

#[test]
fn round_robin_stays_even_beside_unusable_and_new_endpoints() {
    // Slow-start factors, the unusable member, and the members that take strict turns.
    for (warmths, unusable, even) in [
        (&[1.0, 1.0, 1.0, 1.0][..], Some(0), &[1, 2, 3][..]),
        (&[1.0, 1.0, 1.0, 1.0], Some(2), &[0, 1, 3]),
        (&[1.0, 0.1, 1.0, 1.0], None, &[0, 2, 3]),
        (&[1.0, 0.1, 1.0, 1.0], Some(2), &[0, 3]),
        (&[0.05, 0.05, 0.05], None, &[0, 1, 2]),
        (&[1.0, 0.05, 0.05], Some(0), &[1, 2]),
    ] {
        let set = warming_set(Policy::RoundRobin, warmths);
        let counts = count_picks(&set, 1, |member| Some(member.id) != unusable);
        let is_even = even.iter().all(|id| counts[*id].abs_diff(counts[even[0]]) <= 1);
        assert!(is_even, "{warmths:?} without {unusable:?}: {counts:?}");
    }
}

#[test]
fn traffic_stays_in_the_zone_while_enough_of_it_is_healthy() {
    // Healthy endpoints here and in another zone, registered ones here, and the share that stays.
    for (here, there, registered, stays) in [
        (4, 4, 4, 1.0),
        (3, 4, 4, 1.0),
        (2, 4, 4, 0.7),
        (1, 4, 4, 0.35),
        (0, 4, 4, 0.0),
        (1, 0, 4, 1.0),
    ] {
        let near = (0..here).map(|id| (Tier::default(), fake(id, 1)));
        let other = (0..there)
            .map(|id| (Tier { distance: Distance::Region, ..Tier::default() }, fake(100 + id, 1)));
        let members = near.chain(other).collect();
        let set =
            PrioritySet::new(Policy::P2c, members, &[(Tier::default(), registered)].into(), 0);
        assert_eq!(set.len(), here + there);
        let set = set.levels().next().unwrap();
        let mut rng = StdRng::seed_from_u64(2);
        let mut pick = || set.pick(Duration::ZERO, None, &mut rng, |_| true).unwrap().id;
        let got = (0..10_000).filter(|_| pick() < 100).count() as f64 / 10_000.0;
        assert!((got - stays).abs() < 0.03, "{here} of {registered} here, {there} there: {got}");
        let elsewhere = set.pick(Duration::ZERO, None, &mut rng, |member| member.id >= 100);
        assert_eq!(elsewhere.is_some(), there > 0, "a zone without a usable endpoint is left");
    }
}

/// Returns a member whose last answer took `latency`, and that has got `calls` more at `sent`.
fn silent(id: usize, latency: Option<Duration>, calls: u32, sent: Duration) -> Fake {
    let member = fake(id, 1);
    let silence = &member.load.silence;
    if let Some(latency) = latency {
        silence.record_success(sent, latency);
    }
    for _ in 0..calls {
        silence.record_pick(sent);
        silence.record_call(sent);
    }
    member
}

#[test]
fn calls_leave_the_zone_of_a_stalled_endpoint() {
    let sent = Duration::from_secs(100);
    let (quick, slow) = (Some(Duration::from_millis(5)), Some(Duration::from_millis(1300)));
    let local = |latency, calls| (Tier::default(), silent(0, latency, calls, sent));
    let far = Tier { distance: Distance::Far, ..Tier::default() };
    let remote = |calls| (far, silent(1, quick, calls, sent));
    let unproven = |calls| (far, silent(1, None, calls, sent));
    let long = Some(Duration::from_secs(30));
    let neighbor = (Tier::default(), fake(2, 1));
    for (case, members, millis, key, expected) in [
        ("hung", vec![local(quick, 2), remote(0)], 20, None, 1),
        ("hung until the review", vec![local(quick, 3), remote(0)], 1700, None, 1),
        ("hung beside a neighbor", vec![local(quick, 3), neighbor, remote(0)], 20, None, 2),
        ("a burst", vec![local(quick, 8), remote(0)], 8, None, 0),
        ("slow", vec![local(slow, 8), remote(0)], 2000, None, 0),
        ("one long poll", vec![local(quick, 1), remote(0)], 1000, None, 0),
        ("two long polls", vec![local(quick, 2), remote(0)], 1000, None, 0),
        ("hung without a verdict", vec![local(quick, 3), remote(0)], 60_000, None, 1),
        ("hung after a long poll", vec![local(long, 3), remote(0)], 61_000, None, 1),
        ("hung from the start", vec![local(None, 3), unproven(0)], 1500, None, 1),
        ("only long polls", vec![local(long, 8), remote(0)], 30_000, None, 0),
        ("a burst at the start", vec![local(None, 8), unproven(0)], 1000, None, 0),
        ("a protocol without answers", vec![local(None, 8), unproven(1)], 60_000, None, 0),
        ("all are silent", vec![local(quick, 3), remote(3)], 1000, None, 0),
        ("a spare", vec![local(quick, 3), (far, fake(1, 0))], 1000, None, 0),
        ("a session", vec![local(quick, 3), remote(0)], 1000, Some(7), 0),
        ("alone", vec![local(quick, 3)], 1000, None, 0),
    ] {
        let set = PrioritySet::new(Policy::RingHash, members, &Default::default(), 0);
        let (level, now) = (set.levels().next().unwrap(), sent + Duration::from_millis(millis));
        let mut rng = StdRng::seed_from_u64(2);
        for _ in 0..20 {
            assert_eq!(level.pick(now, key, &mut rng, |_| true).unwrap().id, expected, "{case}");
        }
    }
}

proptest! {
    /// A member of weight 0 is never picked unless all have it, whatever the loads.
    #[test]
    fn picks_only_members_with_weight(
        weights in prop::collection::vec(0u16..5, 0..8),
        loads in prop::collection::vec((0u64..2000, 0u8..4), 8),
        seed: u64,
    ) {
        for policy in Policy::ALL {
            let set = set(policy, &weights);
            let mut rng = StdRng::seed_from_u64(seed);
            let mut held = Vec::new();
            for (member, (millis, outstanding)) in set.members().iter().zip(&loads) {
                member.load.observe(Duration::from_secs(1), Duration::from_millis(*millis));
                held.extend((0..*outstanding).map(|_| InFlight::new(member.load.clone())));
            }
            for _ in 0..50 {
                let picked = set.pick(Duration::from_secs(2), None, &mut rng, |_| true);
                prop_assert_eq!(picked.is_some(), !weights.is_empty());
                let Some(picked) = picked else { continue };
                let all_zero = weights.iter().all(|weight| *weight == 0);
                prop_assert!(all_zero || weights[picked.id] > 0);
            }
        }
    }

    /// A member that isn't usable is never picked.
    #[test]
    fn picks_only_usable_members(
        weights in prop::collection::vec(0u16..5, 1..8),
        usable in prop::collection::vec(any::<bool>(), 8),
        seed: u64,
    ) {
        for policy in Policy::ALL {
            let set = set(policy, &weights);
            let mut rng = StdRng::seed_from_u64(seed);
            let left = set.members().iter().any(|member| usable[member.id]);
            for _ in 0..20 {
                let picked = set.pick(Duration::ZERO, None, &mut rng, |member| usable[member.id]);
                prop_assert_eq!(picked.is_some(), left);
                prop_assert!(picked.is_none_or(|member| usable[member.id]));
            }
        }
    }
}
