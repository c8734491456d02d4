//! Accepts the module names of earlier releases in log filters.

/// Prefixes of targets in earlier releases, each with the prefixes that its code has now. The
/// first match counts, so a module precedes its parent. Modules that log nothing need no row.
const RENAMED: &[(&str, &[&str])] = &[
    ("remora::admin", &["remora_admin"]),
    ("remora::agent::config", &["remora_config"]),
    ("remora::auth_method", &["remora_auth_method"]),
    ("remora::cluster::auth::acl_bootstrap", &["remora_cluster::handle::acl_bootstrap"]),
    ("remora::cluster::auth", &["remora_cluster::handle::acl_bootstrap"]),
    ("remora::cluster::backup::export", &["remora_cluster::dispatch::export"]),
    ("remora::cluster::backup::restore", &["remora_cluster::handle::restore"]),
    (
        "remora::cluster::backup",
        &["remora_cluster::dispatch::export_server", "remora_cluster::handle::restore"],
    ),
    ("remora::cluster::edge", &["remora_cluster::edge::backend"]),
    ("remora::cluster::event_log", &["remora_cluster::handle::event_log"]),
    ("remora::cluster::leader", &["remora_cluster::server::leader"]),
    ("remora::cluster::membership::bootstrap_wait", &["remora_cluster::startup::bootstrap_wait"]),
    ("remora::cluster::membership::join_server", &["remora_cluster::server::join_server"]),
    ("remora::cluster::membership::rejoin", &["remora_cluster::edge::rejoin"]),
    ("remora::cluster::membership::startup", &["remora_cluster::startup"]),
    ("remora::cluster::membership::", &["remora_cluster::membership::"]),
    (
        "remora::cluster::membership",
        &[
            "remora_cluster::membership",
            "remora_cluster::server::join_server",
            "remora_cluster::edge::changed_token",
            "remora_cluster::edge::deleted_policies",
            "remora_cluster::edge::rejoin",
            "remora_cluster::startup",
        ],
    ),
    ("remora::cluster::replication::receiver", &["remora_cluster::edge::receiver"]),
    ("remora::cluster::replication::", &["remora_cluster::replication::"]),
    (
        "remora::cluster::replication",
        &["remora_cluster::replication", "remora_cluster::edge::receiver"],
    ),
    ("remora::cluster::rpc::passthrough", &["remora_cluster::edge::passthrough"]),
    ("remora::cluster::rpc", &["remora_cluster::edge::passthrough"]),
    ("remora::cluster::server_tasks", &["remora_cluster::server::tasks"]),
    (
        "remora::cluster::server",
        &["remora_cluster::server::backend", "remora_cluster::server::tasks"],
    ),
    ("remora::cluster", &["remora_cluster"]),
    ("remora::consul", &["remora_consul"]),
    ("remora::dns", &["remora_dns"]),
    ("remora::etcd", &["remora_etcd"]),
    ("remora::files", &["remora_files"]),
    ("remora::forward", &["remora_forward", "remora_net::http::tunnel"]),
    ("remora::health", &["remora_health"]),
    ("remora::identity", &["remora_identity"]),
    ("remora::lifecycle", &["remora_lifecycle"]),
    ("remora::net", &["remora_net"]),
    ("remora::presence", &["remora_registration"]),
    ("remora::proxy", &["remora_proxy"]),
    ("remora::raft", &["remora_raft"]),
    ("remora::registration", &["remora_registration"]),
    ("remora::replica", &["remora_replica"]),
    ("remora::telemetry", &["remora_telemetry"]),
    ("remora::web", &["remora_admin"]),
];

/// Replaces old targets in a filter: `remora::raft=debug` becomes `remora_raft=debug`.
pub fn upgrade_filter(filter: &str) -> String {
    let directives: Vec<String> = filter.split(',').map(upgrade_directive).collect();
    directives.join(",")
}

fn upgrade_directive(directive: &str) -> String {
    for (old, current) in RENAMED {
        if let Some(rest) = directive.trim_start().strip_prefix(old) {
            let directives: Vec<String> =
                current.iter().map(|new| format!("{new}{rest}")).collect();
            return directives.join(",");
        }
    }
    directive.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_targets_are_replaced() {
        let cases = [
            ("info,remora::raft=debug", "info,remora_raft=debug"),
            ("remora::net::tls=trace,remora::dns", "remora_net::tls=trace,remora_dns"),
            (
                "remora::cluster::leader::voters=debug",
                "remora_cluster::server::leader::voters=debug",
            ),
            ("remora::cluster::membership::rejoin=off", "remora_cluster::edge::rejoin=off"),
            ("remora::cluster::replication::checksum", "remora_cluster::replication::checksum"),
            (
                "remora::cluster::replication=debug",
                "remora_cluster::replication=debug,remora_cluster::edge::receiver=debug",
            ),
            ("remora::presence=warn", "remora_registration=warn"),
            ("remora::web=off", "remora_admin=off"),
        ];
        for (old, new) in cases {
            assert_eq!(upgrade_filter(old), new);
        }
    }

    #[test]
    fn current_targets_are_unchanged() {
        let filter = "warn,remora=debug,remora::agent=info,remora::access=off,remora_raft=trace";
        assert_eq!(upgrade_filter(filter), filter);
    }
}
