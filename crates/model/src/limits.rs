//! All limits. Sizes and lengths are in bytes unless the comment says otherwise.
//!
//! On a small host, `lifecycle/memory.rs` gives pools and caches less than their limit here.

use std::time::Duration;

/// Maximum length of a node name, so that `<node>.node.<domain>` fits into a DNS name.
pub const NODE_NAME: usize = 128;
/// Maximum length of the name or the id of a service.
pub const SERVICE_NAME: usize = 512;
/// Maximum length of a key.
pub const KEY: usize = 32 * 1024;
/// Default size limit of a value in `/v1/kv` (Consul's limit).
pub const KV_VALUE: usize = 512 * 1024;
/// Default size limit of a `/v1/txn` body (Consul's limit).
pub const KV_TXN: usize = 512 * 1024;
/// Default size limit of an etcd request (etcd's limit).
pub const ETCD_REQUEST: usize = 1536 * 1024;
/// Overhead by which a gRPC message may exceed the request size limit (as in etcd).
pub const ETCD_MESSAGE_ROOM: usize = 512 * 1024;
/// Default limit of operations in one transaction (as in etcd and Consul).
pub const TXN_OPS: usize = 128;
/// Highest allowed value of `limits.txn_ops` in the config.
pub const TXN_OPS_MAX: usize = 16 * 1024;
/// Maximum comparisons and operations of an etcd transaction together with all nested ones.
pub const TXN_TOTAL_OPS: usize = 64 * 1024;
/// Number of keys that a transaction may examine in addition to [`TXN_SCAN_PASSES`]. Servers must
/// agree on both, so a change needs a feature level.
pub const TXN_SCAN: u64 = 500_000;
/// Number of times that a transaction may examine all stored keys.
pub const TXN_SCAN_PASSES: u64 = 8;
/// Maximum size of the keys and values in a transaction's response, counted as for the quota. The
/// response has to fit into a [`PEER_FRAME`].
pub const TXN_RESPONSE: u64 = (PEER_FRAME - 1024 * 1024) as u64;
/// Maximum reads of past revisions that an edge sends at the same time. Each takes megabytes
/// there and on the server, outside the budgets for responses.
pub const PAST_RANGES: usize = 16;
/// Maximum of the automatic quota, for the logical size of the current keys, values, leases and
/// sessions (etcd's default).
pub const QUOTA: u64 = 2 * 1024 * 1024 * 1024;
/// Allowed range of the quota, up to etcd's maximum. [`BACKUP`] and [`SNAPSHOT`] depend on it.
pub const QUOTA_RANGE: (u64, u64) = (1024 * 1024, 8 * 1024 * 1024 * 1024);
/// Maximum concurrent scans of the state on one agent: checksums and snapshots for etcd clients.
pub const SCANS: usize = 2;
/// Maximum backups that one agent sends at the same time. Each holds a thread and a state.
pub const DOWNLOADS: usize = 32;
/// Time for which a download waits for a client that takes no chunk.
pub const DOWNLOAD_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a server to begin a checksum or snapshot for another agent. The request may be
/// queued behind others.
pub const EXPORT_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout for an exporting server to reach the log index that the requesting agent has seen.
pub const EXPORT_CATCH_UP: Duration = Duration::from_secs(1);
/// Chunk size of a backup that is streamed to a client (as in etcd).
pub const BACKUP_CHUNK: usize = 32 * 1024;
/// Timeout for the next chunk of a backup that an agent receives from a server.
pub const BACKUP_CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of active alarms.
pub const ALARMS: usize = 1024;
/// Usage of a bound, in percent, from which the status warns.
pub const WARNING_PERCENT: u64 = 80;
/// Minimum TTL of a lease, so that the lease survives a leader election (as in etcd).
pub const LEASE_TTL_MIN: Duration = Duration::from_secs(2);
/// Maximum TTL of a lease (etcd's limit).
pub const LEASE_TTL_MAX: Duration = Duration::from_secs(9_000_000_000);
/// Number of leases without keys from which callers that may read no key get no more. At the
/// smallest quota, these take 3 %.
pub const UNPRIVILEGED_LEASES: usize = 256;
/// The same for callers that may only read keys, within an eighth of the quota.
pub const READER_LEASES: usize = 4096;
/// Number of prepared queries from which callers without rights to queries or sessions get no more.
pub const UNPRIVILEGED_QUERIES: usize = 64;
/// Maximum blocking queries and streams on one agent whose callers may read nothing.
pub const UNPRIVILEGED_WAITERS: usize = 256;
/// Number of granted etcd locks that an agent remembers, so that their holders can call again
/// without a write.
pub const RECENT_LOCK_GRANTS: usize = 4096;
/// Grace period for an agent to return after a clean shutdown. The sessions that depend on its node
/// end afterwards.
pub const AGENT_RESTART_GRACE: Duration = Duration::from_secs(15);
/// Size of the request that creates a session, with its name and checks.
pub const SESSION_DEFINITION: usize = 64 * 1024;
/// Allowed range of a session's TTL (Consul's limits). The config can change the minimum.
pub const SESSION_TTL: (Duration, Duration) =
    (Duration::from_secs(10), Duration::from_secs(24 * 3600));
