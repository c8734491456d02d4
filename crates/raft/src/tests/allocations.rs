//! Counts the allocations and copies of three servers together: replication, log and state.

use std::time::Duration;

use allocation_counter::AllocationInfo;
use futures::future::try_join_all;
use tokio::runtime::Builder;
use tokio::time::sleep;

use remora_lifecycle::rng;

use super::world::{dir, put, start_here};
use crate::RaftHandle;

const ROUNDS: u64 = 16;
const SMALL: usize = 256;
const LARGE: usize = 40_000;

/// Returns what `ROUNDS` calls allocate, after as many to warm up.
fn measure(call: impl AsyncFn(&RaftHandle)) -> AllocationInfo {
    // With a seed, the logs are written on this thread, where allocations are counted.
    rng::seed(1);
    let dirs = [dir(), dir(), dir()];
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let leader = runtime.block_on(start_here(&dirs));
    let run = || {
        runtime.block_on(async {
            for _ in 0..ROUNDS {
                call(&leader).await;
            }
            // Lets the followers apply the last entry.
            sleep(Duration::from_millis(5)).await;
        });
    };
    run();
    allocation_counter::measure(run)
}

fn measure_puts(concurrent: u64, value_len: usize) -> AllocationInfo {
    let puts: Vec<_> =
        (0..concurrent).map(|key| put(&format!("keys/{key}"), vec![7; value_len])).collect();
    measure(async |leader| {
        try_join_all(puts.iter().map(|command| leader.propose(command))).await.unwrap();
    })
}

#[test]
fn a_put_has_bounded_allocations_and_copies() {
    let small = measure_puts(1, SMALL);
    let alone = small.count_total / ROUNDS;
    let batched = measure_puts(64, SMALL).count_total / ROUNDS / 64;
    let value_bytes = (measure_puts(1, LARGE).bytes_total - small.bytes_total) / ROUNDS;
    let copies = value_bytes as f64 / (LARGE - SMALL) as f64;
    let cost = format!("{alone} allocations alone, {batched} in a batch, {copies:.2} copies");
    println!("{cost}");
    // The proposal, a request and an entry for each follower, a frame and a row on each server.
    // The counts have a margin of a fifth, for small changes and for updates of libraries.
    assert!(alone <= 220 && batched <= 57 && copies <= 11.5, "{cost}");
}

#[test]
fn a_read_index_has_bounded_allocations() {
    let reads = measure(async |leader| {
        leader.read_index().await.unwrap();
    });
    let count = reads.count_total / ROUNDS;
    println!("{count} allocations");
    assert!(count <= 48, "{count} allocations");
}
