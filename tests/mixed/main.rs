//! Consul's and etcd's APIs on the same keys. Random scripts use `/v1/kv`, `/v1/txn`, sessions and
//! etcd's JSON gateway. After every step, both APIs' views must equal a small model.
//!
//! The clients ask a server and an edge with policies in turns. Both are the real agents without
//! listeners. They run in one thread with tokio's paused clock, so that leases and sessions expire
//! when the script says. `MIXED_SEED=n` plays one script alone, `MIXED_SCRIPTS=n` plays n scripts.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may fail")]

mod harness;
mod late_release;
mod model;
mod network;
mod play;
mod script;
mod unsynced;
mod views;

use std::thread::JoinHandle;

use tokio::runtime::Builder;

use remora_lifecycle::rng;

use harness::Harness;

/// The default number of scripts in a test run.
const SCRIPTS: u64 = 16;
/// Scripts that are played side by side.
const AT_ONCE: usize = 2;

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

/// Plays one script in a new thread, whose random numbers are derived from the seed.
fn start(seed: u64) -> JoinHandle<Result<(), String>> {
    std::thread::spawn(move || {
        rng::seed(seed);
        let mut builder = Builder::new_current_thread();
        let runtime = builder.enable_all().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let mut harness = Harness::start().await;
            play::play(&harness, seed).await?;
            harness.expect_held_keys().await
        })
    })
}

#[test]
#[ignore = "computes for a minute"]
fn both_apis_match_the_model_after_every_step() {
    let seeds: Vec<u64> = match setting("MIXED_SEED") {
        Some(seed) => vec![seed],
        None => (1..=setting("MIXED_SCRIPTS").unwrap_or(SCRIPTS)).collect(),
    };
    for seeds in seeds.chunks(AT_ONCE) {
        let playing: Vec<_> = seeds.iter().map(|seed| (*seed, start(*seed))).collect();
        for (seed, played) in playing {
            let played = played.join().unwrap_or_else(|_| Err("it panicked".to_owned()));
            played.unwrap_or_else(|why| panic!("MIXED_SEED={seed}: {why}"));
        }
    }
}
