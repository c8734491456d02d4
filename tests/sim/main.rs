//! Simulation: a whole cluster in one thread under seeded faults, the shipped code on a simulated
//! network, disk and clock. `tests/sim/run` runs many seeds.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may fail")]

mod agent;
mod api;
mod clients;
mod clock;
mod delays;
mod drills;
mod elections;
mod failover;
mod faults;
mod forwarded_reads;
mod full_disks;
mod host;
mod lagging_server;
mod leases;
mod links;
mod liveness;
mod lockers;
mod net;
mod network_matrix;
mod openings;
mod pipe;
mod quorum_loss;
mod restores;
mod rolling_update;
mod rotation;
mod run;
mod slow;
mod tasks;
mod trace;
mod transfers;
mod ttl_object;
mod voter_change;
mod watchdog;
mod watchers;

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use run::{Report, run};

/// Number of seeds in every test run.
const SEEDS: u64 = 6;

fn setting(name: &str, or: u64) -> u64 {
    std::env::var(name).ok().map_or(or, |text| text.parse().unwrap())
}

/// Runs a seed on a new thread, because the seeded random generator belongs to its thread.
fn on_new_thread(seed: u64) -> Report {
    std::thread::spawn(move || run(seed)).join().unwrap()
}

fn print_failure(report: &Report) {
    let Report { seed, violations, trace, .. } = report;
    let tail = trace.len().saturating_sub(30);
    println!("--- seed {seed}, the end of its trace:");
    trace[tail..].iter().for_each(|line| println!("{line}"));
    println!("--- seed {seed} is wrong:");
    violations.iter().take(12).for_each(|why| println!("  {why}"));
    println!("--- again, with all of its trace: REMORA_SIM_TRACE=1 tests/sim/run 1 {seed}");
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let (one, other) = (on_new_thread(1), on_new_thread(1));
    let pairs = one.trace.iter().zip(&other.trace);
    for (number, (a, b)) in pairs.enumerate() {
        assert_eq!(a, b, "line {number} of two runs of one seed");
    }
    assert_eq!(one.trace.len(), other.trace.len());
    assert!(one.trace.len() > 200, "a trace of {} lines shows nothing", one.trace.len());
}

#[test]
fn nothing_is_lost_whatever_happens() {
    let (first, count) = (setting("REMORA_SIM_FIRST", 1), setting("REMORA_SIM_SEEDS", SEEDS));
    let (next, reports) = (AtomicU64::new(first), Mutex::new(Vec::new()));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = setting("REMORA_SIM_THREADS", cores as u64);
    let began = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + count {
                        return;
                    }
                    let report = on_new_thread(seed);
                    if !report.violations.is_empty() {
                        // No further seeds are started after the first failure.
                        next.store(u64::MAX / 2, Ordering::Relaxed);
                    }
                    reports.lock().unwrap().push(report);
                }
            });
        }
    });
    let mut reports = reports.into_inner().unwrap();
    reports.sort_by_key(|report| report.seed);
    let failed: Vec<u64> =
        reports.iter().filter(|report| !report.violations.is_empty()).map(|r| r.seed).collect();
    reports.iter().filter(|report| !report.violations.is_empty()).for_each(print_failure);
    print_summary(&reports, began.elapsed());
    assert_eq!(failed, Vec::<u64>::new(), "seeds that went wrong");
    assert!(
        reports.windows(2).all(|pair| pair[0].trace != pair[1].trace),
        "the seed has no effect"
    );
}

fn print_summary(reports: &[Report], took: Duration) {
    let sum = |of: fn(&Report) -> u64| reports.iter().map(of).sum::<u64>();
    let time: Duration = reports.iter().map(|report| report.virtual_time).sum();
    let slow_runs = reports.iter().filter(|report| report.has_slow_delays);
    let slow_time: Duration = slow_runs.map(|report| report.virtual_time).sum();
    println!(
        "{} seeds: {:.3} simulated hours, {:.3} of them far apart or on slow disks, {} faults, {} operations, {} writes acknowledged, {} \
         keep-alives, {} locks held, {} terms with a leader, {} snapshots installed; {:.2} s a seed",
        reports.len(),
        time.as_secs_f64() / 3600.0,
        slow_time.as_secs_f64() / 3600.0,
        sum(|report| report.faults),
        sum(|report| report.operations as u64),
        sum(|report| report.acknowledged as u64),
        sum(|report| report.renewals),
        sum(|report| report.holds as u64),
        sum(|report| report.elections),
        sum(|report| report.installed),
        took.as_secs_f64() / reports.len().max(1) as f64,
    );
}
