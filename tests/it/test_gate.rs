//! The test gate itself: a failed test, check or lint fails the run.

use std::fs;
use std::sync::LazyLock;

use regex::Regex;
use toml::{Table, Value};

use remora_testkit::paths::workspace;
use remora_testkit::run;

use crate::checkout::Checkout;

/// Records its call, and fails if the call contains `$FAILING`.
const RECORDER: &str = r#"
echo "$0 $*" >>calls
case "$0 $*" in *"$FAILING"*) exit 1 ;; esac
"#;

/// The programs that `.ci/run` calls, through its two scripts.
const STEPS: [&str; 14] = [
    "bin/cargo",
    "scripts/cargo",
    "scripts/lib/install-system-tools",
    "scripts/lib/peers",
    "scripts/lib/test-python",
    "scripts/lint",
    "target/peers/actionlint",
    "tests/chart/run",
    "tests/containers/run",
    "tests/docs/run",
    "tests/hosts/run",
    "tests/k8s/run",
    "tests/release/run",
    "tests/sim/planted-bugs",
];

const UNQUOTED_SHELL: &str = "#!/bin/sh\necho $1\n";
const UNTYPED_PYTHON: &str = "def double(n):\n    return 2 * n\n";

fn nextest_profiles() -> Table {
    let text = fs::read_to_string(workspace().join(".config/nextest.toml")).unwrap();
    let config: Table = toml::from_str(&text).unwrap();
    config["profile"].as_table().unwrap().clone()
}

fn overrides(profile: &Value) -> impl Iterator<Item = &Value> {
    profile.get("overrides").and_then(Value::as_array).into_iter().flatten()
}

/// Returns a checkout with the real `.ci/run` and its two scripts, in which every step is a stub.
fn gate() -> Checkout {
    let checkout = Checkout::new(&[
        ".ci/run",
        "scripts/lib/filtersets",
        "scripts/lib/need",
        "scripts/lib/phases",
        "scripts/test",
        "scripts/test-system",
    ]);
    checkout.stub("bin/git", "echo some-commit");
    for step in STEPS {
        checkout.stub(step, RECORDER);
    }
    checkout
}

#[test]
fn only_tests_that_are_listed_by_name_may_retry() {
    let single_test = Regex::new(r"^\s*test\(=[\w:]+\)\s*$").unwrap();
    let profiles = nextest_profiles();
    for (name, profile) in &profiles {
        let retries = profile.get("retries").map_or(Some(0), Value::as_integer);
        assert_eq!(retries, Some(0), "the profile {name} retries every test");
        for settings in overrides(profile).filter(|settings| settings.get("retries").is_some()) {
            let filter = settings.get("filter").and_then(Value::as_str).unwrap_or("all()");
            let is_list = filter.split('|').all(|term| single_test.is_match(term));
            assert!(is_list, "`{filter}` retries, so it must be `test(=NAME) | test(=NAME) ...`");
        }
    }
}

#[test]
fn every_test_has_a_time_limit_that_fails_it() {
    let profiles = nextest_profiles();
    assert!(profiles["default"].get("slow-timeout").is_some(), "there is no default limit");
    let settings = profiles.values().chain(profiles.values().flat_map(overrides));
    for limit in settings.filter_map(|settings| settings.get("slow-timeout")) {
        assert!(limit.get("terminate-after").is_some(), "{limit} only warns");
        assert_ne!(limit.get("on-timeout").and_then(Value::as_str), Some("pass"), "{limit}");
    }
}

#[test]
fn a_failed_phase_fails_the_run() {
    let gate = gate();
    gate.run(&["FAILING=nothing", ".ci/run"]).unwrap();
    for step in STEPS.into_iter().chain(["nextest", "--run-ignored"]) {
        let output = gate.run(&[&format!("FAILING={step}"), ".ci/run"]).expect_err(step);
        assert!(output.lines().last().unwrap().starts_with("FAILED: "), "{step}:\n{output}");
    }
}

#[test]
fn a_resumed_system_test_runs_only_the_phases_that_have_not_passed() {
    let gate = gate();
    let suites_run_by = |command: &[&str]| {
        gate.write("calls", "");
        gate.run(&[&["FAILING=nothing"], command].concat()).unwrap();
        let calls = fs::read_to_string(gate.path("calls")).unwrap();
        calls.lines().filter_map(|call| call.strip_prefix("tests/")).collect::<String>()
    };
    gate.run(&["FAILING=tests/hosts/run", "scripts/test-system"]).unwrap_err();

    assert_eq!(suites_run_by(&["scripts/test-system", "--resume"]), "hosts/run ");
    assert!(suites_run_by(&["scripts/test-system"]).contains("k8s/run"));
}

