//! `/livez` and `/readyz`: liveness and readiness of this process.

use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, Request};
use axum::response::{IntoResponse as _, Response};
use http::header::{ALLOW, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Method, StatusCode};
use tokio::time::Instant;

use remora_cluster::{
    Cluster, Consistency, OTHER_CLUSTER, OUT_OF_MEMORY, ReadError, STOPPED_APPLYING,
};
use remora_lifecycle::{Gate, Level, StatusEntry, Subject, TaskContext, subject};
use remora_state::AlarmKind;

use super::parts::AdminState;
use super::response::{Counted, TEXT, build_response};

/// How long a probe waits for a leader.
const LINEARIZABLE_TIMEOUT: Duration = Duration::from_secs(7);

/// How long a server that is not being updated fails `?startup` for lack of other servers. After
/// that, its clients need it for lookups.
const STARTUP_LEADER_WAIT: Duration = Duration::from_secs(20);

/// etcd's text for this error.
const NO_LEADER: &str = "etcdserver: request timed out";

const IN_PROGRESS: &str = "still in progress";

/// The only check that needs a leader.
const LINEARIZABLE: &str = "linearizable_read";

/// The check of `?startup` that lets a rolling update go on to the next server. It counts the
/// voters that the cluster is meant to have: `cluster.voters`, or all servers if there are fewer.
/// The longest-running server of a quorum passes at once, so that lookups stay available while
/// servers are missing.
const FAILURE_TOLERANCE: &str = "failure_tolerance";

/// The name of a check, and its error if it failed.
type Check = (&'static str, Option<String>);

/// When the agent began to serve.
#[derive(Clone, Copy)]
pub struct Started(pub Instant);

/// How a probe treats the checks that need a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeaderNeed {
    /// The probe waits for a leader.
    Required,
    /// There is no leader, and the probe fails without waiting.
    Missing,
    /// The probe only asks whether the agent serves lookups.
    Waived,
}

/// Decides for `?startup`, which a kubelet repeats each second. `may_waive`: this is a server that
/// has waited for the others, and no rolling update waits for it.
fn startup_need(has_leader: bool, may_waive: bool) -> LeaderNeed {
    match (has_leader, may_waive) {
        (true, _) => LeaderNeed::Required,
        (false, true) => LeaderNeed::Waived,
        (false, false) => LeaderNeed::Missing,
    }
}

pub async fn live(parts: AdminState, only: Option<Path<String>>, request: Request) -> Response {
    // An agent that waits for its cluster has no state to read yet, and a restart would not help.
    // etcd does not listen at all until then.
    let failure = match parts.cluster.read(Consistency::Local).await {
        Ok(_) | Err(ReadError::NotSynced) => None,
        Err(error) => Some(error.to_string()),
    };
    let checks = vec![("serializable_read", failure)];
    respond(checks, only, &request)
}

pub async fn ready(
    parts: AdminState,
    Extension(Started(started)): Extension<Started>,
    only: Option<Path<String>>,
    request: Request,
) -> Response {
    let status = parts.cluster.cluster_status();
    let is_server = status.raft.is_some();
    let is_startup = parameters(&request).any(|(name, _)| name == "startup");
    let may_waive =
        is_server && !parts.cluster.may_be_updating() && started.elapsed() >= STARTUP_LEADER_WAIT;
    let is_replaced = problem(&parts.context, OTHER_CLUSTER).is_some();
    let need = if is_excluded(&request, LINEARIZABLE) {
        LeaderNeed::Waived
    } else if is_replaced {
        LeaderNeed::Missing
    } else if is_startup {
        startup_need(status.leader.is_some(), may_waive)
    } else {
        LeaderNeed::Required
    };
    // Registering is a write, and lookups at a server do not depend on it.
    let may_be_unregistered = is_server && need == LeaderNeed::Waived && only.is_none();
    let gate = |gate: Gate| {
        let is_open = parts.context.readiness_gates.is_open(gate);
        match gate {
            Gate::Listening if parts.delayed_shutdown.has_begun() => {
                Some("the agent is stopping".to_owned())
            }
            // Its data may be arbitrarily old.
            Gate::Synced if is_open => problem(&parts.context, subject::REMOVED)
                .or_else(|| problem(&parts.context, OTHER_CLUSTER))
                .or_else(|| parts.cluster.has_deputy().then(|| STOPPED_APPLYING.to_owned())),
            // Gates do not close again, but an agent can lose its name or a right after its start.
            Gate::Registered if is_open => {
                problem(&parts.context, subject::NAME_CONFLICT).or_else(|| denial(&parts.context))
            }
            Gate::Registered if may_be_unregistered => refusal(&parts.context),
            _ if is_open => None,
            // A probe needs no token.
            Gate::Rendered => Some(list_unwritten(&parts.context, |_| "not written".to_owned())),
            _ => Some(closed_reason(&parts.context, gate)),
        }
    };
    let mut checks: Vec<Check> = Gate::ALL.iter().map(|g| (g.name(), gate(*g))).collect();
    let local = parts.cluster.read(Consistency::Local).await.err();
    checks.push(("serializable_read", local.map(|error| error.to_string())));
    // Without a leader this check takes up to `LINEARIZABLE_TIMEOUT`, so it is skipped for a probe
    // that excludes it.
    let is_requested = only.as_ref().is_none_or(|Path(only)| only == LINEARIZABLE);
    let failure = match need {
        // The read would wait for its own state in vain, and then blame the leader.
        LeaderNeed::Required if parts.cluster.has_deputy() => Some(STOPPED_APPLYING.to_owned()),
        LeaderNeed::Required if is_requested => linearizable(&parts.cluster).await,
        LeaderNeed::Missing => Some("no cluster leader".to_owned()),
        LeaderNeed::Required | LeaderNeed::Waived => None,
    };
    checks.push((LINEARIZABLE, failure));
    if is_startup && is_server && !may_waive {
        checks.push((FAILURE_TOLERANCE, parts.cluster.update_obstacle().await));
    }
    // etcd's learners serve no reads and are not ready. A standby serves everything, so it is
    // ready.
    checks.push(("non_learner", None));
    // Only on request: the agent must be ready before its app can start.
    if only.as_ref().is_some_and(|Path(only)| only == "instances") {
        let failure = || "a check of this agent's instances has not passed yet".to_owned();
        checks.push(("instances", (!parts.frontends.has_been_healthy()).then(failure)));
    }
    let corrupt = parts.cluster.snapshot().has_alarm(AlarmKind::Corrupt);
    checks.push(("data_corruption", corrupt.then(|| "alarm activated: CORRUPT".to_owned())));
    respond(checks, only, &request)
}

