//! Translates an error response into its cause and remedy. The API's own texts are Consul's and
//! etcd's, which clients compare, so they cannot be improved where they are written.

use http::StatusCode;

use remora_text::printable;
use remora_text::units::human_bytes;

/// Maximum number of characters that are quoted from a response.
const MAX_QUOTED: usize = 2000;
const TOKEN_FLAGS: &str = "--token, --token-file or REMORA_TOKEN";

/// Prefixes of messages that add nothing for a reader.
const NOISE: [&str; 3] = ["etcdserver: ", "mvcc: ", "Bad request: "];

/// Beginnings of messages, and the explanation that replaces them. The first match applies.
const KNOWN: [(&[&str], &str); 11] = [
    (
        &["ACL not found", "invalid auth token", "the token is invalid or has expired"],
        "the token is invalid, expired or deleted: check --token, --token-file and REMORA_TOKEN",
    ),
    (
        &["authentication failed"],
        "the user name or password is wrong: check REMORA_USER and REMORA_PASSWORD",
    ),
    (&["ACL support disabled"], "ACLs are not enabled: run `remora acl enable` first"),
    (
        &["ACL system must be bootstrapped"],
        "ACLs are enabled, but there is no token yet: run `remora acl bootstrap`",
    ),
    (
        &["Permission denied: ACL bootstrap no longer allowed"],
        // Provisioning scripts search for the first words.
        "ACL bootstrap no longer allowed: ACLs are already bootstrapped; if the management token \
         is lost, run `remora acl reset --data-dir DIR` on a server",
    ),
    (
        &["No cluster leader: this agent has not synced", "this agent has not synced"],
        "the agent has not synced with the cluster yet: `remora status` shows what it waits for",
    ),
    (
        &["No cluster leader", "no cluster leader", "no leader", "no quorum"],
        "the cluster has no leader, or this agent cannot reach it: a majority of the voting \
         servers must be alive; `remora status` shows which are unreachable",
    ),
    (
        &["rpc error making call", "request timed out", "context deadline exceeded"],
        "the leader did not confirm the request in time: a write may still take effect, so check \
         before you repeat it; `remora status` shows the state of the cluster",
    ),
    (
        &["database space exceeded", "no space: keys and leases"],
        "the storage quota, or a server's memory or disk, is full: `remora status` shows which; \
         delete keys, or raise the quota with `remora servers set --quota SIZE`",
    ),
    (
        &["request is too large", "grpc: received message larger than max"],
        "the request is too large: `limits.request` in the agent's config sets the limit",
    ),
    (
        &["this listener answers to"],
        "the agent does not accept this host name: use its IP address in --http-addr, or add the \
         name to its `http.hosts`",
    ),
];

/// A reason for a rejection that callers act on. Agents state it only as text.
#[derive(Debug, Clone, Copy)]
pub enum Reason {
    AuthDisabled,
    LeaseExists,
    /// The agent knows the token, which lacks a permission.
    MissingPermission,
    /// etcd's users are enabled, and the request has no credentials.
    NoUser,
    NothingRestored,
    RevokedToken,
    StaleKey,
    StaleRow,
    /// An election, an overload or a gateway's failure. The request may have taken effect.
    Unavailable,
    UnknownCheck,
    UnknownNode,
    UnknownParameter,
    WrongPassword,
}

impl Reason {
    pub(super) fn matches(self, status: StatusCode, message: &str) -> bool {
        let begins = |code: u16, text: &str| status == code && message.starts_with(text);
        match self {
            Reason::AuthDisabled => message.contains("authentication is not enabled"),
            Reason::LeaseExists => message.contains("lease already exists"),
            Reason::MissingPermission => begins(403, "Permission denied: token with AccessorID"),
            Reason::NoUser => status == 400 && message.ends_with("user name is empty"),
            Reason::NothingRestored => begins(503, "nothing was "),
            Reason::RevokedToken => begins(500, "Invalid Token: it was imported before"),
            Reason::StaleKey => status == 409 && message.contains("stale"),
            Reason::StaleRow => status == 409 && message.ends_with("index is stale"),
            Reason::Unavailable => {
                // Consul's API also has the status 500 for invalid input.
                let is_election = begins(500, "No cluster leader") || begins(500, "rpc error");
                is_election || matches!(status.as_u16(), 429 | 502..=504)
            }
            Reason::UnknownCheck => message.contains("Unknown check ID"),
            Reason::UnknownNode => message.contains("No node found with name"),
            Reason::UnknownParameter => begins(400, "the parameters are"),
            Reason::WrongPassword => status == 400 && message.contains("authentication failed"),
        }
    }
}

/// A response with a status other than 2xx, and what is known about its request.
pub(super) struct Rejection<'a> {
    /// The agent's address.
    pub(super) agent: &'a str,
    pub(super) path: &'a str,
    pub(super) has_token: bool,
    pub(super) status: StatusCode,
    pub(super) message: &'a str,
}

