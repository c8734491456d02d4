//! The definition of a health check.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Digest, Health, limits};

/// The definition of a check. The catalog has those that were registered by API, with their
/// credentials encrypted, so that an agent without a disk can restore them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckDef {
    /// Unique on its node.
    pub id: Arc<str>,
    pub name: Arc<str>,
    pub notes: String,
    /// The checked instance. `None` for a check of the whole node.
    pub service_id: Option<Arc<str>>,
    pub kind: CheckKind,
    /// The status before the first result.
    pub initial: Health,
    pub flaps: Flaps,
    /// The maximum length of the output that is kept, in bytes.
    pub output_max: usize,
    /// Deregister the instance once the check has been critical for this long.
    pub deregister_after: Option<Duration>,
}

/// How many consecutive results change the status of a check. 0 counts as 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flaps {
    /// Good results until a bad check passes.
    pub rise: u32,
    /// Bad results until a good check turns to warning. None: it turns critical directly.
    pub warn: Option<u32>,
    /// Bad results until a good check turns critical.
    pub fall: u32,
}

/// How a check gets its results.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckKind {
    /// The app reports its status. The check turns critical if no report comes within `ttl`.
    Ttl { ttl: Duration },
    /// The agent probes the target at an interval.
    Probe { target: Box<Target>, interval: Duration, timeout: Duration },
    /// Has the combined status of the checks of another instance, or of a node.
    Alias {
        /// None: the agent's own node.
        node: Option<Arc<str>>,
        /// The instance's id. None: only the checks of the node itself.
        service: Option<Arc<str>>,
    },
    /// The agent's own heartbeat (Consul's `serfHealth`).
    Presence,
    /// Written through the catalog. No agent runs it.
    Static,
    /// Maintenance mode: critical as long as the check exists. No agent runs it.
    Maintenance,
    /// Passes while a session with this name exists on its node. From feature level 5 on.
    Session { name: Arc<str> },
    /// An alias that sees only what the token which registered it may read. From feature level 7
    /// on.
    RestrictedAlias {
        node: Option<Arc<str>>,
        service: Option<Arc<str>>,
        /// The digest of its secret. None: the anonymous token.
        token: Option<Box<Digest>>,
    },
}

/// The target of a probe. Addresses are `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    Http(HttpTarget),
    /// Passes if the target accepts a connection, and with `tls` completes a handshake.
    Tcp {
        address: String,
        tls: Option<TlsTarget>,
    },
    /// Passes unless the target reports that no socket listens there.
    Udp {
        address: String,
    },
    /// Calls `grpc.health.v1` for one service, or for the whole server if `service` is empty.
    Grpc {
        address: String,
        service: String,
        tls: Option<TlsTarget>,
    },
    /// Passes if the target acknowledges an HTTP/2 PING frame.
    H2Ping {
        address: String,
        tls: Option<TlsTarget>,
    },
    /// Runs a program with arguments: exit status 0 is passing, 1 is warning, any other is
    /// critical.
    Exec {
        argv: Vec<String>,
    },
    /// Passes while the file says that Kubernetes considers this pod ready. Only the config of an
    /// injected sidecar has this target, and it is never stored or sent.
    PodReadiness {
        path: PathBuf,
    },
}

/// The request of an HTTP probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpTarget {
    pub url: String,
    pub method: String,
    pub headers: BTreeMap<String, Vec<String>>,
    pub body: String,
    /// True if redirects are followed.
    pub redirects: bool,
    pub tls: TlsTarget,
}

/// How a probe verifies the certificate of its target.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsTarget {
    /// The name that the certificate must have, if it is not the host of the address.
    pub server_name: Option<String>,
    pub skip_verify: bool,
}

impl Default for Flaps {
    /// Changes the status with every result.
    fn default() -> Flaps {
        Flaps { rise: 1, warn: None, fall: 1 }
    }
}

impl HttpTarget {
    /// Returns a plain GET request.
    pub fn get(url: &str) -> HttpTarget {
        HttpTarget {
            url: url.to_owned(),
            method: "GET".to_owned(),
            headers: BTreeMap::new(),
            body: String::new(),
            redirects: true,
            tls: TlsTarget::default(),
        }
    }

    /// Returns the URL for readers of the catalog: with the password masked, as Go's clients show
    /// it.
    pub fn shown_url(&self) -> Cow<'_, str> {
        let start = self.url.find("://").map_or(0, |at| at + 3);
        let (scheme, rest) = self.url.split_at(start);
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let Some((login, host)) = authority.rsplit_once('@') else {
            return self.url.as_str().into();
        };
        match login.split_once(':') {
            Some((user, password)) if !password.is_empty() => {
                format!("{scheme}{user}:***@{host}{path}").into()
            }
            // A user name without a password is an API key.
            _ => format!("{scheme}***@{host}{path}").into(),
        }
    }
}

