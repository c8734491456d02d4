//! One build serves all commands: none compiles a dependency again, and a change of the product does
//! not recompile the black-box suites.

use std::collections::BTreeSet;

use remora_testkit::paths::workspace;
use remora_testkit::run;

use crate::checkout::Checkout;

/// The packages on which nothing can depend, because they have no library.
const WITHOUT_LIBRARY: [&str; 4] =
    ["remora-benches ", "remora-mixed ", "remora-sim ", "remora-tests "];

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