/// Allowed range of `sessions.ttl_factor`. A session without renewal lives for that multiple of its
/// TTL.
pub const SESSION_FACTOR: (u32, u32) = (1, 10);
/// Minimum lock delay, during which no session can acquire the keys of an ended session. A shorter
/// delay counts as none.
pub const LOCK_DELAY_MIN: Duration = Duration::from_millis(10);
/// Maximum lock delay (Consul's limit).
pub const LOCK_DELAY_MAX: Duration = Duration::from_secs(60);
/// Maximum nesting of transactions during decoding. It is deeper than etcd clients can send in
/// protobuf or JSON, and shallow enough for any stack.
pub const TXN_DEPTH: usize = 64;
/// Maximum nesting of transactions in an etcd request. The decoders of protobuf and JSON both allow
/// that many.
pub const TXN_NESTING: usize = 32;
/// Maximum nesting of commands during decoding. A command that is nested deeper than one level is
/// never executed.
pub const COMMAND_DEPTH: usize = 4;
/// Highest allowed value of `limits.value`, `limits.request` and `limits.txn` in the config.
pub const CONFIGURABLE_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of an HTTP request body, where no other limit applies.
pub const HTTP_BODY: usize = 2 * 1024 * 1024;
/// Maximum memory of all request bodies and gRPC messages that have arrived in part. Beyond it, the
/// oldest ones are rejected.
pub const INCOMPLETE_BODIES: usize = 128 * 1024 * 1024;
/// Maximum size of a request body or gRPC message that the budget for requests does not count.
pub const REQUEST_SMALL: usize = 16 * 1024;
/// The budget for large requests in progress is the memory that the process may use, divided by
/// this. Each request needs several times its size on its way into the log.
pub const REQUEST_MEMORY_DIVISOR: usize = 32;
/// Maximum size of a response that is sent although its connection's backlog is full.
pub const RESPONSE_TINY: usize = 1024;
/// Time that a stream of events waits while its connection's backlog is full.
pub const RESPONSE_WAIT: Duration = Duration::from_secs(60);
/// The backlogs of all HTTP/2 connections may take the memory that the process may use, divided by
/// this.
pub const RESPONSE_BACKLOG_DIVISOR: usize = 4;
/// Maximum size of a response, or a message of a stream, that a connection takes in one piece,
/// without a memory budget.
pub const RESPONSE_SMALL: usize = 64 * 1024;
/// Maximum size of a medium response. Medium and larger responses have separate budgets.
pub const RESPONSE_MEDIUM: usize = 2 * 1024 * 1024;
/// Each budget for unsent responses is the memory that the process may use, divided by this.
pub const RESPONSE_MEMORY_DIVISOR: usize = 8;
/// Size above which a JSON response is measured before its memory is allocated.
pub const RESPONSE_MEASURED: usize = 4 * 1024 * 1024;
/// Size of the chunks in which a connection takes a response from its budget.
pub const RESPONSE_CHUNK: usize = 16 * 1024;
/// Bytes per second that a client must read to keep its response while the budget is used up.
pub const RESPONSE_RATE: usize = 4 * 1024 * 1024;
/// Time by which a client may fall behind [`RESPONSE_RATE`].
pub const RESPONSE_LAG: Duration = Duration::from_millis(250);
/// Maximum objects in a JSON body. Each takes hundreds of bytes once it is decoded.
pub const JSON_OBJECTS: usize = 64 * 1024;
/// Maximum values of any type in a JSON body.
pub const JSON_VALUES: usize = 256 * 1024;
/// Maximum estimated memory of a JSON text that is decoded into a generic tree.
pub const JSON_TREE: usize = 28 * 1024 * 1024;
/// Maximum keys, values and collections in a YAML body, with its aliases expanded.
pub const YAML_NODES: usize = 32 * 1024;
/// Maximum parser events that the anchors of a YAML text store. Nested anchors each store a copy.
pub const YAML_ANCHOR_EVENTS: usize = 32 * 1024;
/// Maximum query parameters of a read of the Consul API.
pub const QUERY_PARAMETERS: usize = 1024;
/// Maximum size of the request line and headers of an HTTP request.
pub const HTTP_HEADERS: usize = 64 * 1024;
/// Maximum concurrent streams on an HTTP/2 connection. Each watch, keep-alive and waiting lock of
/// an etcd client is one stream, and etcd has no limit.
pub const HTTP2_STREAMS: u32 = 16 * 1024;
/// Flow-control window of a client's connection to the APIs. h2 derives from it how many small frames
/// may be unread: about 33,000.
pub const HTTP2_API_WINDOW: u32 = 16 * 1024 * 1024;
/// Flow-control window of a request that an edge forwards. The windows of all [`HTTP2_STREAMS`] fit
/// into the largest that a connection can have.
pub const TUNNEL_STREAM_WINDOW: u32 = i32::MAX as u32 / HTTP2_STREAMS;
/// Maximum replaced connections of each kind on which an edge keeps forwarded requests open.
pub const TUNNELS_DRAINING: usize = 3;
/// Maximum size of an HTTP/2 frame from a client (the lowest limit that the protocol allows).
pub const HTTP2_FRAME: usize = 16 * 1024;
/// Maximum frames of a header block that are held to escape its path. The `h2` crate accepts as
/// many for [`HTTP_HEADERS`] bytes.
pub const HTTP2_HEADER_FRAMES: usize = 7;
/// Maximum size of an HTTP/2 client's dynamic table (the protocol's default). Bounds the paths that
/// a connection remembers, before they are escaped.
pub const HPACK_TABLE: usize = 4 * 1024;
/// Time from a request to its response if the client has half-closed its connection. The client may
/// still be reading. It may also be gone, and then must not win an election.
pub const HTTP_HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a client to send the request headers.
pub const HTTP_HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Idle timeout of a client's HTTP connection.
pub const HTTP_IDLE: Duration = Duration::from_secs(300);
/// Timeout for a client to send the request body.
pub const HTTP_BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for draining an unread request body before the response is sent. In the proxy, it is the
/// longest pause in such a body after the upstream has responded.
pub const REJECTED_BODY_DRAIN: Duration = Duration::from_millis(250);
/// The longest pause of a client that goes on sending after its last response.
pub const HTTP_LINGER: Duration = Duration::from_secs(2);
/// Grace period for HTTP requests in flight when the agent shuts down.
pub const HTTP_DRAIN: Duration = Duration::from_secs(5);
/// Grace period at shutdown for an HTTP connection on which no request is being processed: for
/// streams, uploads, and clients that do not read or close.
pub const HTTP_STOP_GRACE: Duration = Duration::from_millis(300);
/// Maximum open client connections of one listener.
pub const CONNECTIONS: usize = 32 * 1024;
/// Maximum size of a file with certificates or a key.
pub const PEM_FILE: usize = 1024 * 1024;
/// Maximum size of a certificate revocation list. Lists of large CAs have tens of megabytes.
pub const CRL_FILE: usize = 64 * 1024 * 1024;
/// Interval at which the files of `http.tls` are checked for changes.
pub const TLS_RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of a client's TLS handshake.
pub const TLS_HANDSHAKE: Duration = Duration::from_secs(10);
/// Time for a client whose handshake was rejected to read the reason.
pub const TLS_SHUTDOWN: Duration = Duration::from_secs(1);
/// Maximum clients that stream the log of one agent (`/v1/agent/monitor`).
pub const MONITORS: usize = 16;
/// Maximum log lines queued for each client of the log stream.
pub const MONITOR_LINES: usize = 512;
/// Maximum length of a message or a field in a streamed log line. Longer text is truncated.
pub const MONITOR_TEXT: usize = 4 * 1024;
/// Capacity of an agent's queue of control requests (leave, reload).
pub const CONTROL_REQUESTS: usize = 8;
/// Minimum size of a Consul API response that is compressed (as in Consul).
pub const GZIP_MIN: usize = 1400;
/// Response size above which compression runs on a blocking thread.
pub const GZIP_BLOCKING: usize = 64 * 1024;
/// Maximum memory for responses that are being compressed or sent compressed. Beyond it, responses
/// are sent uncompressed.
pub const GZIP_MEMORY: usize = 32 * 1024 * 1024;
/// Maximum etcd watches on one stream. A watch counts once more for each KiB of its keys.
pub const WATCHES_PER_STREAM: usize = 64 * 1024;
/// Maximum etcd watches on one agent, counted in the same way.
pub const WATCHES: usize = 256 * 1024;
/// Maximum blocking queries and stream subscriptions that wait on one agent.
pub const WAITERS: usize = 100_000;
/// Maximum `wait` of a blocking query (Consul's `max_query_time`).
pub const WAIT_MAX: Duration = Duration::from_secs(600);
/// Maximum services, keys and prefixes that one `/v1/watch` stream subscribes to.
pub const STREAM_SUBJECTS: usize = 256;
/// Maximum `wait` of a `/v1/watch` stream, after which the stream ends.
pub const STREAM_WAIT_MAX: Duration = Duration::from_secs(24 * 3600);
/// Interval of heartbeats in an idle `/v1/watch` stream.
pub const STREAM_HEARTBEAT: Duration = Duration::from_secs(15);
/// Size of the cache of encoded responses, which identical Consul queries share.
pub const RESPONSE_CACHE: usize = 16 * 1024 * 1024;
/// Number of shards of the response cache. Each shard keeps its newest response, however large.
pub const RESPONSE_CACHE_SHARDS: usize = 16;
/// Maximum size of a frame between agents. Larger data is split into several frames.
pub const PEER_FRAME: usize = 32 * 1024 * 1024;
/// Maximum requests in flight on one connection between agents.
pub const PEER_IN_FLIGHT: usize = 8 * 1024;
/// Timeout for resolving the host name of a peer.
pub const RESOLVE: Duration = Duration::from_secs(3);
/// Maximum open connections from peers.
pub const PEER_CONNECTIONS: usize = 32 * 1024;
/// Maximum peer connections that have not completed the handshake. A further one evicts an older
/// one. Established connections without a certificate are counted separately, with the same limit.
pub const PEER_HANDSHAKES: usize = 1024;
/// Maximum established peer connections without a certificate from one address.
pub const PEER_UNAUTHENTICATED_PER_SOURCE: usize = 256;
/// Maximum addresses with rejected joins that the join rate limit tracks.
pub const REJECTED_JOINS: usize = 4096;
/// Maximum clocks of edges and relays that an agent tracks, and wrong clocks that it reports.
pub const CLOCKS: usize = 64;
/// Maximum number of rivals that are remembered for one name.
pub const NAME_RIVALS: usize = 8;
/// Maximum number of service names in one join token.
pub const JOIN_TOKEN_SERVICES: usize = 256;
/// Maximum bytes in the name of a join token.
pub const JOIN_TOKEN_NAME: usize = 256;
/// Maximum size of a frame from a peer without a certificate. Such a peer only discovers the
/// cluster and asks to join.
pub const PEER_UNAUTHENTICATED_FRAME: usize = 64 * 1024;
/// Maximum lifetime of a connection from a peer without a certificate. A joining agent times out
/// earlier.
pub const PEER_UNAUTHENTICATED_TIMEOUT: Duration = JOIN_TIMEOUT.saturating_add(PEER_HELLO);
/// Timeout for the TCP connection to a peer. A new attempt is quicker than the kernel's retries.
pub const PEER_CONNECT: Duration = Duration::from_secs(1);
/// Timeout for the two round trips that follow it: those of TLS and of the hello.
pub const PEER_WELCOME: Duration = Duration::from_secs(3);
/// Timeout of a command in `cluster.join`. The tools of clouds take seconds to start.
pub const JOIN_COMMAND: Duration = Duration::from_secs(30);
/// Maximum size of the addresses that such a command prints.
pub const JOIN_COMMAND_OUTPUT: usize = 64 * 1024;
/// Timeout for a connecting peer to send its hello message.
pub const PEER_HELLO: Duration = Duration::from_secs(5);
/// Grace period for peers to receive pending responses when the agent shuts down.
pub const PEER_SHUTDOWN: Duration = Duration::from_millis(500);
/// Delay after a failed `accept` on the listener for peers.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of relays between a server and an edge.
pub const RELAY_DEPTH: usize = 3;
/// Maximum connections to servers that pass through one relay.
pub const RELAYED_CONNECTIONS: usize = 16 * 1024;
/// Per-edge limit within [`RELAYED_CONNECTIONS`].
pub const RELAYED_CONNECTIONS_PER_EDGE: usize = 16;
/// Maximum servers of a cluster.
pub const SERVERS: usize = 64;
/// Maximum lease keep-alives of one stream that wait for the leader concurrently.
pub const KEEP_ALIVES: usize = 1024;
/// Maximum requests of a forwarded stream that an edge keeps until a server has answered them.
pub const FORWARDED_UNANSWERED: usize = 256;
/// Maximum reads of one agent's clients that share one read-index request.
pub const READS: usize = 4096;
/// Maximum read-index requests and heartbeats batched into one message to the leader.
pub const READ_INDEX_REQUESTS: usize = 4096;
/// Time for which a read or a proposal waits for a leader.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(7);
/// Timeout of a join request. The server waits for a leader, checks whether another agent has the
/// name, and waits for the leader again.
pub const JOIN_TIMEOUT: Duration =
    LEADER_TIMEOUT.saturating_mul(3).saturating_add(Duration::from_secs(5));
