//! The web UI in a headless Chromium: its contents, its actions, and axe's accessibility rules.

mod access;
mod catalog;
mod cluster_view;
mod keys;
mod traffic;

use std::process::Command;

use remora_testkit::{Agent, AgentSpec, eventually, kill_at_exit, paths, sandbox};

/// Runs a test of `ui/SCRIPT.py` with the addresses of agents.
fn play(script: &str, test: &str, agents: &[&Agent]) {
    // Chromium aborts its requests whenever a network interface changes, as at a container's start.
    assert!(sandbox::is_inside(), "a browser needs its own network namespace");
    let axe = paths::workspace().join("target/python/axe_playwright_python/axe.min.js");
    assert!(axe.is_file(), "{}: scripts/test-system installs it", axe.display());
    let output = kill_at_exit(&mut Command::new("python3"))
        .arg(paths::workspace().join(format!("tests/it/ui/{script}.py")))
        .arg(test)
        .args(agents.iter().map(|agent| agent.spec.loopback.http()))
        .env("AXE", axe)
        .env("PYTHONPATH", paths::workspace().join("tests"))
        .env("AGENT_CONFIG", agents[0].path("remora.yaml"))
        .env("REMORA", paths::program())
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    assert!(text.trim_end().ends_with("done"), "{text}");
}

/// Starts a server with sample data for every tab.
fn server_with_sample_data(name: &str) -> Agent {
    let spec = AgentSpec::server(name);
    let ip = spec.loopback.0;
    let file = format!("{}/{name}-db.conf", env!("CARGO_TARGET_TMPDIR"));
    let _ = std::fs::remove_file(&file);
    let agent = Agent::launch(spec.with(&format!(
        "services:\n\
         - {{ name: web, port: 8080, tags: [blue], checks: [{{ tcp: \"{ip}:8500\", interval: 1s }}] }}\n\
         - {{ name: billing, port: 1, checks: [{{ tcp: \"{ip}:1\", interval: 1s }}] }}\n\
         - {{ name: pair, id: pair-1, port: 8501 }}\n\
         - {{ name: pair, id: pair-2, port: 8502 }}\n\
         upstreams:\n\
         - {{ service: pair, listen: \"{ip}:9000\" }}\n\
         - {{ service: web, listen: \"{ip}:9001\" }}\n\
         templates: [{{ contents: \"{{{{ key('db/password') }}}}\", destination: {file} }}]"
    )));
    eventually("the agent has a state", std::time::Duration::from_secs(60), || {
        let written = agent.client().put("/v1/kv/config/color", "blue")?;
        if written.status == 200 { Ok(()) } else { Err(written.text()) }
    });
    agent
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn every_page_is_accessible_in_both_themes_and_on_a_phone() {
    if !sandbox::enter() {
        return;
    }
    play("frame", "accessible", &[&server_with_sample_data("axe")]);
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn the_overview_shows_the_age_of_the_last_backup() {
    if !sandbox::enter() {
        return;
    }
    play("frame", "backup_age", &[&Agent::start(AgentSpec::server("backups"))]);
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn files_and_log_show_this_agent_and_control_it() {
    if !sandbox::enter() {
        return;
    }
    play("frame", "files_and_log", &[&server_with_sample_data("files")]);
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn tables_keep_their_state_in_the_url_and_commands_are_quoted() {
    if !sandbox::enter() {
        return;
    }
    play("frame", "tables_and_commands", &[&Agent::start(AgentSpec::server("tables"))]);
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn not_permitted_never_looks_empty_and_tokens_are_managed() {
    if !sandbox::enter() {
        return;
    }
    play("frame", "access", &[&server_with_sample_data("access")]);
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn a_sidecar_without_its_cluster_says_how_old_its_view_is() {
    if !sandbox::enter() {
        return;
    }
    let server = server_with_sample_data("lost");
    let edge = Agent::start(AgentSpec::edge("sidecar", vec![server.spec.loopback.peer()]));
    server.pause();
    play("frame", "cut_off", &[&edge]);
    server.resume();
}

#[test]
#[ignore = "needs namespaces and Chromium"]
fn the_page_has_a_strict_policy_and_can_be_switched_off() {
    let mut spec = AgentSpec::server("off");
    let open = Agent::start(AgentSpec::server("on"));
    let page = open.client().get("/ui/").unwrap();
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.starts_with("default-src 'none'; script-src 'self'"), "{policy}");
    assert!(!page.text().contains("://"), "{}", page.text());
    spec.http = format!("listen: [\"{}:8500\"], ui: false", spec.loopback.0);
    let closed = Agent::start(spec);
    for path in ["/ui/", "/ui", "/ui/app.js"] {
        assert_eq!(
            open.client().get(path).unwrap().status / 100,
            if path == "/ui" { 3 } else { 2 }
        );
        assert_eq!(closed.client().get(path).unwrap().status, 404, "{path}");
    }
}
