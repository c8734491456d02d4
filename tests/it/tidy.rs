//! Rules of the architecture that neither manifests nor lints can express.

use std::fs;
use std::path::{Path, PathBuf};

use toml::Table;

use remora_testkit::paths::workspace;

/// The parts of `crates/cluster`, lowest first.
const CLUSTER_PARTS: [&str; 9] = [
    "peer",
    "membership",
    "replication",
    "server",
    "edge",
    "backend",
    "dispatch",
    "handle",
    "startup",
];

/// The parts of `crates/proxy`, lowest first.
const PROXY_PARTS: [&str; 10] = [
    "balance",
    "config",
    "message",
    "policy",
    "transport",
    "upstream",
    "exchange",
    "router",
    "listener",
    "manager",
];

const FRONTENDS: [&str; 5] = ["consul", "dns", "etcd", "files", "proxy"];

/// The first files of the pure crates and modules, below `crates/`.
const PURE: &[&str] = &[
    "access/src/lib.rs",
    "filter/src/lib.rs",
    "go/src/lib.rs",
    "proxy/src/balance.rs",
    "render/src/lib.rs",
    "state/src/lib.rs",
    "text/src/lib.rs",
];

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path())
}

/// Returns the modules in a directory as paths without an extension. Tests are left out.
fn modules(dir: &Path) -> impl Iterator<Item = PathBuf> {
    entries(dir)
        .filter(|path| path.extension().is_some_and(|end| end == "rs"))
        .filter(|path| !path.ends_with("tests.rs"))
        .map(|path| path.with_extension(""))
}

/// Returns a violation for each path in a module that begins at `root`, such as `crate::`, unless
/// it leads to one of `allowed`. `module` has no extension, and is `depth` levels below the root.
/// Tests are exempt.
fn violations(root: &str, module: &Path, depth: usize, allowed: &[&str]) -> Vec<String> {
    let file = module.with_extension("rs");
    let text = read(&file).replace(&"super::".repeat(depth), root);
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let mut found = Vec::new();
    for line in code.lines().filter(|line| !line.trim_start().starts_with("//")) {
        for path in line.split(root).skip(1) {
            let name = path.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap();
            if !allowed.contains(&name) {
                found.push(format!("{}: {}", file.display(), line.trim()));
            }
        }
    }
    for child in modules(module) {
        found.extend(violations(root, &child, depth + 1, allowed));
    }
    found
}

/// Asserts that a top-level module uses only itself and `others`, each as `crate::NAME`.
fn assert_uses_only(src: &str, module: &str, others: &[&str]) {
    let allowed = [&[module], others].concat();
    let found = violations("crate::", &workspace().join(src).join(module), 1, &allowed);
    assert!(found.is_empty(), "{module} may use only {others:?}:\n{}", found.join("\n"));
}

fn manifest(package: &Path) -> Table {
    toml::from_str(&read(&package.join("Cargo.toml"))).unwrap()
}

#[test]
fn parts_of_the_cluster_use_only_lower_ones() {
    for (position, part) in CLUSTER_PARTS.into_iter().enumerate() {
        let mut lower = CLUSTER_PARTS[..position].to_vec();
        match part {
            "edge" => lower.retain(|other| *other != "server"),
            // The test double is one of the backends.
            "backend" => lower.push("single_node"),
            _ => {}
        }
        assert_uses_only("crates/cluster/src", part, &lower);
    }
}

#[test]
fn parts_of_the_proxy_use_only_lower_ones() {
    for (position, part) in PROXY_PARTS.into_iter().enumerate() {
        assert_uses_only("crates/proxy/src", part, &PROXY_PARTS[..position]);
    }
}

#[test]
fn parts_of_the_state_use_only_lower_ones() {
    assert_ordered_as_listed("crates/state/src", vec!["LEVEL"]);
}

#[test]
fn parts_of_consul_use_only_lower_ones() {
    assert_ordered_as_listed("crates/consul/src", Vec::new());
}

