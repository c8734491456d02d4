//! Which constant each row of docs/reference/limits.md describes.

use remora_model::limits;

use super::{Limit, Notations};

macro_rules! limits {
    ($($constant:ident $title:literal)*) => {
        vec![$(Limit {
            constant: stringify!($constant),
            title: $title,
            notations: limits::$constant.notations(),
        }),*]
    };
}

pub fn documented() -> Vec<Limit> {
    limits! {
        KEY "Key length"
        KV_VALUE "Value written through `/v1/kv`"
        KV_TXN "Body of `/v1/txn`"
        ETCD_REQUEST "etcd request"
        TXN_OPS "Operations per transaction"
        TXN_NESTING "Nesting of etcd transactions"
        TXN_TOTAL_OPS "Comparisons and operations, including nested transactions"
        TXN_RESPONSE "Keys and values in a transaction's response"
        TXN_SCAN_PASSES "Full scans of all keys per transaction"
        TXN_SCAN "Keys scanned in addition to those"
        QUOTA "Total size of keys, leases and sessions"
        QUOTA_RANGE "Configurable quota"
        HISTORY_AGE "Key history"
        ALARMS "Active etcd alarms"
        NODE_NAME "Node name"
        SERVICE_NAME "Service name or ID"
        TAGS "Tags per instance"
        TAG_BYTES "Total size of an instance's tags"
        ADDRESS "Address of an instance or node"
        TAGGED_ADDRESSES "Tagged addresses per instance or node"
        SERVICE_PORTS "Named ports per instance"
        ATTRIBUTES "Total size of named ports, locality and socket path"
        META_PAIRS "`meta` pairs per instance or node"
        META_KEY "`meta` key"
        META_VALUE "`meta` value"
        KUBERNETES_RESPONSE "Page or event of synced EndpointSlices"
        INSTANCES_PER_AGENT "Instances per agent"
        CHECKS_PER_AGENT "Checks per agent"
        CATALOG_CHECKS "Checks per registration"
        CHECK_NAME "Check name or ID"
        CHECK_NOTES "Check notes"
        CHECK_TARGET "Check address, request or command"
        CHECK_OUTPUT "Check output"
        CHECK_INTERVAL "Minimum check interval"
        PROBES_IN_FLIGHT "Concurrent checks per agent"
        LEASE_TTL_MIN "Minimum lease TTL"
        LEASE_TTL_MAX "Maximum lease TTL"
        SESSION_TTL "Session TTL"
        LOCK_DELAY_MIN "Minimum lock delay"
        LOCK_DELAY_MAX "Maximum lock delay"
        AGENT_RESTART_GRACE "Downtime of an agent after a clean stop"
        CONNECTIONS "Connections per listener"
        HTTP2_STREAMS "Concurrent requests per HTTP/2 connection"
        HTTP_HEADERS "Request line and headers"
        HTTP_BODY "Request body, unless another limit applies"
        JSON_OBJECTS "Objects in a JSON body"
        JSON_VALUES "Values in a JSON body"
        QUERY_PARAMETERS "Query parameters of a Consul read"
        HTTP_HEADER_TIMEOUT "Time to send the headers"
        HTTP_BODY_TIMEOUT "Time to send a body or gRPC message"
        HTTP_IDLE "Idle time of an HTTP connection"
        HTTP_HALF_CLOSE_TIMEOUT "Response time after the client half-closes"
        HTTP_DRAIN "Time for open requests at shutdown"
        HTTP_STOP_GRACE "Time for streams and slow clients at shutdown"
        LEADER_TIMEOUT "Time that a request waits for a leader"
        INCOMPLETE_BODIES "Partly received bodies per agent"
        REQUEST_MEMORY_DIVISOR "Share of memory for large requests in progress"
        REQUEST_SMALL "Request size exempt from that budget"
        RESPONSE_MEMORY_DIVISOR "Share of memory for each of two budgets for unsent responses"
        RESPONSE_SMALL "Response size exempt from both budgets"
        RESPONSE_MEDIUM "Response size in the first budget"
        RESPONSE_RATE "Minimum that a client reads per second"
        CLI_RESPONSE "Response to a `remora` command"
        PEM_FILE "Certificate or key file"
        CRL_FILE "Revocation list file"
        TLS_HANDSHAKE "TLS handshake"
        WAITERS "Blocking queries and stream subscriptions per agent"
        WAIT_MAX "`wait` of a blocking query"
        WATCHES_PER_STREAM "etcd watches per stream, plus one per KiB of keys"
        WATCHES "etcd watches per agent, counted the same way"
        FORWARDED_UNANSWERED "Unanswered requests of a stream that an edge forwards"
        STREAM_SUBJECTS "Services, keys and prefixes per `/v1/watch`"
        STREAM_WAIT_MAX "`wait` of `/v1/watch`"
        MONITORS "Clients of `/v1/agent/monitor`"
        MONITOR_LINES "Log lines queued per monitor"
        EVENT "User event"
        EVENTS "Events in `/v1/event/list`"
        FILTER "Filter expression"
        FILTER_DEPTH "Nesting of a filter"
        PATTERN "Regular expression"
        PATTERN_PROGRAM "Compiled regular expression"
        PATTERN_DEPTH "Nesting of its groups"
        PATTERN_BUDGET "All compiled expressions of a filter, selector or event"
        PATTERN_FOLDS "Case-insensitive Unicode or negated classes in them"
        PATTERN_STEPS "Size of a filter's regular expressions times the bytes tested"
        QUERIES "Prepared queries"
        QUERY_PATTERNS "Prepared queries with a `Regexp`"
        QUERY "Size of a prepared query"
        QUERY_ITEMS "Entries in its lists and maps"
        QUERY_PATTERN_PROGRAM "Its compiled `Regexp`"
        QUERY_NAME "Name passed to a query template"
        DNS_QUERY "DNS query"
        DNS_CONNECTIONS "TCP connections"
        DNS_CONNECTIONS_PER_SOURCE "TCP connections per client address"
        DNS_IDLE "Idle time of a TCP connection"
        DNS_FORWARDS "Concurrent forwarded queries"
        DNS_FORWARDS_PER_SOURCE "Concurrent forwarded queries per client address"
        DNS_PIPELINE "Concurrent forwarded queries per TCP connection"
        DNS_FORWARD_TIMEOUT "Response time of one name server"
        DNS_FORWARD "Response time of all name servers"
        DNS_ALIASES "Host names resolved per response"
        CONNECTIONS "Client connections per upstream"
        PROXY_PENDING "Requests queued for an instance"
        PROXY_TRIES "Instances tried per request or connection"
        PROXY_REPLAY "Request body that can be resent if unprocessed"
        CONFIGURABLE_MAX "Highest `retry_on.max_body`"
        PROXY_FALLBACKS "Fallbacks per upstream"
        PROXY_FALLBACK_TRIES "Instances tried if there is a fallback"
        PROXY_SERVICES "Services behind one `\"*\"` listener"
        INSTANCE_SERIES_PER_SERVICE "Instances with their own metrics, per service"
        INSTANCE_SERIES_PER_AGENT "Instances with their own metrics, per agent"
        PROXY_PASSES "Passes of a request through one listener"
        PROXY_RESOLVE "Time to resolve an instance's host name"
        PROXY_HTTP2_HEADERS "Headers or trailers from an HTTP/2 instance"
        PROXY_UDP_BUFFER "Receive buffer per UDP socket"
        PROXY_UDP_QUEUE "Each of a UDP listener's two queues"
        RENDERED_FILE "Rendered file, or text that a function builds"
        TEMPLATE_FUEL "Evaluation steps, plus one per 64 bytes of data"
        TEMPLATE_READS "Keys, prefixes and services per template"
        TEMPLATE_DEPTH "Nesting of blocks and macro calls"
        TEMPLATE_SYNTAX_DEPTH "Chained operators, filters and `elif` branches in Jinja"
        TEMPLATE_VALUE_DEPTH "Nesting of a value assigned to a `namespace`"
        TEMPLATE_NAMESPACE_PARENTS "Namespaces that contain other namespaces"
        NESTED_KEYS "Nesting in `explode`, `to_env` and `to_properties`"
        RENDER_ROUNDS "Dependent reads in `remora render`"
        PREFIX_FILES "Files per prefix or `for_each`"
        RENDERED_DIRECTORY "All files of one `for_each`"
        CHECK_TIMEOUT "Run time of a `check` command"
        RELOAD_TIMEOUT "Run time of a `reload` command"
        COMMAND_OUTPUT "Output of either command"
        NEIGHBOURS "Files that `check` can include from a read-only directory"
        DEFINITION_LABELS "Labels per block in a service definition file"
        DEFINITION_PATH "Full path of a key in that file"
        USERS "etcd users"
        ROLES "etcd roles"
        ROLES_PER_USER "Roles per user"
        PERMISSIONS "Permissions per role"
        ACCOUNT_NAME "etcd user or role name"
        PASSWORD "Password"
        HASHES_WAITING "Password checks queued per server"
        ACCESS_TOKEN "Token in a request"
        ACL_TOKENS "ACL tokens"
        ACL_POLICIES "ACL policies"
        ACL_ROLES "ACL roles"
        ACL_AUTH_METHODS "Auth methods"
        ACL_BINDING_RULES "Binding rules"
        ACL_LINKS "Policies, roles or identities per token or role, each"
        ACL_RULES "Rules of a policy"
        ACL_DESCRIPTION "Description"
        ACL_POLICY_NAME "Policy name"
        ACL_ROLE_NAME "ACL role or identity name"
        ACL_TTL "`ExpirationTTL` of a token"
        JWT "JWT"
        SERVERS "Voters and standbys"
        RELAY_DEPTH "Relays between a server and an edge"
        PEER_CONNECTIONS "Connections from other agents, per server or relay"
        PEER_UNAUTHENTICATED_PER_SOURCE "Agents joining concurrently from one address"
        RELAYED_CONNECTIONS "Connections to servers through one relay"
        JOIN_TOKENS "Join tokens, including expired ones"
        JOIN_TOKEN_SERVICES "Services per join token"
        LOST_MEMBERS "Unreachable edges and relays that can return with their certificate"
        HELD_KEYS "Size of the keys on an edge with policies"
        HELD_RANGES "Keys and prefixes that such an edge follows"
        JWT_KEYS "Keys in a JWT issuer's key set"
        JWT_LOGINS_WAITING "Logins waiting for an issuer's new key"
        BACKUP "Backup file"
        BACKUP_UNPACKED "Uncompressed backup"
        SNAPSHOT "Cluster state plus the backup being restored"
        RESTORES "Concurrent restores through an agent's `/v1/snapshot`"
        STAGING_IDLE "Pause in the upload of a restore"
        DOWNLOADS "Concurrent backup downloads per agent"
        DOWNLOAD_STALL_TIMEOUT "Pause in a download"
        EXPORT_TIMEOUT "Time for a server to prepare a backup for an edge"
        OUTPUT_QUEUE "Lines queued for a log's reader"
        LOGGED_TEXT "Path or method in audit logs, access logs and traces"
        AUDIT_KEY_BYTES "Keys and targets in an audit line, before escaping"
        AUDIT_REJECTED_KEYS "Entries per list in the audit line of a denied or invalid request"
        AUDIT_REJECTED_KEY "Length of each such entry"
        AUDIT_REPORT "Keys that a server reports for an edge's audit log"
    }
}

