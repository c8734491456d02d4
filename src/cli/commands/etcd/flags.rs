//! Every flag of etcd 3.4 to 3.6, and what becomes of it.

/// What becomes of a flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Handling {
    /// The translation reads it.
    Translated,
    /// Tuning that does not apply. One log line names all of these.
    Ignored,
    /// Has no effect, which the operator must know: a warning gives this reason.
    Warned(&'static str),
    /// The server does not start, for this reason.
    Refused(&'static str),
}

use Handling::{Ignored, Refused, Translated, Warned};

/// A flag. In the table, `name?` is a boolean, and `name=value` has a value that asks for nothing.
#[derive(Debug, Clone, Copy)]
pub(super) struct Flag {
    pub name: &'static str,
    pub handling: Handling,
    pub is_boolean: bool,
    /// The value with which the flag causes neither a warning nor a refusal.
    pub neutral: &'static str,
}

const TABLE: &[(Handling, &str)] = &[
    (
        Translated,
        "version? config-file name data-dir log-level log-format debug? \
         listen-client-urls listen-client-http-urls advertise-client-urls listen-metrics-urls \
         listen-peer-urls initial-advertise-peer-urls initial-cluster initial-cluster-state \
         quota-backend-bytes max-request-bytes max-txn-ops \
         auto-compaction-mode auto-compaction-retention \
         cert-file key-file trusted-ca-file client-cert-auth? client-crl-file auto-tls? \
         cipher-suites tls-min-version auth-token auth-token-ttl",
    ),
    (
        Ignored,
        "snapshot-count snapshot-catchup-entries max-snapshots max-wals heartbeat-interval \
         election-timeout initial-election-tick-advance? pre-vote? strict-reconfig-check? \
         initial-cluster-token max-learners raft-read-timeout raft-write-timeout \
         backend-batch-interval backend-batch-limit backend-bbolt-freelist-type \
         bootstrap-defrag-threshold-megabytes stop-grpc-service-on-defrag? memory-mlock? \
         max-concurrent-streams grpc-keepalive-min-time grpc-keepalive-interval \
         grpc-keepalive-timeout socket-reuse-port? socket-reuse-address? unsafe-no-fsync? \
         compaction-batch-limit compaction-sleep-interval watch-progress-notify-interval \
         initial-corrupt-check? corrupt-check-time compact-hash-check-enabled? \
         compact-hash-check-time enable-lease-checkpoint? enable-lease-checkpoint-persist? \
         downgrade-check-time txn-mode-write-with-shared-buffer? feature-gates v2-deprecation \
         next-cluster-version-compatible? warning-apply-duration warning-unary-request-duration \
         enable-pprof? metrics logger log-output log-outputs log-package-levels \
         enable-log-rotation? log-rotation-config-json distributed-tracing-address \
         distributed-tracing-service-name distributed-tracing-instance-id \
         distributed-tracing-sampling-rate proxy-failure-wait proxy-refresh-interval \
         proxy-dial-timeout proxy-write-timeout proxy-read-timeout discovery-fallback \
         discovery-proxy discovery-srv-name discovery-dial-timeout discovery-request-timeout \
         discovery-keepalive-time discovery-keepalive-timeout",
    ),
    (
        Warned("members use mutual TLS with the cluster's own CA, and join with a token"),
        "peer-cert-file peer-key-file peer-client-cert-file peer-client-key-file \
         peer-client-cert-auth? peer-trusted-ca-file peer-auto-tls? peer-crl-file \
         peer-cert-allowed-cn peer-cert-allowed-hostname peer-skip-client-san-verification? \
         peer-ca-file self-signed-cert-validity",
    ),
    (
        Warned("the server connects neither to itself nor to a discovery service"),
        "client-cert-file client-key-file discovery-insecure-transport? \
         discovery-insecure-skip-tls-verify? discovery-cert discovery-key discovery-cacert \
         discovery-user discovery-password",
    ),
    (Warned("TLS 1.3 is always offered"), "tls-max-version=TLS1.3"),
    (Warned("passwords are hashed with Argon2id"), "bcrypt-cost"),
    (Warned("no cross-origin request is allowed"), "cors"),
    (Warned("the log is stored in the data directory"), "wal-dir"),
    (Warned("only the v3 API is served"), "enable-v2? enable-v2v3"),
    (Warned("set OTEL_EXPORTER_OTLP_ENDPOINT to export traces"), "enable-distributed-tracing?"),
    (
        Refused("list the members in --initial-cluster"),
        "discovery discovery-srv discovery-token discovery-endpoints",
    ),
    (Refused("etcd 3.4 replaced it by --trusted-ca-file"), "ca-file"),
    (Refused("run an edge instead: `remora agent --join HOST:PORT`"), "proxy=off"),
    (Refused("run `remora recover` on the stopped server instead"), "force-new-cluster?"),
    (Refused("the JSON gateway cannot be disabled; remove the flag"), "enable-grpc-gateway?=true"),
    (
        Refused("every Host header would be accepted; use TLS, and remove the flag"),
        "host-whitelist=*",
    ),
    (
        Refused("every certificate of --trusted-ca-file would be accepted; use a dedicated CA"),
        "client-cert-allowed-hostname client-cert-allowed-cn",
    ),
];

/// Returns the flag with that name. etcd 3.6 dropped the prefix `experimental-` from many flags.
pub(super) fn find(name: &str) -> Option<Flag> {
    let name = name.strip_prefix("experimental-").unwrap_or(name);
    all().find(|flag| flag.name == name)
}

pub(super) fn all() -> impl Iterator<Item = Flag> {
    TABLE.iter().flat_map(|&(handling, entries)| {
        entries.split_whitespace().map(move |entry| {
            let (name, neutral) = entry.split_once('=').unwrap_or((entry, "false"));
            Flag {
                name: name.trim_end_matches('?'),
                handling,
                is_boolean: name.ends_with('?'),
                neutral,
            }
        })
    })
}
