//! Rounds of faults: a short one with every test run, long ones by `tests/chaos/run`.
//!
//! A round consists of histories. Each begins with a backup, has every kind of fault at least once,
//! is checked, and ends with the restore of its backup.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use remora_testkit::eventually;

use super::cluster::Cluster;
use super::fault::{ALL, Fault, FaultSchedule};
use super::inject::inject;
use super::load::{Load, Shared};
use super::restore::{Backup, Target};
use super::sandbox;
use super::verify::verify;
use super::workload::Workload;

/// Number of writes that have to be acknowledged before each fault. With less load, a fault would
/// prove nothing.
const LOAD: u64 = 50;
const LOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// A long run has one history for each this many minutes.
const HISTORY_MINUTES: u64 = 4;
/// Duration of a long run in minutes. If it is 0 or not set, the short round runs.
const MINUTES: &str = "REMORA_CHAOS_MINUTES";
const SEED: &str = "REMORA_CHAOS_SEED";
/// Names of faults, separated by commas. If it is not set, the round's own faults are injected.
const FAULTS: &str = "REMORA_CHAOS_FAULTS";

fn setting(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

fn number(name: &str) -> Option<u64> {
    let text = setting(name)?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

fn faults(workload: Workload, long: bool) -> Vec<Fault> {
    let Some(names) = setting(FAULTS) else { return workload.faults(long).to_vec() };
    let find = |name: &str| {
        let found = ALL.into_iter().find(|fault| format!("{fault:?}") == name.trim());
        found.unwrap_or_else(|| panic!("{FAULTS}: {name} is none of {ALL:?}"))
    };
    names.split(',').map(find).collect()
}

#[test]
#[ignore = "needs namespaces, nft and strace"]
fn faults_lose_no_acknowledged_write() {
    run(Workload::Unary);
}

#[test]
#[ignore = "needs namespaces, nft and strace"]
fn watches_leases_and_locks_keep_their_guarantees_under_faults() {
    run(Workload::Streams);
}

fn run(workload: Workload) {
    let Some(dir) = sandbox::enter() else { return };
    let seed = number(SEED).unwrap_or(1);
    let minutes = number(MINUTES).unwrap_or(0);
    let faults = faults(workload, minutes > 0);
    // Two histories are needed for both targets of a restore, and for faults after one.
    let histories = if minutes > 0 { minutes.div_ceil(HISTORY_MINUTES).max(2) } else { 1 };
    let min_duration = Duration::from_secs(60 * minutes / histories);
    println!("chaos: {workload:?}, seed {seed}, {} kinds of faults", faults.len());
    let mut schedule = FaultSchedule::new(&faults, seed);
    let begun = Instant::now();
    let (mut cluster, mut load) = Cluster::start(&dir);
    let (mut count, mut writes) = (0, 0);
    let done = catch_unwind(AssertUnwindSafe(|| {
        for history in 0..histories {
            let backup = Backup::save(&cluster, &load, &dir);
            workload.start(&mut load);
            let (min_count, end) = (count + faults.len(), Instant::now() + min_duration);
            while count < min_count || Instant::now() < end {
                inject_under_load(schedule.next(), &mut cluster, &load, &mut schedule);
                count += 1;
            }
            finish(workload, &cluster, &mut load);
            writes += load.shared.acknowledged();
            let target = if history.is_multiple_of(2) { Target::Running } else { Target::New };
            let revision = backup.restore(target, &mut cluster, &load);
            println!("  restore into {target:?} cluster: now at revision {revision}");
            load = Load::new(cluster.addresses.clone(), revision);
        }
    }));
    if let Err(panic) = done {
        println!("chaos: failed with seed {seed}, after {count} faults\n{}", cluster.logs());
        resume_unwind(panic);
    }
    println!("chaos: {count} faults, {writes} writes acknowledged, in {:.0?}", begun.elapsed());
}

/// Injects one fault under load, and waits until the cluster is healthy again.
fn inject_under_load(
    fault: Fault,
    cluster: &mut Cluster,
    load: &Load,
    schedule: &mut FaultSchedule,
) {
    let from = load.shared.acknowledged();
    eventually("load before the fault", LOAD_TIMEOUT, || enough(&load.shared, from));
    let healthy_since = cluster.healthy_since(load);
    load.shared.longest_gap();
    let begun = Instant::now();
    inject(fault, cluster, load, schedule);
    let lasted = begun.elapsed();
    cluster.settle(load);
    let (gap, whole) = (load.shared.longest_gap(), begun.elapsed());
    println!("  {fault:?}: {lasted:.1?}, healthy after {whole:.1?}, no write for {gap:.2?}");
    if fault.spares_edges() {
        let now = cluster.healthy_since(load);
        assert_eq!(now, healthy_since, "{fault:?} failed the node of an edge that kept running");
    }
}

fn enough(shared: &Shared, from: u64) -> Result<(), String> {
    match shared.acknowledged() - from {
        LOAD.. => Ok(()),
        few => Err(format!("{few} writes acknowledged")),
    }
}

fn finish(workload: Workload, cluster: &Cluster, load: &mut Load) {
    workload.stop(load);
    cluster.settle(load);
    let agents: Vec<String> = (0..cluster.nodes.len()).map(|i| load.shared.authority(i)).collect();
    verify(workload, load, &agents);
}
