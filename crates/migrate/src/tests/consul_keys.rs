//! Every key of Consul's agent is translated or reported, and no reported value is printed.

use super::consul::agent;

/// A config in which all of `TRANSLATED` has an effect.
const BASE: &str = r#"
    server = true
    acl_datacenter = "dc1"
    ports { https = 8501 }
    cert_file = "/c" key_file = "/k" ca_file = "/a"
"#;

/// A key, a value, and what the config then contains.
const TRANSLATED: &[(&str, &str, &str)] = &[
    ("node_name", "\"n7\"", "node: n7"),
    ("node_id", "\"adf4238a-882b-9ddc-4a9d-5b6758e4159e\"", "node_id: adf4238a"),
    ("node_meta.a", "\"b\"", "a: b"),
    ("datacenter", "\"eu\"", "datacenter: eu"),
    ("locality.region", "\"eu\"", "region: eu"),
    ("server", "false", "role: edge"),
    ("read_replica", "true", "role: edge"),
    ("non_voting_server", "true", "role: edge"),
    ("bootstrap_expect", "3", "expect: 3"),
    ("retry_join", "[\"a:8301\"]", "a:8300"),
    ("start_join", "[\"[::1]:8301\"]", "[::1]:8300"),
    ("bind_addr", "\"10.0.0.1\"", "10.0.0.1:8300"),
    ("advertise_addr", "\"10.0.0.1\"", "advertise: \"10.0.0.1\""),
    ("client_addr", "\"10.0.0.1 ::1\"", "[\"10.0.0.1:8600\", \"[::1]:8600\"]"),
    ("addresses.http", "\"unix:///run/s\"", "unix:/run/s"),
    ("addresses.https", "\"10.0.0.1\"", "https://10.0.0.1:8501"),
    ("addresses.dns", "\"10.0.0.1\"", "10.0.0.1:8600"),
    ("ports.http", "81", "127.0.0.1:81"),
    ("ports.https", "82", "https://127.0.0.1:82"),
    ("ports.dns", "53", "127.0.0.1:53"),
    ("ports.server", "84", "0.0.0.0:84"),
    ("domain", "\"corp.\"", "domains: [\"corp\"]"),
    ("alt_domain", "\"corp\"", "domains: [\"consul\", \"corp\"]"),
    ("recursors", "[\"10.0.0.1\"]", "forward: [\"10.0.0.1\"]"),
    ("dns_config.only_passing", "true", "only_passing: true"),
    ("dns_config.a_record_limit", "2", "a_record_limit: 2"),
    ("dns_config.udp_answer_limit", "2", "udp_answer_limit: 2"),
    ("dns_config.node_ttl", "\"1.5m\"", "node: \"1m 30s\""),
    ("dns_config.service_ttl.*", "\"5s\"", "services: { \"*\": \"5s\" }"),
    ("dns_config.soa.refresh", "7", "refresh: \"7s\""),
    ("dns_config.soa.retry", "7", "retry: \"7s\""),
    ("dns_config.soa.expire", "7", "expire: \"7s\""),
    ("dns_config.soa.min_ttl", "7", "min_ttl: \"7s\""),
    ("acl.default_policy", "\"deny\"", "default_policy: deny"),
    ("acl_default_policy", "\"deny\"", "default_policy: deny"),
    ("verify_incoming", "true", "client_ca: /a"),
    ("verify_incoming_https", "true", "client_ca: /a"),
    ("tls.defaults.verify_incoming", "true", "client_ca: /a"),
    ("tls.https.verify_incoming", "true", "client_ca: /a"),
    ("tls.defaults.cert_file", "\"/n\"", "cert: /n"),
    ("tls.https.key_file", "\"/n\"", "key: /n"),
    ("http_config.block_endpoints", "[\"/v1/acl\"]", "block: [\"/v1/acl\"]"),
    ("ui", "true", "ui: true"),
    ("ui_config.enabled", "true", "ui: true"),
    ("enable_script_checks", "true", "exec_checks: true"),
    ("session_ttl_min", "\"5s\"", "ttl_min: \"5s\""),
    ("limits.kv_max_value_size", "1024", "value: \"1024\""),
    ("limits.txn_max_req_len", "1024", "txn: \"1024\""),
];

