//! The web UI's login, and its forms for policies, roles and tokens.

use remora_testkit::{Agent, AgentSpec, sandbox};

fn play(test: &str) {
    if sandbox::enter() {
        super::play("access", test, &[&Agent::start(AgentSpec::server("access"))]);
    }
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn every_page_shows_a_login_without_a_valid_token() {
    play("login");
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn a_policy_shows_errors_at_their_line_and_reports_a_concurrent_change() {
    play("policies");
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn edits_of_roles_and_tokens_keep_hidden_fields_and_need_acl_write() {
    play("roles_and_tokens");
}
