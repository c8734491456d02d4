//! One build serves all commands: none compiles a dependency again, and a change of the product does
//! not recompile the black-box suites.

use std::collections::BTreeSet;
use std::fs;

use regex::Regex;

use remora_testkit::paths::workspace;
use remora_testkit::run;

use crate::checkout::Checkout;

/// The packages on which nothing can depend, because they have no library.
const WITHOUT_LIBRARY: [&str; 4] =
    ["remora-benches ", "remora-mixed ", "remora-sim ", "remora-tests "];

/// The scripts that call Cargo themselves, because they build with other flags or other sources.
const OWN_BUILDS: [&str; 4] = ["build", "cargo", "fuzz", "test-upgrade"];

/// Returns each package of a build with its features.
fn resolve(selection: &str, edges: &str) -> BTreeSet<String> {
    let manifest = format!("--manifest-path={}/Cargo.toml", workspace().display());
    let format = ["--prefix=none", "--format={p} {f}"];
    let args = ["tree", "--locked", "--offline", &manifest, selection, "--edges", edges];
    let tree = run(env!("CARGO"), &[&args[..], &format].concat()).unwrap();
    let lines = tree.lines().filter(|line| !line.is_empty());
    lines.map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// Features only add up, so every selection between these two resolves alike.
#[test]
fn the_features_package_resolves_as_the_whole_workspace() {
    let alone = resolve("--package=remora-test-features", "normal,build");
    let mut whole = resolve("--workspace", "normal,build,dev");
    whole.retain(|line| !WITHOUT_LIBRARY.iter().any(|name| line.starts_with(name)));
    let different: Vec<&String> = whole.symmetric_difference(&alone).collect();
    assert!(different.is_empty(), "add to tests/features/Cargo.toml: {different:#?}");
}

#[test]
fn the_black_box_suites_link_only_etcds_messages_of_the_product() {
    let packages = resolve("--package=remora-tests", "normal,build,dev");
    let names = packages.iter().filter_map(|line| line.split(' ').next());
    let ours: Vec<&str> = names.filter(|name| name.starts_with("remora")).collect();
    assert_eq!(ours, ["remora-etcd-proto", "remora-testkit", "remora-tests"]);
}

#[test]
fn scripts_and_the_contributing_guide_build_through_the_wrapper() {
    let direct = Regex::new(r"(?m)^[^#\n]*[^/]\bcargo (build|check|clippy|test|nextest run)\b");
    let direct = direct.unwrap();
    let scripts = fs::read_dir(workspace().join("scripts")).unwrap();
    let mut files: Vec<_> = scripts.map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.is_file() && !OWN_BUILDS.iter().any(|name| path.ends_with(name)));
    files.push(workspace().join("CONTRIBUTING.md"));
    for file in files {
        let text = fs::read_to_string(&file).unwrap();
        let found = direct.find(&text).map(|found| found.as_str());
        assert_eq!(found, None, "{} must use scripts/cargo", file.display());
    }
}

#[test]
fn the_wrapper_selects_all_features_and_builds_the_program_for_the_suites_that_run_it() {
    let program = "build --locked --package remora-test-features --profile test --package remora";
    let some = "test --locked --package remora-test-features";
    let all = "test --locked --workspace";
    for (tested, arguments, expected) in [
        ("", "build", vec![program]),
        ("", "test quota", vec![program, all]),
        ("", "test -- -p", vec![program, all]),
        ("", "test -p remora-state", vec![some]),
        ("", "test --package=remora-state", vec![some]),
        ("", "test -p remora-state -p remora-tests", vec![program, some]),
        ("", "test --package=remora-tests", vec![program, some]),
        ("", "test -p remora-*", vec![program, some]),
        ("", "test --workspace", vec![program, all]),
        ("", "test --release", vec![]),
        ("", "test --profile dist", vec![]),
        ("", "nextest run --profile quick", vec![program, "nextest run --locked --workspace"]),
        ("", "lint -p remora-tests", vec![some, program]),
        ("/bin/remora", "test -p remora-tests", vec![some]),
    ] {
        let checkout = Checkout::new(&["scripts/cargo"]);
        checkout.stub("bin/cargo", "echo \"$RUSTC_WORKSPACE_WRAPPER $*\" >>calls");
        let command = format!("REMORA_TESTED={tested} scripts/cargo {arguments}");
        let result = checkout.run(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(result.is_err(), expected.is_empty(), "{arguments}: {result:?}");
        let calls = fs::read_to_string(checkout.path("calls")).unwrap_or_default();
        assert!(!calls.contains("--workspace --workspace"), "{calls}");
        assert_eq!(calls.lines().count(), expected.len(), "{arguments}:\n{calls}");
        for (call, expected) in calls.lines().zip(expected) {
            assert!(call.starts_with(&format!("clippy-driver {expected}")), "{arguments}: {call}");
        }
    }
}

#[test]
fn a_lint_fails_on_a_warning_or_an_error_of_the_tests_or_the_program() {
    for (cargo, is_clean) in [
        ("true", true),
        ("[ $1 != test ] || echo 'warning: unused' >&2", false),
        ("[ $1 != build ] || echo 'warning: unused' >&2", false),
        ("[ $1 != test ]", false),
        ("[ $1 != build ]", false),
    ] {
        let checkout = Checkout::new(&["scripts/cargo"]);
        checkout.stub("bin/cargo", cargo);
        let result = checkout.run(&["REMORA_TESTED=", "scripts/cargo", "lint"]);
        assert_eq!(result.is_ok(), is_clean, "{cargo}: {result:?}");
    }
}
