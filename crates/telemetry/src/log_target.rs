//! Maps log targets, so that a module has one name in the log, whichever package it is compiled in.

use std::borrow::Cow;

/// The modules of the packages beside `remora`. The compiler calls them `remora_backend::net`.
const PACKAGES: [(&str, &[&str]); 3] = [
    (
        "remora_backend",
        &[
            "auth_method",
            "cluster",
            "forward",
            "health",
            "identity",
            "lifecycle",
            "net",
            "raft",
            "registration",
            "replica",
            "telemetry",
        ],
    ),
    ("remora_consul", &["consul"]),
    ("remora_etcd", &["etcd"]),
];

/// Replaces the packages' names in a log text: `remora_backend::net` becomes `remora::net`.
pub fn display_name(text: &str) -> Cow<'_, str> {
    let mut text = Cow::Borrowed(text);
    for (package, _) in PACKAGES {
        let prefix = format!("{package}::");
        if text.contains(&prefix) {
            text = text.replace(&prefix, "remora::").into();
        }
    }
    text
}

/// Replaces the module names in a log filter by the compiler's: `remora::net` becomes
/// `remora_backend::net`.
pub fn compiled(filter: &str) -> String {
    let mut filter = filter.to_owned();
    for (package, modules) in PACKAGES {
        for module in modules {
            let path = format!("remora::{module}");
            filter = filter.replace(&path, &format!("{package}::{module}"));
        }
    }
    filter
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_module_of_the_backend_has_its_name() {
        let modules = include_str!("../backend.rs").lines();
        let modules: Vec<&str> =
            modules.filter_map(|line| line.strip_prefix("pub mod ")?.strip_suffix(';')).collect();
        assert_eq!(modules, PACKAGES[0].1);
    }

    #[test]
    fn a_name_from_the_log_works_as_a_filter() {
        let here = module_path!();
        assert_eq!(display_name(here), "remora::telemetry::log_target::tests");
        assert_eq!(compiled(&display_name(here)), here);
        assert_eq!(display_name("remora::dns: x"), "remora::dns: x");
        assert_eq!(
            compiled("info,remora=debug,remora::dns=warn"),
            "info,remora=debug,remora::dns=warn"
        );
    }
}