impl Target {
    fn to_empty(&self) -> Target {
        let address = String::new();
        match self {
            Target::Http(_) => Target::Http(HttpTarget::get("")),
            Target::Tcp { .. } => Target::Tcp { address, tls: None },
            Target::Udp { .. } => Target::Udp { address },
            Target::Grpc { .. } => Target::Grpc { address, service: String::new(), tls: None },
            Target::H2Ping { .. } => Target::H2Ping { address, tls: None },
            // The catalog lists a pod's readiness as a script, which every release can decode.
            Target::Exec { .. } | Target::PodReadiness { .. } => Target::Exec { argv: Vec::new() },
        }
    }
}

impl CheckKind {
    pub fn probe(target: Target, interval: Duration, timeout: Duration) -> CheckKind {
        CheckKind::Probe { target: Box::new(target), interval, timeout }
    }

    /// Returns the kind without what it checks, which no API shows for the checks that agents run.
    pub fn without_target(&self) -> CheckKind {
        match self {
            CheckKind::Probe { target, interval, timeout } => {
                CheckKind::probe(target.to_empty(), *interval, *timeout)
            }
            CheckKind::Alias { .. } | CheckKind::RestrictedAlias { .. } => {
                CheckKind::Alias { node: None, service: None }
            }
            CheckKind::Ttl { .. }
            | CheckKind::Presence
            | CheckKind::Static
            | CheckKind::Maintenance
            | CheckKind::Session { .. } => self.clone(),
        }
    }

    /// Returns whether the target may have a secret. Addresses and the rest of a URL are none,
    /// because the check's output has them.
    pub fn has_credentials(&self) -> bool {
        let CheckKind::Probe { target, .. } = self else { return false };
        match &**target {
            Target::Http(http) => {
                !http.headers.is_empty() || !http.body.is_empty() || http.url.contains('@')
            }
            Target::Exec { argv } => !argv.is_empty(),
            Target::Tcp { .. }
            | Target::Udp { .. }
            | Target::Grpc { .. }
            | Target::H2Ping { .. }
            | Target::PodReadiness { .. } => false,
        }
    }

    /// Returns roughly how many bytes the target takes in the log.
    pub fn weight(&self) -> usize {
        let CheckKind::Probe { target, .. } = self else { return 0 };
        match &**target {
            Target::Http(http) => {
                let values = http.headers.values().flatten().map(String::len).sum::<usize>();
                let names = http.headers.keys().map(String::len).sum::<usize>();
                http.url.len() + http.body.len() + names + values
            }
            Target::Exec { argv } => argv.iter().map(String::len).sum(),
            Target::Tcp { address, .. }
            | Target::Udp { address }
            | Target::Grpc { address, .. }
            | Target::H2Ping { address, .. } => address.len(),
            Target::PodReadiness { .. } => 0,
        }
    }
}

impl CheckDef {
    /// The id of the check that puts a node into maintenance.
    pub const NODE_MAINTENANCE: &str = "_node_maintenance";
    /// The id prefix of the check that puts an instance into maintenance. The instance's id
    /// follows.
    pub const SERVICE_MAINTENANCE: &str = "_service_maintenance:";
    /// The id of the check that takes a node out of service while its agent stops the app.
    pub const DRAINING: &str = "agentDraining";
    /// The same after `remora drain`, which precedes the stop of an app by its scheduler.
    pub const DRAINED: &str = "agentDrained";
    /// The name of the same check for a pod that is synced from Kubernetes.
    pub const TERMINATING: &str = "Terminating in Kubernetes";

    /// Returns whether this check withdraws an app that still serves until its scheduler stops it.
    pub fn is_drained(&self) -> bool {
        &*self.id == CheckDef::DRAINED || &*self.name == CheckDef::TERMINATING
    }

    /// Returns whether this is a maintenance check. An agent other than the node's own registers
    /// such a check through the catalog. The catalog has no check kinds, so the id is tested too.
    pub fn is_maintenance(&self) -> bool {
        self.kind == CheckKind::Maintenance
            || self.id.starts_with(CheckDef::SERVICE_MAINTENANCE)
            || &*self.id == CheckDef::NODE_MAINTENANCE
    }

    /// Returns a check of a node that is critical at first, and changes its status with every
    /// result.
    pub fn new(id: &str, name: &str, kind: CheckKind) -> CheckDef {
        CheckDef {
            id: id.into(),
            name: name.into(),
            notes: String::new(),
            service_id: None,
            kind,
            initial: Health::Critical,
            flaps: Flaps::default(),
            output_max: limits::CHECK_OUTPUT,
            deregister_after: None,
        }
    }