#[test]
fn scripts_has_only_the_commands_that_a_contributor_types() {
    let entries = fs::read_dir(workspace().join("scripts")).unwrap().count();
    assert!(entries <= 12, "a suite belongs beside its tests, and a library in scripts/lib");
}

#[test]
#[ignore = "needs the linters"]
fn the_lint_script_rejects_findings_in_new_scripts_only() {
    // The link to `target/lint` shares the linters that `scripts/lint` installs.
    run(workspace().join("scripts/lint").to_str().unwrap(), &[]).unwrap();
    let checkout =
        Checkout::new(&["scripts/lint", "scripts/lib/need", "scripts/lib/peers", "target/lint"]);
    checkout.write(".config/deno.json", include_str!("../../.config/deno.json"));
    checkout.write(".config/lint-exempt", "old.sh\nold.py\n");
    checkout.write("old.sh", UNQUOTED_SHELL);
    checkout.write("old.py", UNTYPED_PYTHON);
    checkout.write("clean.sh", "#!/bin/sh\necho \"$1\"\n");
    checkout.write("clean.py", "def double(n: int) -> int:\n    return 2 * n\n");
    checkout.write("tests/helper.py", UNTYPED_PYTHON);
    checkout.run(&["scripts/lint"]).unwrap();

    for (file, text, finding) in [
        ("scripts/unquoted", UNQUOTED_SHELL, "SC2086"),
        ("tests/unused.py", "import os\n", "F401"),
        ("untyped.py", UNTYPED_PYTHON, "no-untyped-def"),
        ("crates/unused.js", "const unused = 1;\n", "no-unused-vars"),
        ("crates/mistyped.js", "/** @type {number} */\nexport const n = \"\";\n", "TS2322"),
    ] {
        checkout.write(file, text);
        let output = checkout.run(&["scripts/lint"]).expect_err(file);
        assert!(output.contains(file) && output.contains(finding), "{output}");
        fs::remove_file(checkout.path(file)).unwrap();
    }
}

/// Returns the numbers of the lines at which a test function returns without a value. It relies on
/// rustfmt's indentation.
fn early_returns(code: &str) -> Vec<usize> {
    static RETURN: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"^[^/\x22]*\breturn( Ok\(\(\)\))?(;|,| \})").unwrap());
    // A closure, a block or a function returns only from itself. A test that runs itself again in
    // another process returns in one of the two.
    static EXEMPT: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"(^|[(=,] ?|move )\||\basync\b|\bfn |\benter\(\)|\bIS_VICTIM\b").unwrap()
    });
    let mut found = Vec::new();
    // The enclosing lines, with their indentation, from the test's signature on.
    let mut scopes: Vec<(usize, &str)> = Vec::new();
    let mut is_announced = false;
    for (index, line) in code.lines().enumerate().filter(|(_, line)| !line.is_empty()) {
        let text = line.trim_start();
        let indent = line.len() - text.len();
        scopes.retain(|(outer, _)| *outer < indent);
        is_announced |= text == "#[test]" || text.starts_with("#[tokio::test");
        if is_announced && (text.starts_with("fn ") || text.starts_with("async fn ")) {
            is_announced = false;
            scopes.push((indent, ""));
        } else if !scopes.is_empty() {
            scopes.push((indent, text));
            if RETURN.is_match(text) && !scopes.iter().any(|(_, scope)| EXEMPT.is_match(scope)) {
                found.push(index + 1);
            }
        }
    }
    found
}

#[test]
fn no_test_passes_by_returning_early() {
    let planted = "#[test]\nfn a() {\n    if !is_root() {\n        return;\n    }\n}\n";
    assert_eq!(early_returns(planted), [4]);

    let mut found = Vec::new();
    let mut paths = ["crates", "src", "tests"].map(|dir| workspace().join(dir)).to_vec();
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            for line in early_returns(&fs::read_to_string(&path).unwrap()) {
                found.push(format!("{}:{line}", path.display()));
            }
        }
    }
    assert!(found.is_empty(), "assert what these tests need:\n{}", found.join("\n"));
}
