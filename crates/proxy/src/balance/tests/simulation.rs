//! The shares that a closed loop of clients gives to endpoints, in simulated time.

use std::collections::BTreeMap;

use rand::RngExt;

use super::*;

/// Returns the first endpoint's requests in proportion to its share by weight. It refuses the
/// fraction `refusals` at once, and takes `slowdown` times as long for the rest.
fn simulate(set: &EndpointSet<Fake>, clients: usize, refusals: f64, slowdown: f64) -> f64 {
    const EXPECTED: usize = 400;
    let total: usize = set.members().iter().map(|member| usize::from(member.weight)).sum();
    let weight = usize::from(set.members()[0].weight);
    let requests = (EXPECTED * total / weight).max(5000);
    let mut rng = StdRng::seed_from_u64(11);
    let (mut now, mut hits, mut open) = (Duration::ZERO, 0, BTreeMap::new());
    for nth in 0..requests {
        let key = rng.random();
        let member = set.pick(now, Some(key), &mut rng, |_| true).unwrap();
        hits += usize::from(member.id == 0);
        let is_served = member.id != 0 || !rng.random_bool(refusals);
        let mean = if member.id == 0 { 0.05 * slowdown } else { 0.05 };
        let seconds = if is_served { -mean * rng.random::<f64>().ln() } else { 0.0001 };
        let latency = Duration::from_secs_f64(seconds);
        let in_flight = InFlight::new(member.load.clone());
        open.insert((now + latency, nth), (member, latency, is_served, in_flight));
        if open.len() == clients {
            let ((end, _), (member, latency, is_served, _)) = open.pop_first().unwrap();
            now = end;
            let observe = if is_served { PeakEwma::observe } else { PeakEwma::observe_at_least };
            observe(&member.load, now, latency);
            member.load.observe_result(is_served);
        }
    }
    (hits * total) as f64 / (requests * weight) as f64
}

#[test]
fn equally_healthy_endpoints_get_their_weights_share_at_any_concurrency() {
    for policy in Policy::ALL {
        for weights in [&[1, 1][..], &[1, 3], &[1, 5, 4], &[1, 1, 9, 9], &[1, 99]] {
            for clients in [1, 4, 40, 200] {
                let share = simulate(&set(policy, weights), clients, 0.0, 1.0);
                assert!((0.8..1.2).contains(&share), "{policy:?} {weights:?} {clients}: {share}");
            }
        }
    }
}

#[test]
fn an_endpoint_that_refuses_quickly_gets_no_more_than_its_share() {
    for policy in [Policy::P2c, Policy::LeastRequest, Policy::RoundRobin] {
        for weights in [&[1, 1][..], &[1, 1, 1, 1], &[1, 4], &[2, 1]] {
            for clients in [1, 4, 64] {
                for refusals in [0.2, 0.5, 0.9, 1.0] {
                    let share = simulate(&set(policy, weights), clients, refusals, 1.0);
                    // The margin is three standard deviations of the draw.
                    assert!(share < 1.09, "{policy:?} {weights:?} {clients} {refusals}: {share}");
                }
            }
        }
    }
}

#[test]
fn a_slow_endpoint_loses_traffic_to_those_of_other_weights() {
    let share = simulate(&set(Policy::P2c, &[101, 100]), 1, 0.0, 100.0);
    assert!(share < 0.25, "one client: {share}");
    for policy in [Policy::P2c, Policy::LeastRequest] {
        for weights in [[1, 2], [2, 1]] {
            let share = simulate(&set(policy, &weights), 32, 0.0, 50.0);
            assert!(share < 0.25, "{policy:?} {weights:?}: {share}");
        }
    }
}