/// Maximum proposals on one server that wait for the log.
pub const PROPOSALS_IN_FLIGHT: usize = 16 * 1024;
/// Capacity of a server's queue of unprocessed signals from the log, such as lease renewals.
pub const STATUS_SIGNALS: usize = 16 * 1024;
/// Maximum commands that are appended to the log in one batch.
pub const BATCH_COMMANDS: usize = 4096;
/// Maximum size of a command in the log.
pub const LOG_COMMAND: usize = CONFIGURABLE_MAX;
/// Maximum size of the snapshot that an edge or a relay accepts from its upstream. It also limits a
/// server's state plus a backup that is being restored. Raft's snapshots are limited only by the
/// disk, because a server must be able to read any snapshot that a server wrote.
pub const SNAPSHOT: usize = 20 * 1024 * 1024 * 1024;
/// Maximum size of a snapshot section. A section is closed after a few kilobytes, but its last row
/// may be large.
pub const SNAPSHOT_SECTION: usize = 4 * CONFIGURABLE_MAX;
/// Maximum file size of a backup that can be restored. Servers stage the backup beside their state,
/// so a snapshot may contain both. It fits the largest quota with its history, uncompressed.
pub const BACKUP: usize = 10 * 1024 * 1024 * 1024;
/// Maximum size of a backup after decompression. Keys, history and a staged restore fit into
/// [`SNAPSHOT`]. The rest is room for what the quota does not count, such as the catalog.
pub const BACKUP_UNPACKED: usize = SNAPSHOT + 4 * 1024 * 1024 * 1024;
/// Maximum concurrent restores through Consul's `/v1/snapshot` on one agent.
pub const RESTORES: usize = 2;
/// Chunk size of a backup that is being restored. Each chunk is one command in the log.
pub const RESTORE_CHUNK: usize = 1024 * 1024;
/// Idle timeout of a restore. Another restore or the leader then discards the staged data.
pub const STAGING_IDLE: Duration = Duration::from_secs(60);
/// Chunk size of a snapshot that is sent to another server.
pub const SNAPSHOT_CHUNK: usize = 4 * 1024 * 1024;
/// Maximum entries in the ring of recent changes, from which lagging edges and relays catch up.
pub const RING_ENTRIES: usize = 16 * 1024;
/// Maximum size of the ring of recent changes.
pub const RING_BYTES: usize = 32 * 1024 * 1024;
/// Maximum tombstones of deleted keys that are kept for blocking queries.
pub const TOMBSTONES: usize = 100_000;
/// Time for which the tombstone of a deleted key is kept for blocking queries.
pub const TOMBSTONE_AGE: Duration = Duration::from_secs(15 * 60);
/// Default retention of the keys' history. The quota can force an earlier compaction.
pub const HISTORY_AGE: Duration = Duration::from_secs(3600);
/// Allowed range of the history's retention. Old history is looked for once a minute, and ten years
/// are effectively unlimited.
pub const HISTORY_AGE_RANGE: (Duration, Duration) =
    (Duration::from_secs(60), Duration::from_secs(10 * 365 * 24 * 3600));