#[test]
fn parts_of_etcd_use_only_lower_ones() {
    assert_ordered_as_listed("crates/etcd/src", Vec::new());
}

#[test]
fn parts_of_admin_use_only_lower_ones() {
    assert_ordered_as_listed("crates/admin/src", Vec::new());
}

/// Checks a crate against the table at the top of its `lib.rs`. All parts may use `common`.
fn assert_ordered_as_listed(src: &str, common: Vec<&str>) {
    let lib = read(&workspace().join(src).join("lib.rs"));
    let mut allowed = common;
    for cell in lib.lines().filter_map(|line| line.strip_prefix("//! |")?.split('|').next()) {
        let part: Vec<&str> = cell.split('`').skip(1).step_by(2).collect();
        allowed.extend_from_slice(&part);
        for module in part.into_iter().filter(|name| *name != "State") {
            assert_uses_only(src, module, &allowed);
        }
    }
    for module in modules(&workspace().join(src)).filter(|it| !it.ends_with("lib")) {
        let is_listed = allowed.iter().any(|name| module.ends_with(name));
        assert!(is_listed, "the table in lib.rs lacks {}", module.display());
    }
}

#[test]
fn modules_of_the_config_have_no_import_cycle() {
    let all: Vec<PathBuf> =
        modules(&workspace().join("crates/config/src")).filter(|it| !it.ends_with("lib")).collect();
    assert!(!all.is_empty());
    let mut remaining: Vec<&PathBuf> = all.iter().collect();
    let mut lower: Vec<&str> = Vec::new();
    // Each round removes the modules that use only those removed before.
    while !remaining.is_empty() {
        let count = remaining.len();
        let mut found = Vec::new();
        for module in std::mem::take(&mut remaining) {
            let name = module.file_name().unwrap().to_str().unwrap();
            let allowed = [&[name], lower.as_slice()].concat();
            let imports = violations("crate::", module, 1, &allowed);
            if imports.is_empty() {
                lower.push(name);
            } else {
                remaining.push(module);
                found.extend(imports);
            }
        }
        assert!(
            remaining.len() < count,
            "these imports include a cycle, or a path that is not `super::MODULE`:\n{}",
            found.join("\n")
        );
    }
}

#[test]
fn no_frontend_depends_on_another() {
    for frontend in FRONTENDS {
        let manifest = manifest(&workspace().join("crates").join(frontend));
        for other in FRONTENDS {
            let dependency = manifest["dependencies"].get(format!("remora-{other}"));
            assert!(dependency.is_none(), "{frontend} depends on {other}");
        }
    }
}

#[test]
fn the_product_depends_on_no_test_code() {
    let crates = workspace().join("crates");
    let products = entries(&crates).filter(|package| !package.ends_with("testkit"));
    let inherited = &manifest(workspace())["workspace"]["dependencies"];
    for package in products.chain([workspace().to_owned()]) {
        let manifest = manifest(&package);
        let Some(dependencies) = manifest.get("dependencies") else { continue };
        for (name, dependency) in dependencies.as_table().unwrap() {
            assert_ne!(name, "remora-testkit", "{}", package.display());
            let specs = [Some(dependency), inherited.get(name)].into_iter().flatten();
            for feature in specs.filter_map(|spec| spec.get("features")?.as_array()).flatten() {
                let is_for_tests = matches!(feature.as_str(), Some("test-util" | "fuzzing"));
                assert!(!is_for_tests, "{} enables {feature} of {name}", package.display());
            }
        }
    }
}

#[test]
fn pure_code_denies_the_disallowed_methods_and_types() {
    let denial = "#![deny(clippy::disallowed_methods, clippy::disallowed_types)]";
    for file in PURE {
        let text = read(&workspace().join("crates").join(file));
        assert!(text.contains(denial), "crates/{file} lacks {denial}");
    }
}
