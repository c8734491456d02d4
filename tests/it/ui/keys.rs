//! The web UI's pages of keys and locks.

use remora_testkit::{Agent, AgentSpec, sandbox};

fn play(test: &str) {
    if sandbox::enter() {
        super::play("keys", test, &[&Agent::start(AgentSpec::server("keys"))]);
    }
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn folders_are_searched_paged_watched_and_deleted_exactly() {
    play("folders");
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn a_key_of_any_name_is_opened_edited_and_deleted() {
    play("names");
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn an_edit_changes_only_what_the_user_changed() {
    play("values");
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn breaking_json_or_yaml_warns_but_never_prevents_saving() {
    play("syntax");
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn export_and_import_keep_every_byte() {
    play("transfer");
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn releasing_a_lock_does_what_the_dialog_says() {
    play("locks");
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn hidden_keys_and_denied_actions_state_the_reason() {
    play("permissions");
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn an_etcd_user_sees_the_keys_of_its_roles() {
    play("etcd_users");
}
