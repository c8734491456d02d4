//! Exercises the API of python-consul, unmodified from PyPI.

use std::path::PathBuf;
use std::process::Command;

use remora_testkit::{Agent, AgentSpec, paths};

/// Returns the directory to which `scripts/test-system` installs python-consul.
fn packages() -> PathBuf {
    paths::workspace().join("target/python")
}

#[test]
#[ignore = "needs python-consul"]
fn python_consul_works_as_with_consul() {
    let packages = packages();
    assert!(
        packages.join("consul").is_dir(),
        "{}: scripts/test-system installs it",
        packages.display()
    );
    let agent = Agent::start(AgentSpec::server("n1"));
    let script = paths::workspace().join("tests/it/clients/python_consul.py");
    let output = Command::new("python3")
        .arg(script)
        .arg(agent.spec.loopback.0.to_string())
        .env("PYTHONPATH", packages)
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    assert!(text.trim_end().ends_with("all of it"), "{text}");
}