    /// Returns Consul's name for the kind.
    pub fn type_name(&self) -> &'static str {
        match &self.kind {
            CheckKind::Ttl { .. } => "ttl",
            CheckKind::Probe { target, .. } => match &**target {
                Target::Http(_) => "http",
                Target::Tcp { .. } => "tcp",
                Target::Udp { .. } => "udp",
                Target::Grpc { .. } => "grpc",
                Target::H2Ping { .. } => "h2ping",
                Target::Exec { .. } | Target::PodReadiness { .. } => "script",
            },
            CheckKind::Alias { .. } | CheckKind::RestrictedAlias { .. } => "alias",
            CheckKind::Maintenance => "maintenance",
            CheckKind::Session { .. } => "session",
            CheckKind::Presence | CheckKind::Static => "",
        }
    }
}

/// The output of a critical check that passed until its agent was lost, and has had no result since the
/// agent's return. Upstreams act on this text, so it must not change.
pub const UNCHECKED_SINCE_RETURN: &str = "Not checked yet since the agent returned";

/// Ends the output of a critical probe that has only timed out since it last passed. The output is
/// the one field of a check that reaches every release, and other datacenters too.
const ONLY_TIMEOUTS: &str = " (only timeouts since the check last passed)";

/// Returns whether a probe's output says that the instance is slow, and has not reported a failure.
pub fn has_only_timeouts(output: &str) -> bool {
    output.ends_with(ONLY_TIMEOUTS)
}

/// Ends the output of a probe that is not critical, from when it keeps its agent waiting until it
/// responds promptly again.
const SLOW: &str = " (the check responds slowly, or not at all)";

/// Returns whether a probe's output says that its instance is slow or silent.
pub fn is_check_silent(output: &str) -> bool {
    output.ends_with(SLOW) || has_only_timeouts(output)
}

/// Returns the output with or without the mark of a slow probe, whatever an app has put into it.
pub fn mark_slow(mut output: String, is_slow: bool) -> String {
    if is_slow {
        output.push_str(SLOW);
    } else if output.ends_with(SLOW) {
        output.push('\n');
    }
    output
}

/// Returns the output for which [`has_only_timeouts`] is as given, whatever an app has put into it.
pub fn mark_only_timeouts(mut output: String, only_timeouts: bool) -> String {
    if only_timeouts {
        output.push_str(ONLY_TIMEOUTS);
    } else if has_only_timeouts(&output) {
        output.push('\n');
    }
    output
}

/// Truncates the note of an app's TTL update to its beginning, and appends the total size (Consul's
/// format).
pub fn truncate_note(note: String) -> String {
    const MAX: usize = limits::CHECK_OUTPUT;
    if note.len() <= MAX {
        return note;
    }
    let head = &note[..note.floor_char_boundary(MAX)];
    format!("{head} ... (captured {MAX} of {} bytes)", note.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_in_a_url_is_masked() {
        for (url, shown) in [
            ("http://monitor:hunter2@h:80/a@b:c", "http://monitor:***@h:80/a@b:c"),
            ("https://u:p@ss@h?x", "https://u:***@h?x"),
            ("http://key@h/", "http://***@h/"),
            ("http://key:@h/", "http://***@h/"),
            ("http://h:80/a:b@c", "http://h:80/a:b@c"),
            ("nonsense", "nonsense"),
        ] {
            assert_eq!(HttpTarget::get(url).shown_url(), shown);
        }
    }

    #[test]
    fn no_output_of_an_app_passes_for_a_timeout() {
        let marked = mark_only_timeouts("slow".to_owned(), true);
        assert!(has_only_timeouts(&marked));
        assert!(!has_only_timeouts(&mark_only_timeouts(marked, false)));
    }

    #[test]
    fn a_long_note_keeps_its_beginning_and_says_how_long_it_was() {
        let short = "x".repeat(limits::CHECK_OUTPUT);
        assert_eq!(truncate_note(short.clone()), short);
        let cut = truncate_note("x".repeat(5000));
        assert_eq!(cut, format!("{short} ... (captured 4096 of 5000 bytes)"));
        // A character that the limit would split is removed as a whole.
        let cut = truncate_note(format!("{}é", "x".repeat(limits::CHECK_OUTPUT - 1)));
        assert!(cut.starts_with(&"x".repeat(limits::CHECK_OUTPUT - 1)));
        assert!(cut.contains(" ... (captured"));
    }
}
