//! Why a key of Consul is not translated, or what replaces it.

pub(super) const MESH: &str = "Remora has no service mesh: `upstreams` provides local listeners";
pub(super) const ONE_CLUSTER: &str = "Remora has no WAN gossip, peering, segments, partitions or namespaces; `datacenters` \
     links to other datacenters";

/// Top-level keys that are always translated or get a specific note.
const TRANSLATED: &str = "node_name node_id node_meta datacenter locality server bind_addr \
    advertise_addr client_addr domain alt_domain recursor recursors ui read_replica \
    non_voting_server session_ttl_min enable_script_checks enable_local_script_checks service \
    services check checks dns_config http_config";

/// Keys, separated by spaces, and their reason. A key covers those below it, unless they are listed
/// too. Keys that are translated only in some configs are here with the reason for the others.
const REASONS: &[(&str, &str)] = &[
    ("data_dir", "Remora cannot share Consul's directory, and uses /var/lib/remora"),
    ("bootstrap bootstrap_expect", "ignored: only a server bootstraps a cluster"),
    (
        "retry_join start_join",
        "this server bootstraps a cluster on its own: to join an existing one, set `cluster.join`",
    ),
    (
        "retry_interval retry_max rejoin_after_leave server_rejoin_age_max",
        "an agent retries `cluster.join` until it succeeds",
    ),
    (
        "retry_join_azure retry_join_ec2 retry_join_gce",
        "cloud auto-join is not supported: list the servers in `cluster.join`",
    ),
    (
        "leave_on_terminate skip_leave_on_interrupt",
        "a stopped agent remains a member: `remora leave` removes it",
    ),
    (
        "autopilot reconnect_timeout advertise_reconnect_timeout",
        "see `cluster.replace_after`, `cluster.retire_after` and `cluster.standbys`",
    ),
    (
        "encrypt encrypt_verify_incoming encrypt_verify_outgoing disable_keyring_file gossip_lan \
         serf_lan serf_lan_allowed_cidrs ports.serf_lan",
        "there is no gossip: agents use mutual TLS, and need a join token",
    ),
    (
        "auto_encrypt auto_config verify_incoming_rpc verify_outgoing verify_server_hostname \
         server_name tls.internal_rpc tls.defaults.verify_outgoing tls.https.verify_outgoing \
         tls.defaults.verify_server_hostname",
        "agents always use mutual TLS, with certificates that the cluster issues",
    ),
    (
        "tls ca_file cert_file key_file verify_incoming verify_incoming_https",
        "no HTTPS listener uses it (see `http.tls`); agents get certificates from the cluster",
    ),
    (
        "ca_path tls.defaults.ca_path tls.https.ca_path",
        "put the CAs of client certificates in one file, and set `http.tls.client_ca`",
    ),
    (
        "tls_min_version tls_cipher_suites tls_prefer_server_cipher_suites \
         tls.defaults.tls_min_version tls.defaults.tls_cipher_suites tls.https.tls_min_version \
         tls.https.tls_cipher_suites",
        "not configurable: HTTPS accepts TLS 1.2 and 1.3, with AEAD cipher suites only",
    ),
    ("enable_agent_tls_for_checks", "list the files for checks in `check_tls`"),
    (
        "acl.tokens.initial_management acl.tokens.master acl_master_token",
        "secrets are not copied: write it to a file, and set `acl.management_token_file` on the \
         servers",
    ),
    (
        "acl.tokens.default acl_token",
        "secrets are not copied: write it to a file, and set `acl.token_file`",
    ),
    ("acl.tokens.dns", "secrets are not copied: write it to a file, and set `dns.token_file`"),
    (
        "acl.tokens acl_agent_token",
        "not needed: an agent authenticates with its certificate, and registers its own services",
    ),
    (
        "acl.tokens.agent_master acl.tokens.agent_recovery acl_agent_master_token",
        "there is no recovery token: `remora acl reset` replaces a lost management token",
    ),
    ("acl.default_policy acl_default_policy", "ignored: these files do not enable ACLs"),
    ("acl_datacenter", "enables ACLs unless `acl.enabled` is false; each datacenter has its own"),
    (
        "acl.enable_key_list_policy acl_enable_key_list_policy",
        "a setting of the cluster: `remora import consul` copies it, or use `remora acl enable --key-list-policy`",
    ),
    (
        "acl.enable_token_persistence",
        "tokens set by API last until a restart or reload: use `acl.token_file`",
    ),
    (
        "acl acl_ttl acl_down_policy acl_enforce_version_8",
        "not needed: every agent enforces ACLs from its own replica",
    ),
    (
        "primary_datacenter primary_gateways primary_gateways_interval retry_join_wan \
         start_join_wan retry_interval_wan retry_max_wan reconnect_timeout_wan advertise_addr_wan \
         advertise_addr_wan_ipv4 advertise_addr_wan_ipv6 translate_wan_addrs serf_wan \
         serf_wan_allowed_cidrs gossip_wan ports.serf_wan peering partition segment segments \
         enable_acl_replication acl_replication_token acl.tokens.replication \
         acl.enable_token_replication dns_config.prefer_namespace",
        ONE_CLUSTER,
    ),
    (
        "connect config_entries default_intention_policy enable_central_service_config \
         enable_xds_load_balancing xds tls.grpc addresses.grpc \
         addresses.grpc_tls ports.grpc ports.grpc_tls ports.proxy_min_port ports.proxy_max_port \
         ports.sidecar_min_port ports.sidecar_max_port ports.expose_min_port ports.expose_max_port",
        MESH,
    ),
    (
        "advertise_addr_ipv4 advertise_addr_ipv6 advertise_addrs tagged_addresses",
        "a node has one address: `cluster.advertise`",
    ),
    ("addresses ports", "ignored: this listener is disabled, or Remora does not have it"),
    ("unix_sockets", "a unix socket has mode 0660, and the agent's user and group"),
    ("watches", "use `templates` or `files` with a `reload` command, or run `consul watch`"),
    ("telemetry", "Prometheus can scrape /metrics; `traces` exports to an OTLP collector"),
    ("audit", "set `http.audit_log`"),
    ("log_level", "start the agent with `--log LEVEL`"),
    (
        "log_json log_file log_rotate_bytes log_rotate_duration log_rotate_max_files \
         enable_syslog syslog_facility",
        "the agent logs to standard error: see `remora agent --help` for the format",
    ),
    ("pid_file", "the agent writes no PID file"),
    ("auto_reload_config", "run `remora reload`; the certificates of `http.tls` reload themselves"),
    ("ui_config ui_dir ui_content_path", "the built-in web UI has no settings besides `http.ui`"),
    ("http_config.response_headers", "not supported: add headers in a reverse proxy"),
    (
        "dns_config.allow_stale dns_config.max_stale",
        "DNS always answers from the agent's replica: `dns.max_stale` limits its age",
    ),
    (
        "cache use_streaming_backend discovery_max_stale http_config.use_cache \
         dns_config.use_cache dns_config.cache_max_age",
        "not needed: the agent reads from its own replica",
    ),
    (
        "check_output_max_size discard_check_output check_update_interval",
        "set `output_max` in each check to limit its output",
    ),
    (
        "performance protocol raft_protocol raft_snapshot_interval raft_snapshot_threshold \
         raft_trailing_logs raft_boltdb raft_logstore raft_prevote_disabled rpc limits \
         default_query_time max_query_time http_config.max_header_bytes \
         disable_http_unprintable_char_filter dns_config.enable_truncate \
         dns_config.disable_compression dns_config.recursor_timeout dns_config.recursor_strategy \
         dns_config.enable_additional_node_meta_txt sync_coordinate_interval_min \
         sync_coordinate_rate_target check_deregister_interval_min check_reap_interval ae_interval",
        "not configurable in Remora",
    ),
    ("disable_host_node_id", "the node ID is never derived from the host: `node_id` sets it"),
    (
        "disable_anonymous_signature disable_update_check disable_coordinates disable_remote_exec \
         disable_kv_key_validation enable_debug experiments license_path reporting cloud",
        "Remora does not have this feature",
    ),
];

/// Returns the reason for a key such as `acl.tokens.agent`.
pub(super) fn find(key: &str) -> &'static str {
    let key = key.to_ascii_lowercase();
    let mut prefixes = std::iter::successors(Some(key.as_str()), |key| {
        key.rsplit_once('.').map(|(parent, _)| parent)
    });
    let reason = |prefix: &str| REASONS.iter().find(|(keys, _)| contains(keys, prefix));
    prefixes.find_map(reason).map_or("unknown setting", |(_, reason)| reason)
}

pub(super) fn is_top_level_key(key: &str) -> bool {
    contains(TRANSLATED, key) || REASONS.iter().any(|(keys, _)| contains(keys, key))
}

fn contains(keys: &str, key: &str) -> bool {
    keys.split_whitespace().any(|listed| listed == key)
}