/// Ranges of settings, and timings, which the page of their feature states.
pub const DOCUMENTED_ELSEWHERE: &str = "\
    CONFIGURABLE_MAX TXN_OPS_MAX HISTORY_AGE_RANGE SESSION_FACTOR PROXY_RETRIES SPANS SPANS_MAX \
    ACCESS_TOKEN_TTL AUDIT_STALL_TIMEOUT TLS_RELOAD_INTERVAL";

/// Caches, queues, chunks and the protocol between agents: nothing that a user plans for.
pub const INTERNAL: &str = "\
    RECENT_LOCK_GRANTS \
    ETCD_MESSAGE_ROOM SCANS EXPORT_CATCH_UP BACKUP_CHUNK BACKUP_CHUNK_TIMEOUT TXN_DEPTH \
    COMMAND_DEPTH RESPONSE_MEASURED RESPONSE_CHUNK RESPONSE_LAG TUNNEL_STREAM_WINDOW \
    TUNNELS_DRAINING HTTP2_FRAME HTTP2_HEADER_FRAMES HPACK_TABLE REJECTED_BODY_DRAIN \
    TLS_SHUTDOWN MONITOR_TEXT CONTROL_REQUESTS GZIP_MIN GZIP_BLOCKING GZIP_MEMORY \
    STREAM_HEARTBEAT RESPONSE_CACHE RESPONSE_CACHE_SHARDS PEER_FRAME PEER_IN_FLIGHT RESOLVE \
    PEER_HANDSHAKES REJECTED_JOINS NAME_RIVALS PEER_UNAUTHENTICATED_FRAME \
    PEER_UNAUTHENTICATED_TIMEOUT PEER_CONNECT PEER_HELLO PEER_SHUTDOWN ACCEPT_PAUSE \
    RELAYED_CONNECTIONS_PER_EDGE KEEP_ALIVES READS READ_INDEX_REQUESTS JOIN_TIMEOUT \
    PROPOSALS_IN_FLIGHT STATUS_SIGNALS BATCH_COMMANDS LOG_COMMAND SNAPSHOT_SECTION RESTORE_CHUNK \
    SNAPSHOT_CHUNK RING_ENTRIES RING_BYTES TOMBSTONES TOMBSTONE_AGE EVENT_CACHE RECENT_REVISIONS \
    RECENT_BYTES FORMER_INSTANCES PROBE_RESULTS REGISTRATION_QUEUE REGISTRATION_COMMAND \
    ACCEPT_RETRY RECENT_CHANGES CHANGED_SERVICES DNS_BATCH DNS_ANSWER_CACHE DNS_SOURCES \
    DNS_STALE DNS_EXTRAS DNS_SILENT DNS_FORWARD_CACHE POOL_IDLE PROXY_REFUSED \
    BACKGROUND_PROCESSES LOGGED_OUTPUT AUDIT_STREAM_LEASES AUDIT_ABANDONED_WRITES NOTIFY_QUEUE \
    REPEATS STATUS_ENTRIES HEALTH_CHANGES CHAIN CERTIFICATE AUTHORITY LOGIN_TOKEN_CACHE \
    HASHES_AT_ONCE AUTOPILOT_TAG";