/// Consul's other keys, from 1.0 to 1.21.
const REPORTED: &str = "
    acl.down_policy acl.enable_key_list_policy acl.enable_token_persistence
    acl.enable_token_replication acl.policy_ttl acl.role_ttl acl.token_ttl acl.disabled_ttl
    acl.msp_disable_bootstrap acl.tokens.agent acl.tokens.agent_master acl.tokens.agent_recovery
    acl.tokens.config_file_service_registration acl.tokens.default acl.tokens.dns
    acl.tokens.initial_management acl.tokens.master acl.tokens.replication
    acl.tokens.managed_service_provider.secret_id acl_agent_master_token acl_agent_token
    acl_down_policy acl_enable_key_list_policy acl_enforce_version_8 acl_master_token
    acl_replication_token acl_token acl_ttl addresses.grpc addresses.grpc_tls advertise_addr_ipv4
    advertise_addr_ipv6 advertise_addr_wan advertise_addr_wan_ipv4 advertise_addr_wan_ipv6
    advertise_reconnect_timeout audit.enabled auto_config.intro_token auto_encrypt.allow_tls
    auto_encrypt.tls auto_reload_config autopilot.cleanup_dead_servers autopilot.min_quorum ca_path
    cache.entry_fetch_rate check_output_max_size check_update_interval cloud.client_secret
    config_entries.bootstrap connect.enabled connect.ca_config.token data_dir default_query_time
    default_intention_policy disable_anonymous_signature disable_coordinates disable_host_node_id
    disable_http_unprintable_char_filter disable_keyring_file disable_remote_exec
    disable_update_check discard_check_output discovery_max_stale dns_config.allow_stale
    dns_config.cache_max_age dns_config.disable_compression
    dns_config.enable_additional_node_meta_txt dns_config.enable_truncate dns_config.max_stale
    dns_config.prefer_namespace dns_config.recursor_strategy dns_config.recursor_timeout
    dns_config.use_cache enable_acl_replication enable_agent_tls_for_checks
    enable_central_service_config enable_debug enable_syslog enable_xds_load_balancing encrypt
    encrypt_verify_incoming encrypt_verify_outgoing experiments gossip_lan.probe_interval
    gossip_wan.probe_interval http_config.allow_write_http_from http_config.max_header_bytes
    http_config.response_headers.X-Key http_config.use_cache leave_on_terminate license_path
    limits.http_max_conns_per_client limits.https_handshake_timeout limits.request_limits.mode
    limits.rpc_rate log_file log_json log_level log_rotate_bytes log_rotate_duration
    log_rotate_max_files max_query_time partition peering.enabled performance.raft_multiplier
    pid_file ports.expose_max_port ports.expose_min_port ports.grpc ports.grpc_tls ports.serf_lan
    ports.serf_wan ports.sidecar_max_port ports.sidecar_min_port primary_datacenter
    primary_gateways primary_gateways_interval protocol raft_boltdb.NoFreelistSync
    raft_logstore.backend raft_prevote_disabled raft_protocol raft_snapshot_interval
    raft_snapshot_threshold raft_trailing_logs reconnect_timeout reconnect_timeout_wan
    rejoin_after_leave reporting.license.enabled retry_interval retry_interval_wan retry_join_wan
    retry_max retry_max_wan rpc.enable_streaming segment segments serf_lan serf_lan_allowed_cidrs
    serf_wan serf_wan_allowed_cidrs server_name server_rejoin_age_max skip_leave_on_interrupt
    start_join_wan syslog_facility tagged_addresses.lan telemetry.circonus_api_token
    tls.defaults.ca_path tls.defaults.tls_cipher_suites tls.defaults.tls_min_version
    tls.defaults.verify_outgoing tls.grpc.use_auto_cert tls.internal_rpc.verify_incoming
    tls.internal_rpc.verify_server_hostname tls_cipher_suites tls_min_version
    tls_prefer_server_cipher_suites translate_wan_addrs ui_config.metrics_provider ui_content_path
    ui_dir unix_sockets.group unix_sockets.mode unix_sockets.user use_streaming_backend
    verify_incoming_rpc verify_outgoing verify_server_hostname watches xds.update_max_per_second
";

/// Returns the HCL that sets a key such as `a.b`.
fn hcl(key: &str, value: &str) -> String {
    match key.split_once('.') {
        Some((block, rest)) => format!("{block} {{ {} }}\n", hcl(rest, value)),
        None => format!("\"{key}\" = {value}\n"),
    }
}

#[test]
fn keys_with_a_counterpart_are_translated() {
    let base = agent(BASE).lines.join("\n");
    for (key, value, expected) in TRANSLATED {
        let config = agent(&format!("{BASE}{}", hcl(key, value))).lines.join("\n");
        assert!(config.contains(expected) && !base.contains(expected), "{key}\n{config}");
    }
}

#[test]
fn all_other_keys_are_reported_with_a_reason_and_without_their_value() {
    let settings: String = REPORTED.split_whitespace().map(|key| hcl(key, "\"hunter2\"")).collect();
    for base in [BASE, ""] {
        let output = agent(&format!("{base}{settings}dns_config {{ typo = 1 }}"));
        for key in REPORTED.split_whitespace() {
            assert!(output.noted.iter().any(|noted| noted == key), "{key}");
        }
        let unknown: Vec<_> = output.notes.iter().filter(|it| it.contains("unknown")).collect();
        assert!(matches!(&unknown[..], [note] if note.contains("dns_config.typo")), "{unknown:?}");
        assert!(!output.yaml.contains("hunter2"), "{}", output.yaml);
    }
}