/// Explains why a gate is closed, with the first files that are not written yet, their status, and
/// how long they have had it.
pub fn closed_reason(context: &TaskContext, gate: Gate) -> String {
    if gate == Gate::Rendered {
        return list_unwritten(context, |entry| entry.text);
    }
    if gate == Gate::Registered
        && let Some(why) = refusal(context)
    {
        return why;
    }
    if gate == Gate::Synced {
        if let Some(why) =
            problem(context, OTHER_CLUSTER).or_else(|| problem(context, OUT_OF_MEMORY))
        {
            return why;
        }
        if let Some(entry) =
            context.status_board.get(subject::CLUSTER).filter(|it| it.level != Level::Ok)
        {
            // A probe's response has one line per check.
            return entry.text.replace('\n', " ");
        }
    }
    IN_PROGRESS.to_owned()
}

fn list_unwritten(context: &TaskContext, describe: impl Fn(StatusEntry) -> String) -> String {
    const MAX_LISTED: usize = 8;
    let mut unwritten = Vec::new();
    for (subject, entry) in context.status_board.entries() {
        let Subject::File(file) = Subject::parse(&subject) else { continue };
        if entry.level != Level::Ok {
            let seconds = entry.since.elapsed().as_secs();
            unwritten.push(format!("{file}: {} (for {seconds} s)", describe(entry)));
        }
    }
    if unwritten.is_empty() {
        return IN_PROGRESS.to_owned();
    }
    let listed =
        unwritten.iter().take(MAX_LISTED).map(String::as_str).collect::<Vec<_>>().join("; ");
    match unwritten.len().saturating_sub(MAX_LISTED) {
        0 => listed,
        more => format!("{listed} (and {more} more)"),
    }
}

/// Returns why the cluster refuses the agent's name or one of its services, if it does.
fn refusal(context: &TaskContext) -> Option<String> {
    problem(context, subject::NAME_CONFLICT).or_else(|| problem(context, subject::REGISTRATION))
}

/// Returns a refusal for lack of rights. One for lack of space must not make every agent unready.
fn denial(context: &TaskContext) -> Option<String> {
    problem(context, subject::REGISTRATION).filter(|why| why.starts_with("Permission denied"))
}

/// Returns the text of a subject's status entry, if it reports a failure.
fn problem(context: &TaskContext, subject: &str) -> Option<String> {
    let entry = context.status_board.get(subject)?;
    (entry.level == Level::Failed).then_some(entry.text)
}

async fn linearizable(cluster: &Cluster) -> Option<String> {
    let read = cluster.read(Consistency::Linearizable);
    match tokio::time::timeout(LINEARIZABLE_TIMEOUT, read).await {
        Ok(Err(ReadError::NoLeader | ReadError::NoQuorum)) | Err(_) => Some(NO_LEADER.to_owned()),
        Ok(outcome) => outcome.err().map(|error| error.to_string()),
    }
}

/// Responds as etcd does: with `ok`, or with every check and its error. `verbose` lists all checks.
fn respond(mut checks: Vec<Check>, only: Option<Path<String>>, request: &Request) -> Response {
    match *request.method() {
        Method::GET => {}
        Method::OPTIONS => return Extension(Counted).into_response(),
        _ => return not_allowed(),
    }
    if let Some(Path(only)) = only {
        checks.retain(|(name, _)| *name == only);
        if checks.is_empty() {
            return plain_text(StatusCode::NOT_FOUND, "404 page not found\n");
        }
    }
    checks.retain(|(name, _)| !is_excluded(request, name));
    let verbose = parameters(request).any(|(name, _)| name == "verbose");
    let (status, text) = render(&checks, verbose);
    plain_text(status, text)
}

fn is_excluded(request: &Request, check: &str) -> bool {
    parameters(request).any(|parameter| parameter == ("exclude", check))
}

fn parameters(request: &Request) -> impl Iterator<Item = (&str, &str)> {
    let query = request.uri().query().unwrap_or_default();
    query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

fn render(checks: &[Check], verbose: bool) -> (StatusCode, String) {
    let all_pass = checks.iter().all(|(_, failure)| failure.is_none());
    let lines: String = checks
        .iter()
        .map(|(name, failure)| match failure {
            None => format!("[+]{name} ok\n"),
            Some(failure) => format!("[-]{name} failed: {failure}\n"),
        })
        .collect();
    match (all_pass, verbose) {
        (true, false) => (StatusCode::OK, "ok\n".to_owned()),
        (true, true) => (StatusCode::OK, format!("{lines}ok\n")),
        (false, _) => (StatusCode::SERVICE_UNAVAILABLE, format!("{lines}\n")),
    }
}

fn not_allowed() -> Response {
    let mut response = plain_text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
    response
}

fn plain_text(status: StatusCode, text: impl Into<Body>) -> Response {
    let mut response = build_response(status, TEXT, text);
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