/// Size of the cache of encoded events, which etcd watches share.
pub const EVENT_CACHE: usize = 8 * 1024 * 1024;
/// Maximum recent revisions that an agent without a history keeps for its own watches.
pub const RECENT_REVISIONS: usize = 1024;
/// Maximum total size of the [`RECENT_REVISIONS`].
pub const RECENT_BYTES: usize = 1024 * 1024;
/// Maximum metadata pairs of an instance or a node.
pub const META_PAIRS: usize = 64;
/// Maximum length of a metadata key.
pub const META_KEY: usize = 128;
/// Maximum length of a metadata value.
pub const META_VALUE: usize = 512;
/// Maximum tags of one instance. go-micro registers one for each RPC endpoint.
pub const TAGS: usize = 4096;
/// Maximum total length of the tags of one instance. Responses repeat them for each of its checks.
pub const TAG_BYTES: usize = 256 * 1024;
/// Maximum length of the address of an instance or a node. Clients also register URLs.
pub const ADDRESS: usize = 1024;
/// Maximum tagged addresses of an instance or a node.
pub const TAGGED_ADDRESSES: usize = 64;
/// Maximum total size of the named ports, locality and socket path of an instance or a node.
pub const ATTRIBUTES: usize = 16 * 1024;
/// Maximum length of the id or the name of a check. The defaults contain those of its service.
pub const CHECK_NAME: usize = 1024;
/// Maximum length of the notes of a check.
pub const CHECK_NOTES: usize = 16 * 1024;
/// Maximum size of a check's target: its address, request or command.
pub const CHECK_TARGET: usize = 64 * 1024;
/// Maximum named ports of one instance.
pub const SERVICE_PORTS: usize = 64;
/// Maximum length of a health check's output. Longer output is truncated.
pub const CHECK_OUTPUT: usize = 4 * 1024;
/// Maximum checks in one registration of a service or a node.
pub const CATALOG_CHECKS: usize = 256;
/// Maximum instances registered with one agent.
pub const INSTANCES_PER_AGENT: usize = 4096;
/// Maximum size of a page of EndpointSlices, of an event of their watch, and of the instances that
/// the slices of one namespace expand to.
pub const KUBERNETES_RESPONSE: usize = 16 * 1024 * 1024;
/// Maximum ids of its former instances that an agent remembers.
pub const FORMER_INSTANCES: usize = 1024;
/// Minimum interval of a health probe.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum concurrent health probes of one agent.
pub const PROBES_IN_FLIGHT: usize = 1024;
/// Maximum concurrent health probes of one service, or of the node.
pub const PROBES_PER_SERVICE: usize = 256;
/// Capacity of the queue of probe results.
pub const PROBE_RESULTS: usize = 1024;
/// Capacity of an agent's queue of registrations and check reports from clients.
pub const REGISTRATION_QUEUE: usize = 1024;
/// Size at which an agent closes a batch of catalog changes and proposes it. A single registration
/// may be larger.
pub const REGISTRATION_COMMAND: usize = 512 * 1024;
/// Maximum checks that one agent runs.
pub const CHECKS_PER_AGENT: usize = 8192;
/// Maximum instances and checks whose changes an agent keeps while the cluster is unavailable: all
/// that it may have, and the removal of as many.
pub const PENDING_REGISTRATIONS: usize = 2 * (INSTANCES_PER_AGENT + CHECKS_PER_AGENT);
/// Maximum size of a DNS query. It fits a name, and options far longer than any in use.
pub const DNS_QUERY: usize = 4096;
/// Maximum open TCP connections of the DNS listener.
pub const DNS_CONNECTIONS: usize = 1024;
/// Minimum and maximum backoff after a failed `accept` on the DNS listener, such as for lack of
/// file descriptors.
pub const ACCEPT_RETRY: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));
/// Read and write timeout of a DNS connection over TCP.
pub const DNS_IDLE: Duration = Duration::from_secs(10);
/// Per-source limit within [`DNS_CONNECTIONS`]. Loopback is exempt.
pub const DNS_CONNECTIONS_PER_SOURCE: usize = 128;
/// Maximum forwarded DNS queries in flight for one TCP connection.
pub const DNS_PIPELINE: usize = 32;
/// Maximum recent catalog changes whose affected services are recorded. With [`CHANGED_SERVICES`],
/// the record takes at most two megabytes, however large the changed nodes are.
pub const RECENT_CHANGES: usize = 1024;
/// Maximum services recorded for one of the [`RECENT_CHANGES`]. A larger change resets the record.
pub const CHANGED_SERVICES: usize = 128;
/// Maximum datagrams that a DNS worker answers from one snapshot of the state.
pub const DNS_BATCH: usize = 64;
/// Size of one DNS worker's cache of encoded answers.
pub const DNS_ANSWER_CACHE: usize = 64 * 1024 * 1024;
/// Maximum host names (CNAME targets) that are resolved for one DNS answer.
pub const DNS_ALIASES: usize = 32;
/// Number of sources that a DNS worker's rate limiter tracks. Loopback is exempt.
pub const DNS_SOURCES: usize = 4096;
/// Time without contact to the cluster after which DNS answers are marked as stale.
pub const DNS_STALE: Duration = Duration::from_secs(10);
/// Maximum forwarded DNS queries in flight.
pub const DNS_FORWARDS: usize = 1024;
/// Per-source limit within [`DNS_FORWARDS`]. Loopback is exempt.
pub const DNS_FORWARDS_PER_SOURCE: usize = 256;
/// Timeout of a forwarded DNS query at one name server.
pub const DNS_FORWARD_TIMEOUT: Duration = Duration::from_secs(2);
/// Total timeout of a forwarded DNS query across all name servers.
pub const DNS_FORWARD: Duration = Duration::from_secs(6);
/// Time for which a DNS answer waits for optional records, such as addresses of SRV targets.
pub const DNS_EXTRAS: Duration = Duration::from_millis(250);
/// Time for which an unresponsive name server is tried last.
pub const DNS_SILENT: Duration = Duration::from_secs(10);
/// Maximum entries in the cache of forwarded DNS answers.
pub const DNS_FORWARD_CACHE: usize = 1024;
/// Timeout for resolving an instance's host name. It allows for two unresponsive name servers and a
/// third that answers.
pub const PROXY_RESOLVE: Duration = Duration::from_secs(12);
/// Maximum idle connections of an HTTP upstream to one instance. Their age limits them first: with
/// fewer than there are clients, each wave of requests would have to connect again.
pub const POOL_IDLE: usize = CONNECTIONS;
/// Maximum bytes of a request's body that are kept, in case the instance does not process it.
pub const PROXY_REPLAY: usize = 128 * 1024;
/// Maximum size of the headers or trailers from an HTTP/2 instance, as in gRPC for Go. Far larger
/// ones close the connection, which other clients share.
pub const PROXY_HTTP2_HEADERS: u32 = 16 * 1024 * 1024;
/// A request that has passed one listener this often is in a loop.
pub const PROXY_PASSES: usize = 10;
/// Maximum clients over an HTTP upstream's connection limit that are given time to read the error
/// response.
pub const PROXY_REFUSED: usize = 128;
/// Default limit of an upstream's requests that are queued until an instance has capacity.
pub const PROXY_PENDING: usize = 1024;
/// Maximum services behind one listener that routes to every service.
pub const PROXY_SERVICES: usize = 4096;
/// Maximum instances of one upstream's service that have series of their own in `/metrics`.
pub const INSTANCE_SERIES_PER_SERVICE: usize = 256;
/// The same for all upstreams of an agent together. An instance's series take about 2 KB per scrape.
pub const INSTANCE_SERIES_PER_AGENT: usize = 1024;
/// Receive buffer that each socket of a UDP upstream requests from the kernel.
pub const PROXY_UDP_BUFFER: usize = 4 * 1024 * 1024;
/// Size of each of the two queues of a UDP listener: for datagrams that were just received, and for
/// those whose client has to wait.
pub const PROXY_UDP_QUEUE: usize = 8 * 1024 * 1024;
/// Highest allowed value of an upstream's `retries` in the config.
pub const PROXY_RETRIES: usize = 10;
/// Number of instances that are tried for one request or connection, unless `retries` allows more.
pub const PROXY_TRIES: usize = 3;
/// The same for an upstream with a fallback, which a request reaches only after all earlier instances.
pub const PROXY_FALLBACK_TRIES: usize = 32;
/// Maximum entries of an upstream's `fallback`.
pub const PROXY_FALLBACKS: usize = 16;
/// Maximum size of all files of one template with `for_each`.
pub const RENDERED_DIRECTORY: usize = 128 * 1024 * 1024;
/// Maximum size of a rendered file.
pub const RENDERED_FILE: usize = 16 * 1024 * 1024;
/// Maximum steps of one template rendering. Every 64 bytes of data cost a step too, so the limit
/// also bounds memory.
pub const TEMPLATE_FUEL: u64 = 8_000_000;
/// Maximum nesting of blocks and macro calls in a template, as the engine counts it.
pub const TEMPLATE_DEPTH: usize = 200;
/// Maximum depth of a Jinja template's syntax: chained operators, filters and `elif` branches, in
/// blocks and brackets. At this depth, the engine needs about 1 MiB of stack in a debug build.
pub const TEMPLATE_SYNTAX_DEPTH: usize = 400;
/// Maximum nesting of a value that a Jinja template assigns to a `namespace`.
pub const TEMPLATE_VALUE_DEPTH: usize = 64;
/// Maximum namespaces to which one rendering assigns other namespaces.
pub const TEMPLATE_NAMESPACE_PARENTS: usize = 8;
/// Maximum distinct keys, prefixes and services that a template reads.
pub const TEMPLATE_READS: usize = 16 * 1024;
/// Maximum renderings by `remora render` until a template reads nothing new. Each read that depends
/// on another one takes one more.
pub const RENDER_ROUNDS: usize = 1024;
/// Maximum folder depth of keys that a template gets as nested maps.
pub const NESTED_KEYS: usize = 64;
/// Maximum files written from one prefix.
pub const PREFIX_FILES: usize = 16 * 1024;
/// Maximum labels of a block in a file of service definitions. Each becomes a nested object, which
/// the parser's depth limit does not count.
pub const DEFINITION_LABELS: usize = 16;
/// Maximum length of a key in such a file, with the keys around it. Every value stores a copy.
pub const DEFINITION_PATH: usize = 1024;
/// Maximum output that is kept of a file's `check` or `reload` command. Of longer output, the end
/// is kept.
pub const COMMAND_OUTPUT: usize = 8 * 1024;
/// Maximum sibling files that are linked beside a staged file, so that its `check` command can
/// include them. Applies if the destination directory is not writable.
pub const NEIGHBOURS: usize = 4096;
/// Timeout of the `check` command for a staged file, and of a program that a template runs.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// Default timeout of a `reload` command.
pub const RELOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum background processes, left by commands and checks, whose output is still drained.
pub const BACKGROUND_PROCESSES: usize = 256;
/// Maximum characters of a check's output that are logged when its status changes.
pub const LOGGED_OUTPUT: usize = 200;
/// Maximum length of a request's path or method in the audit log, the access log and traces.
pub const LOGGED_TEXT: usize = 4 * 1024;
/// Time for which a write waits for a stalled audit log, before it is refused.
pub const AUDIT_STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a server's report for the audit log of an edge. It has to fit into a header.
pub const AUDIT_REPORT: usize = 32 * 1024;
/// Maximum size of the keys in an audit line. It is above the size of the largest transaction.
pub const AUDIT_KEY_BYTES: usize = 2 * 1024 * 1024;
/// Maximum keys in the audit line of a denied or invalid request. Also limits targets and leases.
pub const AUDIT_REJECTED_KEYS: usize = 32;
/// Maximum length of a key or target in such a line.
pub const AUDIT_REJECTED_KEY: usize = 256;
/// Maximum leases that a stream remembers, so that it logs only the first renewal of each.
pub const AUDIT_STREAM_LEASES: usize = 16 * 1024;
/// Maximum audited writes whose outcome is awaited after their client has disconnected.
pub const AUDIT_ABANDONED_WRITES: usize = 1024;
/// Maximum bytes of notifications queued for the service manager: about a thousand, each of which
/// may hold a descriptor.
pub const NOTIFY_QUEUE: usize = 48 * 1024;
/// Maximum bytes queued for one output. Further messages are dropped.
pub const OUTPUT_QUEUE: usize = 4 * 1024 * 1024;
/// Maximum messages that one component tracks to suppress repeated log lines.
pub const REPEATS: usize = 256;
/// Maximum spans queued for the trace collector.
pub const SPANS: usize = 4096;
/// Maximum of `OTEL_BSP_MAX_QUEUE_SIZE`. The queue is allocated at the start.
pub const SPANS_MAX: u32 = 65_536;
/// The maximum number of keys in a key set. A JWT without `kid` is tried with each of them.
pub const JWT_KEYS: usize = 1000;
/// The maximum number of logins that wait for an issuer's new key. Further ones are rejected.
pub const JWT_LOGINS_WAITING: usize = 1024;
/// Maximum entries of the status board.
pub const STATUS_ENTRIES: usize = 4096;
/// Number of recent health changes that an agent keeps for `/status/changes`.
pub const HEALTH_CHANGES: usize = 50;
/// Maximum size of an agent's response that the CLI reads.
pub const CLI_RESPONSE: usize = 256 * 1024 * 1024;
/// Maximum former roots that the agents' CA remembers. An older join token no longer recognizes it.
pub const FORMER_ROOTS: usize = 32;
/// Maximum certificates in the chain that an agent presents.
pub const CHAIN: usize = 8 + FORMER_ROOTS;
/// Maximum size of a certificate or a certificate signing request.
pub const CERTIFICATE: usize = 4 * 1024;
/// Maximum size of the cluster's encoded CA, which servers store and send to new servers.
pub const AUTHORITY: usize = 32 * 1024;
/// Maximum edges and relays that have timed out, but whose certificates are still accepted.
pub const LOST_MEMBERS: usize = 4096;
/// Maximum names of removed agents that are kept from joining again.
pub const EXCLUDED_NAMES: usize = 4096;
/// Maximum size of the keys with which one agent holds or waits for slots of reloads.
pub const RELOAD_SLOTS: u64 = 64 * 1024;
/// Maximum problems that one agent reports to the servers.
pub const EDGE_PROBLEMS: usize = 16;
/// Maximum size of the problem reports of all agents at one server.
pub const EDGE_REPORTS: usize = 4 * 1024 * 1024;
/// Maximum size of one agent's answer to a survey of traffic or files.
pub const SURVEY_ANSWER: usize = 256 * 1024;
/// Maximum size of all answers to one survey.
pub const SURVEY_ANSWERS: usize = 16 * 1024 * 1024;
/// Time for which a server waits for the answers to a survey.
pub const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum instances of one upstream that an agent lists in a survey.
pub const SURVEY_INSTANCES: usize = 250;
/// Maximum calls or files in a response about all agents.
pub const SURVEY_ROWS: usize = 5000;
/// Maximum agents that such a response names for one file, or as missing.
pub const SURVEY_NAMES: usize = 100;
/// Maximum join tokens of a cluster.
pub const JOIN_TOKENS: usize = 4096;
/// Maximum key ranges that an edge with policies replicates.
pub const HELD_RANGES: usize = 4096;
/// Maximum size of the keys that an edge with policies holds, counted as for the quota. The keys
/// have to fit into a [`PEER_FRAME`].
pub const HELD_KEYS: u64 = (PEER_FRAME - 4 * 1024 * 1024) as u64;
/// Maximum etcd users of a cluster.
pub const USERS: usize = 10_000;
/// Maximum etcd roles of a cluster.
pub const ROLES: usize = 10_000;
/// Maximum roles of one etcd user.
pub const ROLES_PER_USER: usize = 256;
/// Maximum permissions of one etcd role.
pub const PERMISSIONS: usize = 1024;
/// Maximum length of the name of an etcd user or role.
pub const ACCOUNT_NAME: usize = 256;
/// Maximum length of a password.
pub const PASSWORD: usize = 1024;
/// Lifetime of a login token since it was issued or last used.
pub const ACCESS_TOKEN_TTL: Duration = Duration::from_secs(300);
/// Maximum length of a login token or an ACL token that a client presents.
pub const ACCESS_TOKEN: usize = 1024;
/// Maximum login tokens in an agent's cache.
pub const LOGIN_TOKEN_CACHE: usize = 4096;
/// Maximum passwords that one agent hashes or verifies concurrently.
pub const HASHES_AT_ONCE: usize = 2;
/// Maximum passwords that are queued for hashing on one agent.
pub const HASHES_WAITING: usize = 64;
/// Maximum length of a regular expression in a filter, an event or a prepared query.
pub const PATTERN: usize = 4 * 1024;
/// Maximum size of a compiled regular expression.
pub const PATTERN_PROGRAM: usize = 1024 * 1024;
/// Maximum memory of all regular expressions of one request, with what they need for matching.
pub const PATTERN_BUDGET: usize = 4 * 1024 * 1024;
/// Maximum Unicode classes, negated classes and non-ASCII ranges in the case-insensitive regular
/// expressions of one request. Case folding takes milliseconds for each.
pub const PATTERN_FOLDS: usize = 32;
/// Maximum matching steps of a filter over all rows. Each byte of a tested value costs about one
/// step for each character of the regular expression, with repetitions expanded.
pub const PATTERN_STEPS: u64 = 500_000_000;
/// Maximum nesting of groups in a regular expression.
pub const PATTERN_DEPTH: u32 = 100;
/// Maximum length of a `?filter=` expression, or of a binding rule's selector.
pub const FILTER: usize = 16 * 1024;
/// Maximum nesting of parentheses and `not` in a filter expression.
pub const FILTER_DEPTH: usize = 100;
/// Maximum prepared queries of a cluster.
pub const QUERIES: usize = 4096;
/// Maximum prepared queries that have a `Regexp`.
pub const QUERY_PATTERNS: usize = 256;
/// Maximum memory of a prepared query's `Regexp`, with what it needs for matching. Every agent
/// keeps all of them compiled.
pub const QUERY_PATTERN_PROGRAM: usize = 256 * 1024;
/// Maximum length of a name that a prepared query template is filled in with.
pub const QUERY_NAME: usize = 1024;
/// Maximum entries of all lists and maps in one prepared query.
pub const QUERY_ITEMS: usize = 1024;
/// Maximum total length of the strings in one prepared query.
pub const QUERY: usize = 16 * 1024;
/// Number of recent user events that are kept (as in Consul).
pub const EVENTS: usize = 256;
/// Maximum size of a user event, counted as Consul's message for it (Consul's limit).
pub const EVENT: usize = 512;
/// Maximum length of a string in the autopilot configuration.
pub const AUTOPILOT_TAG: usize = 256;
/// Maximum ACL policies of a cluster.
pub const ACL_POLICIES: usize = 10_000;
/// Maximum ACL roles of a cluster.
pub const ACL_ROLES: usize = 10_000;
/// Maximum ACL tokens of a cluster.
pub const ACL_TOKENS: usize = 100_000;
/// Maximum records of imported tokens. Beyond it, the latest [`ACL_TOKENS`] are kept.
pub const IMPORTED_TOKENS: usize = 110_000;
/// Maximum auth methods of a cluster.
pub const ACL_AUTH_METHODS: usize = 1_000;
/// Maximum binding rules of a cluster.
pub const ACL_BINDING_RULES: usize = 10_000;
/// Maximum policies, roles or identities linked to one ACL token or role. Each kind is counted
/// separately.
pub const ACL_LINKS: usize = 256;
/// Maximum length of an ACL policy's rules text, or of an auth method's config.
pub const ACL_RULES: usize = 64 * 1024;
/// Maximum length of the description of an ACL policy, role, token, auth method or binding rule. It
/// also limits display names and bind names.
pub const ACL_DESCRIPTION: usize = 4 * 1024;
/// Maximum length of an ACL policy's name (Consul's limit).
pub const ACL_POLICY_NAME: usize = 128;
/// Maximum length of the name of an ACL role or an identity (Consul's limit), or of an auth method.
pub const ACL_ROLE_NAME: usize = 256;
/// Allowed range of an ACL token's TTL (Consul's limits).
pub const ACL_TTL: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(24 * 3600));
/// The maximum length of a JWT in bytes. Those with hundreds of groups have about 16 KiB.
pub const JWT: usize = 256 * 1024;

