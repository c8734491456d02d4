//! Accepts the module names of earlier releases in log filters.

/// Prefixes of targets in earlier releases, each with the prefixes that its code got next. The
/// first match counts, so a module precedes its parent. Modules that log nothing need no row.
type Renames = &'static [(&'static str, &'static [&'static str])];

/// Modules of the root package that became crates.
const FROM_ROOT: Renames = &[
    ("remora::admin", &["remora_admin"]),
    ("remora::agent::config", &["remora_config"]),
    ("remora::agent::kubernetes_sync", &["remora_registration::kubernetes_sync"]),
    ("remora::agent::trace_exporter", &["remora_trace_exporter"]),
    ("remora::agent::", &["remora::agent::"]),
    (
        "remora::agent",
        &[
            "remora::agent",
            "remora_config",
            "remora_registration::kubernetes_sync",
            "remora_trace_exporter",
        ],
    ),
    ("remora::auth_method", &["remora_auth_method"]),
    ("remora::cli::etcd", &["remora::cli::commands::etcd"]),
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
    ("remora::forward", &["remora_forward", "remora_http::tunnel"]),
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

/// Modules that have moved since they became part of a crate.
const FROM_CRATES: Renames = &[
    ("remora_net::http", &["remora_http"]),
    ("remora_net::rpc", &["remora_rpc"]),
    ("remora_net::tls", &["remora_tls"]),
    ("remora_net::verify", &["remora_tls::verify"]),
    ("remora_net::", &["remora_net::"]),
    ("remora_net", &["remora_net", "remora_http", "remora_rpc", "remora_tls"]),
    ("remora_proxy::endpoint_watch", &["remora_proxy::upstream::discovery"]),
    ("remora_proxy::forward", &["remora_proxy::router"]),
    ("remora_proxy::http2", &["remora_proxy::listener::http2"]),
    ("remora_proxy::manual_ejection", &["remora_proxy::manager::manual_ejection"]),
    ("remora_proxy::observation", &["remora_proxy::upstream::outlier_detection"]),
    ("remora_proxy::tcp", &["remora_proxy::router::tcp"]),
    ("remora_proxy::tunnel", &["remora_proxy::exchange::tunnel"]),
    ("remora_proxy::udp", &["remora_proxy::listener::udp"]),
];

/// Replaces old targets in a filter: `remora::raft=debug` becomes `remora_raft=debug`.
pub fn upgrade_filter(filter: &str) -> String {
    rename(&rename(filter, FROM_ROOT), FROM_CRATES)
}

fn rename(filter: &str, renames: Renames) -> String {
    let rename_directive = |directive: &str| {
        let renamed = renames.iter().find_map(|(old, current)| {
            let rest = directive.trim_start().strip_prefix(old)?;
            Some(current.iter().map(|new| format!("{new}{rest}")).collect())
        });
        renamed.unwrap_or_else(|| vec![directive.to_owned()])
    };
    filter.split(',').flat_map(rename_directive).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_targets_are_replaced() {
        let cases = [
            ("info,remora::raft=debug", "info,remora_raft=debug"),
            ("remora::net::tls=trace,remora::dns", "remora_tls=trace,remora_dns"),
            ("remora_net=off", "remora_net=off,remora_http=off,remora_rpc=off,remora_tls=off"),
            ("remora_net::socket_store=off", "remora_net::socket_store=off"),
            ("remora::proxy::udp::queue=debug", "remora_proxy::listener::udp::queue=debug"),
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
            (
                "remora::agent=warn",
                "remora::agent=warn,remora_config=warn,remora_registration::kubernetes_sync=warn,\
                 remora_trace_exporter=warn",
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
        let filter =
            "warn,remora=debug,remora::agent::app=info,remora::access=off,remora_raft=trace";
        assert_eq!(upgrade_filter(filter), filter);
    }
}
