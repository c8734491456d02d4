//! A sample of each matrix in `tests/endurance/`. `tests/endurance/run` runs all cells.

use std::process::Command;

use remora_testkit::{kill_at_exit, paths};

fn run_sample(matrix: &str) {
    let output = kill_at_exit(&mut Command::new(paths::workspace().join("tests/endurance/run")))
        .args(["--sample", "1", matrix])
        .env("REMORA", paths::program())
        .env("PATH", paths::search_path())
        // Files on a tmpfs would count against an agent's memory limit.
        .env("TMPDIR", paths::tmp_dir())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    assert!(text.contains(" passed, 0 failed"), "{text}");
}

#[test]
#[ignore = "needs root"]
fn damaged_files_lose_no_data() {
    run_sample("files");
}

/// Needs a dynamically linked program, so `scripts/release` selects this test by name.
#[test]
#[ignore = "needs root and libfaketime"]
fn wrong_clocks_are_reported_and_survived() {
    run_sample("clocks");
}

#[test]
#[ignore = "needs root"]
fn legal_requests_do_not_exhaust_memory() {
    run_sample("memory");
}

#[test]
#[ignore = "needs root"]
fn freed_memory_does_not_count_against_a_data_limit() {
    run_sample("memory/data-limit/restores/cores-16");
}

#[test]
#[ignore = "needs root"]
fn rows_are_filtered_by_their_caller() {
    run_sample("rights/rows");
}

/// The cells `expired` wait a minute for the shortest TTL, and are left to `tests/endurance/run`.
#[test]
#[ignore = "needs root"]
fn streams_end_with_their_token_or_permission() {
    run_sample("rights/streams/*/deleted");
    run_sample("rights/streams/*/policy-narrowed");
}

#[test]
#[ignore = "needs root and nft"]
fn no_field_of_a_registration_gets_the_agents_rights() {
    run_sample("rights/fields");
}

#[test]
#[ignore = "needs root"]
fn callers_without_rights_use_up_nothing() {
    run_sample("rights/bounds");
}

#[test]
#[ignore = "needs root"]
fn values_and_credentials_stay_secret() {
    run_sample("rights/values");
}

#[test]
#[ignore = "needs root and nft"]
fn apps_keep_working_whatever_happens_to_the_cluster() {
    run_sample("apps");
}

#[test]
#[ignore = "needs root and nft"]
fn only_an_instance_that_is_silent_alone_loses_its_traffic() {
    run_sample("apps/health/deadlocked");
    run_sample("apps/health/all-slow/http");
    run_sample("apps/health/alone-in-zone");
}

#[test]
#[ignore = "needs root and nft"]
fn an_edge_publishes_the_address_of_a_route_that_comes_late() {
    run_sample("apps/start/late-vpn");
}

#[test]
#[ignore = "needs root and tc"]
fn an_edge_on_a_slow_link_holds_up_nobody() {
    run_sample("apps/start/slow-link/renewal");
    run_sample("apps/start/slow-link/slot");
}

#[test]
fn every_command_is_classified() {
    run_sample("defaults/commands/classified");
}

#[test]
#[ignore = "needs root"]
fn commands_without_options_grant_nothing() {
    run_sample("defaults/commands/join-token");
    run_sample("defaults/commands/*/template");
}

#[test]
#[ignore = "needs root and nft"]
fn revocations_last() {
    run_sample("defaults/revoked");
}
