//! Compares Remora with etcd 3.5.30. The tests send 837 recorded requests to Remora. They compare
//! each answer with the one that etcd gave.
//!
//! Each file of `tests/fixtures/etcd` is replayed against its own agents. `setup.rs` holds what the
//! recorder did besides the recorded requests. `mask.rs` masks what varies between runs.
//! `rules.txt` lists the intended differences, from which `differences.md` is generated.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may fail")]

mod abridge;
mod body;
mod mask;
mod player;
mod rules;
mod setup;
mod transcript;

use std::fs;
use std::path::PathBuf;

use remora_testkit::{paths, record};

use player::Player;
use transcript::Block;

fn fixtures() -> PathBuf {
    paths::workspace().join("tests/fixtures/etcd")
}

fn fixture(topic: &str) -> String {
    fs::read_to_string(fixtures().join(format!("{topic}.txt"))).unwrap()
}

/// Replays a file. Fails if any answer differs from the expected one, or a rule doesn't apply as
/// often as it says.
fn replay(topic: &str) {
    let blocks = transcript::parse(&fixture(topic));
    let mut rules = rules::load();
    let mut player = Player::start(topic, &blocks);
    let mut complaints = Vec::new();
    for recorded in &blocks {
        let expected = rules::apply(&mut rules, recorded);
        let answered = player.play(&expected.block);
        let answered = expected.accept_unchecked(answered);
        if let Some(difference) = difference(&expected.block, &answered, &mut player) {
            complaints.push(difference);
        }
    }
    let unequal = complaints.len();
    complaints.extend(rules.miscounted(topic));
    let sum = format!("{topic}: {unequal} of {} blocks differ", blocks.len());
    assert!(complaints.is_empty(), "\n{}\n{sum}", complaints.join("\n"));
}

/// Returns the lines that only one of the two masked answers has.
fn difference(expected: &Block, answered: &Block, player: &mut Player) -> Option<String> {
    let left = player.recorded.lines(expected);
    let right = player.answered.lines(answered);
    record::difference(&format!("{} {}", expected.id, expected.note), &left, &right)
}

macro_rules! topics {
    ($($test:ident $topic:literal,)*) => {
        const TOPICS: &[&str] = &[$($topic),*];
        $(
            #[test]
            fn $test() {
                replay($topic);
            }
        )*
    };
}

topics! {
    keys_as_recorded "kv",
    ranges_as_recorded "range",
    transactions_as_recorded "txn",
    compactions_as_recorded "compact",
    watches_as_recorded "watch",
    leases_as_recorded "lease",
    locks_as_recorded "lock",
    elections_as_recorded "election",
    limits_as_recorded "limits",
    authentication_as_recorded "auth",
    maintenance_as_recorded "maintenance",
    members_as_recorded "cluster",
    three_servers_as_recorded "cluster3",
    errors_as_recorded "errors",
    http_as_recorded "http",
}

#[test]
fn every_fixture_has_a_test() {
    let blocks = TOPICS.iter().map(|topic| transcript::parse(&fixture(topic)).len());
    assert_eq!(blocks.sum::<usize>(), 837);
    let files = fs::read_dir(fixtures()).unwrap().count();
    assert_eq!(files, TOPICS.len(), "files of tests/fixtures/etcd, and tests that play them");
}

#[test]
fn the_document_lists_the_rules() {
    rules::DOCUMENT.is_up_to_date(&rules::load());
}