/// Maximum links to other datacenters.
pub const LINKS: usize = 32;
/// Maximum names in the `services` of a link.
pub const LINK_SERVICES: usize = 4096;
/// Maximum size of a linked datacenter's response, after decompression.
pub const LINK_RESPONSE: usize = 64 * 1024 * 1024;
/// Maximum size of a forwarded response that is held in memory: one to a write, or one whose
/// addresses are translated.
pub const LINK_BUFFERED: usize = 4 * 1024 * 1024;
/// Maximum JSON values in a linked catalog. Tiny values take far more memory than text.
pub const LINK_VALUES: usize = 5_000_000;
/// Maximum size of a string in a linked catalog, and of a list or map in one of its rows.
pub const LINK_FIELD: usize = 4 * 1024 * 1024;
/// The decoded rows of a linked catalog, without their text, may take this multiple of
/// [`LINK_RESPONSE`].
pub const LINK_DECODED_FACTOR: usize = 2;
/// Maximum nodes, instances and checks that one link replicates.
pub const LINK_ROWS: usize = 250_000;
/// Maximum size of the query that selects the services of a link. Proxies accept about 8 KiB.
pub const LINK_QUERY: usize = 6 * 1024;
/// Maximum links of other datacenters whose position an agent keeps between two requests.
pub const LINK_CURSORS: usize = 64;
/// Maximum changed nodes and instances that it keeps for each.
pub const LINK_CHANGES: usize = 10_000;
/// Maximum blocking queries that a server forwards over one link. Together with [`LINK_REQUESTS`],
/// they stay below the 200 connections that Consul allows a client.
pub const LINK_WAITERS: usize = 128;
/// Maximum other requests that a server forwards over one link at once.
pub const LINK_REQUESTS: usize = 64;