impl Rejection<'_> {
    pub(super) fn explain(&self) -> String {
        let message = NOISE.iter().fold(self.message.trim(), |message, noise| {
            message.strip_prefix(noise).unwrap_or(message)
        });
        // Only beginnings are compared, because the rest may quote a user's key or name.
        let begins = |texts: &[&str]| texts.iter().any(|text| message.starts_with(text));
        if let Some((_, explanation)) = KNOWN.iter().find(|(texts, _)| begins(texts)) {
            return (*explanation).to_owned();
        }
        let Rejection { agent, path, .. } = self;
        if begins(&["Permission denied", "permission denied", "user name is empty"]) {
            self.explain_denial(message)
        } else if let Some(explanation) = explain_size(message) {
            explanation
        } else if let Some(field) = unknown_field(message) {
            format!("the agent at {agent} runs an older release without `{field}`: upgrade it")
        } else if begins(&["Client sent an HTTP request to an HTTPS server"]) {
            format!("{agent} uses TLS: try {}", agent.replacen("http://", "https://", 1))
        } else if begins(&["Invalid URL path", "404 page not found"]) {
            format!(
                "the agent at {agent} does not serve {path}: it runs an older release, or is not a \
                 Remora agent; upgrade it, or check --http-addr"
            )
        } else if begins(&["[+]", "[-]"]) {
            let failed = message.lines().filter_map(|line| line.strip_prefix("[-]"));
            format!("the agent is not ready: {}; see `remora status`", quote(failed))
        } else if message.is_empty() || begins(&["<", "{"]) || self.is_reason_phrase(message) {
            self.explain_status()
        } else {
            format!("{}{}", quote(message.lines()), self.remedy(message))
        }
    }

    fn explain_denial(&self, message: &str) -> String {
        let detail = message.strip_prefix("Permission denied: ");
        let detail = detail.or_else(|| message.strip_prefix("permission denied: "));
        let detail = detail.and_then(|detail| detail.split(". The anonymous token is").next());
        let detail = match detail {
            Some(detail) => quote(detail.lines()),
            None if self.path.starts_with("/admin/") && !self.path.starts_with("/admin/agent/") => {
                "this command needs a management token, or etcd's role root".to_owned()
            }
            None => "the caller lacks a permission that this command needs".to_owned(),
        };
        let remedy = if self.has_token {
            "use another token, or extend its policies".to_owned()
        } else {
            format!("no token was given: specify one with {TOKEN_FLAGS}")
        };
        format!("permission denied: {detail}; {remedy}")
    }

    fn is_reason_phrase(&self, message: &str) -> bool {
        let phrase = message.trim_start_matches(self.status.as_str()).trim_start();
        self.status.canonical_reason().is_some_and(|reason| reason.eq_ignore_ascii_case(phrase))
    }

    /// Explains a response without a message of Remora's, such as the error page of a proxy.
    fn explain_status(&self) -> String {
        let Rejection { agent, path, .. } = self;
        match self.status.as_u16() {
            404 if self.message.is_empty() => {
                format!("{path} was not found at {agent}: check the name, and --http-addr")
            }
            401 | 403 => format!("{agent} denied access: check --http-addr, and {TOKEN_FLAGS}"),
            413 => format!("the request is too large for {agent}: check the limits of its proxy"),
            429 => format!("{agent} is overloaded: try again later"),
            502..=504 => format!(
                "{agent} is unavailable: if it is a proxy, check that the agent behind it is running; \
                 a write may have taken effect"
            ),
            _ => format!("{agent} does not respond like a Remora agent: check --http-addr"),
        }
    }

    /// Returns advice to append to a message that states only the cause.
    fn remedy(&self, message: &str) -> &'static str {
        const LISTS: [(&str, &str); 7] = [
            ("No such ACL policy", "; `remora acl policy list` lists the policies"),
            ("No such ACL role", "; `remora acl role list` lists the roles"),
            ("there is no agent", "; `remora members` lists the agents"),
            ("there is no server", "; `remora servers` lists the servers"),
            ("there is no join token", "; `remora join-token list` lists the tokens"),
            ("only servers handle", "; run the command there, or specify it with --http-addr"),
            ("no space: the disk", "; free space on the servers' `data_dir`"),
        ];
        match LISTS.iter().find(|(text, _)| message.starts_with(text)) {
            Some((_, remedy)) => remedy,
            None if self.status == StatusCode::TOO_MANY_REQUESTS => "; try again later",
            None => "",
        }
    }
}

/// Explains Consul's `Request body(N bytes) too large, max size: M bytes.`
fn explain_size(message: &str) -> Option<String> {
    let (size, rest) = message.strip_prefix("Request body(")?.split_once(" bytes) too large, ")?;
    let (max, rest) = rest.strip_prefix("max size: ")?.split_once(' ')?;
    let max: u64 = max.parse().ok()?;
    let sizes = format!("{} bytes, the limit is {max} ({})", printable(size), human_bytes(max));
    Some(if rest.contains("kv_max_value_size") {
        format!("the value is too large: {sizes}; raise `limits.value` in the agent's config")
    } else if rest.contains("txn_max_req_len") {
        format!("the transaction is too large: {sizes}; raise `limits.txn` in the agent's config")
    } else {
        format!("the request is too large: {sizes}; send less at once")
    })
}

/// Returns the field of a request that the agent does not know.
fn unknown_field(message: &str) -> Option<String> {
    let (field, _) = message.strip_prefix("the body: unknown field `")?.split_once('`')?;
    Some(printable(field))
}

/// Joins the lines of a response into one that is bounded and safe to print.
fn quote<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    let lines: Vec<&str> = lines.map(str::trim).filter(|line| !line.is_empty()).collect();
    printable(&lines.join(" ").chars().take(MAX_QUOTED).collect::<String>())
}

/// Returns the message of an error response: plain text, or the `message` field in etcd's JSON.
pub(super) fn body_message(body: &[u8]) -> String {
    #[derive(serde::Deserialize)]
    struct ErrorBody {
        message: String,
    }
    match serde_json::from_slice(body) {
        Ok(ErrorBody { message }) => message,
        // The proxy's responses begin with the program's name, as the printed error does.
        Err(_) => String::from_utf8_lossy(body).trim_start_matches("remora: ").to_owned(),
    }
}

#[cfg(test)]
mod tests;
