//! `/livez` and `/readyz`: liveness and readiness of this process.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, State};
use http::header::{ALLOW, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Method, Request, Response, StatusCode};

use remora_cluster::{Cluster, Consistency, ReadError};
use remora_lifecycle::{Gate, Level, TaskContext};
use remora_state::AlarmKind;

use super::{AdminParts, TEXT, build_response};

/// How long a probe waits for a leader.
const LINEARIZABLE_TIMEOUT: Duration = Duration::from_secs(7);

/// etcd's text for this error.
const NO_LEADER: &str = "etcdserver: request timed out";

/// The only check that needs a leader.
const LINEARIZABLE: &str = "linearizable_read";

/// The status entries of an agent that is refused its name, and of its registrations.
const NAME: &str = "cluster/name";
const REGISTRATION: &str = "presence";

/// The name of a check, and its error if it failed.
type Check = (&'static str, Option<String>);

pub async fn live(
    State(parts): State<Arc<AdminParts>>,
    only: Option<Path<String>>,
    request: Request<Body>,
) -> Response<Body> {
    // An agent that waits for its cluster has no state to read yet, and a restart would not help.
    // etcd does not listen at all until then.
    let failure = match parts.cluster.read(Consistency::Local).await {
        Ok(_) | Err(ReadError::NotSynced) => None,
        Err(error) => Some(error.to_string()),
    };
    let checks = vec![("serializable_read", failure)];
    respond(&parts, checks, only, &request)
}

pub async fn ready(
    State(parts): State<Arc<AdminParts>>,
    only: Option<Path<String>>,
    request: Request<Body>,
) -> Response<Body> {
    let gate = |gate: Gate| {
        let is_open = parts.context.readiness_gates.is_open(gate);
        // Gates do not close again, but an agent can lose its name after its start.
        let conflict = || problem(&parts.context, NAME).filter(|_| gate == Gate::Registered);
        if is_open { conflict() } else { Some(closed_reason(&parts.context, gate)) }
    };
    let mut checks: Vec<Check> = Gate::ALL.iter().map(|g| (g.name(), gate(*g))).collect();
    let local = parts.cluster.read(Consistency::Local).await.err();
    checks.push(("serializable_read", local.map(|error| error.to_string())));
    // Without a leader this check takes up to `LINEARIZABLE_TIMEOUT`, so it is skipped for a probe
    // that excludes it.
    let is_requested = only.as_ref().is_none_or(|Path(only)| only == LINEARIZABLE)
        && !is_excluded(&request, LINEARIZABLE);
    let failure = if is_requested { linearizable(&parts.cluster).await } else { None };
    checks.push((LINEARIZABLE, failure));
    // etcd's learners serve no reads and are not ready. A standby serves everything, so it is
    // ready.
    checks.push(("non_learner", None));
    let corrupt = parts.cluster.snapshot().has_alarm(AlarmKind::Corrupt);
    checks.push(("data_corruption", corrupt.then(|| "alarm activated: CORRUPT".to_owned())));
    respond(&parts, checks, only, &request)
}

/// Explains why a gate is closed, with the first files that are not written yet, their status, and
/// how long they have had it.
pub fn closed_reason(context: &TaskContext, gate: Gate) -> String {
    const MAX_LISTED: usize = 8;
    if gate == Gate::Registered
        && let Some(why) = problem(context, NAME).or_else(|| problem(context, REGISTRATION))
    {
        return why;
    }
    let unwritten: Vec<String> = context
        .status_board
        .entries()
        .into_iter()
        .filter(|(_, entry)| gate == Gate::Rendered && entry.level != Level::Ok)
        .filter_map(|(subject, entry)| {
            let file = subject.strip_prefix("files/")?;
            let seconds = entry.since.elapsed().as_secs();
            (!file.starts_with("reload/"))
                .then(|| format!("{file}: {} (for {seconds} s)", entry.text))
        })
        .collect();
    if unwritten.is_empty() {
        return "the gate is closed".to_owned();
    }
    let listed =
        unwritten.iter().take(MAX_LISTED).map(String::as_str).collect::<Vec<_>>().join("; ");
    match unwritten.len().saturating_sub(MAX_LISTED) {
        0 => listed,
        more => format!("{listed} (and {more} more)"),
    }
}

/// Returns the text of a subject's status entry, if it reports a failure.
fn problem(context: &TaskContext, subject: &str) -> Option<String> {
    let mut entries = context.status_board.entries().into_iter();
    let entry = entries.find(|(known, entry)| known == subject && entry.level == Level::Failed);
    entry.map(|(_, entry)| entry.text)
}

async fn linearizable(cluster: &Cluster) -> Option<String> {
    let read = cluster.read(Consistency::Linearizable);
    match tokio::time::timeout(LINEARIZABLE_TIMEOUT, read).await {
        Ok(Err(ReadError::NoLeader | ReadError::NoQuorum)) | Err(_) => Some(NO_LEADER.to_owned()),
        Ok(outcome) => outcome.err().map(|error| error.to_string()),
    }
}

/// Responds as etcd does: with `ok`, or with every check and its error. `verbose` lists all checks.
fn respond(
    parts: &AdminParts,
    mut checks: Vec<Check>,
    only: Option<Path<String>>,
    request: &Request<Body>,
) -> Response<Body> {
    match *request.method() {
        Method::GET => {}
        Method::OPTIONS => {
            parts.requests.count("web", StatusCode::OK);
            return Response::new(Body::empty());
        }
        _ => return not_allowed(parts),
    }
    if let Some(Path(only)) = only {
        checks.retain(|(name, _)| *name == only);
        if checks.is_empty() {
            return nosniff(build_response(
                parts,
                StatusCode::NOT_FOUND,
                TEXT,
                "404 page not found\n",
            ));
        }
    }
    checks.retain(|(name, _)| !is_excluded(request, name));
    let verbose = parameters(request).any(|(name, _)| name == "verbose");
    let (status, text) = render(&checks, verbose);
    nosniff(build_response(parts, status, TEXT, text))
}

fn is_excluded(request: &Request<Body>, check: &str) -> bool {
    parameters(request).any(|parameter| parameter == ("exclude", check))
}

fn parameters(request: &Request<Body>) -> impl Iterator<Item = (&str, &str)> {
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

fn not_allowed(parts: &AdminParts) -> Response<Body> {
    let status = StatusCode::METHOD_NOT_ALLOWED;
    let mut response = build_response(parts, status, TEXT, "Method Not Allowed\n");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
    nosniff(response)
}

fn nosniff(mut response: Response<Body>) -> Response<Body> {
    let nosniff = HeaderValue::from_static("nosniff");
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, nosniff);
    response
}
