//! The test gate itself: a failed test, check or lint fails the run.

use std::fs;
use std::sync::LazyLock;

use regex::Regex;
use toml::{Table, Value};

use remora_testkit::paths::workspace;

use crate::checkout::Checkout;

/// Records its call, and fails if the call begins with `$FAILING`.
const RECORDER: &str = r#"
call="${0##*/} $*"
echo "$call" >>calls
case $call in "$FAILING"*) exit 1 ;; esac
"#;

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

/// The steps of `.ci/run`, as `RECORDER` sees them.
const STEPS: [&str; 13] = [
    "cargo fmt",
    "lint",
    "test-python",
    "sim-planted --check",
    "cargo lint",
    "check-docs",
    "cargo nextest run --profile quick\n",
    "slowest-tests",
    "cargo build",
    "test-containers",
    "test-production",
    "cargo nextest run --profile quick --ignore-default-filter --filterset not default()",
    "test-kubernetes --quick",
];

/// Runs `.ci/run` and both of its scripts, with a stub for every program that those call. Returns
/// its result, and how often each step ran.
fn run_ci(failing: &str) -> (Result<String, String>, [usize; STEPS.len()]) {
    let scripts =
        [".ci/run", "scripts/test", "scripts/test-system", "scripts/lib/need", "scripts/lib/phases"];
    let checkout = Checkout::new(&scripts);
    checkout.stub("bin/cargo", RECORDER);
    for step in STEPS.iter().chain(&["install-test-tools"]) {
        checkout.stub(&format!("scripts/{}", step.split(' ').next().unwrap()), RECORDER);
    }
    let result = checkout.run(&[&format!("FAILING={}", failing.trim()), ".ci/run"]);
    let calls = fs::read_to_string(checkout.path("calls")).unwrap();
    assert!(!calls.contains("--retries"), "{calls}");
    let count = |step| calls.split_inclusive('\n').filter(|call| call.starts_with(step)).count();
    (result, STEPS.map(count))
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
fn the_test_script_passes_if_every_step_does() {
    let (result, counts) = run_ci("nothing");
    let output = result.unwrap();
    assert_eq!(counts, [1; STEPS.len()], "{STEPS:?}");
    for phase in ["format", "build and Clippy", "tests", "documentation", "kubernetes", "in all"] {
        let time = Regex::new(&format!(r"(?m)^ *\d+ s  {phase}$")).unwrap();
        assert!(time.is_match(&output), "{phase} has no time:\n{output}");
    }
}

#[test]
fn a_failed_step_fails_the_test_script_without_a_second_try() {
    for (position, step) in STEPS.into_iter().enumerate() {
        let (result, counts) = run_ci(step);
        let output = result.expect_err(step);
        assert!(output.lines().last().unwrap().starts_with("FAILED: "), "{step}:\n{output}");
        assert_eq!(counts[position], 1, "{step}");
    }
}

#[test]
fn the_check_of_a_change_fails_with_any_of_its_steps_and_lists_what_it_left_out() {
    let steps = ["cargo fmt", "cargo lint", "cargo nextest", "check-docs", "sim-planted"];
    for failing in steps.into_iter().chain(["nothing"]) {
        let checkout = Checkout::new(&["scripts/lib/phases", ".config/check.toml"]);
        let sources = ["check", "change_check"].map(|name| workspace().join("scripts").join(name));
        let [script, package] = sources.each_ref().map(|path| path.to_str().unwrap());
        checkout.run(&["cp", "-r", script, package, "scripts"]).unwrap();
        for stub in ["bin/cargo", "scripts/cargo", "scripts/lib/install-system-tools"] {
            checkout.stub(stub, RECORDER);
        }
        checkout.stub("tests/docs/run", RECORDER);
        checkout.stub("tests/sim/planted-bugs", RECORDER);
        checkout.stub("bin/git", r"[ $1 != diff ] || printf 'crates/raft/src/lib.rs\0A.md\0'");
        for file in ["crates/raft/Cargo.toml", "crates/dns/Cargo.toml", "A.md", "B.md"] {
            checkout.write(file, "");
        }
        let result = checkout.run(&[&format!("FAILING={failing}"), "scripts/check", "base"]);
        assert_eq!(result.is_ok(), failing == "nothing", "{failing}: {result:?}");
        let (Ok(output) | Err(output)) = result;
        assert!(output.contains("unit tests: remora remora-dns remora-fuzz\n"), "{output}");
        assert!(output.contains("pages: B.md\n"), "{output}");
    }
}

#[test]
fn the_lint_script_rejects_findings_in_new_scripts_only() {
    // The link to `target/lint` shares the linters that `scripts/lib/install-system-tools` has installed.
    let checkout = Checkout::new(&["scripts/lint", "scripts/lib/need", "scripts/lib/peers", "target/lint"]);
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
