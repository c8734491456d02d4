//! The audit log: one line of JSON per request, with the caller, the request, and whether it was
//! allowed.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use http::{HeaderMap, Request, Response, StatusCode};
use serde::Serialize;

use crate::telemetry::{Counter, Metrics};

/// The name that stands for standard output.
const STDOUT: &str = "-";
/// Interval at which the log checks whether its file was moved away, as `logrotate` does.
const REOPEN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Most keys of one request that are listed.
const KEYS: usize = 32;
/// gRPC's `PERMISSION_DENIED` and `UNAUTHENTICATED`.
const DENIED: [&[u8]; 2] = [b"7", b"16"];

/// The log of all listeners. A response waits until its line is written.
#[derive(Clone)]
pub struct AuditLog {
    output: Arc<Mutex<Output>>,
    /// True if the last line could not be written.
    is_failing: Arc<AtomicBool>,
    /// Requests whose line could not be written.
    lost: Counter,
}

enum Output {
    Stdout,
    File { path: PathBuf, file: File, looked: Instant },
}

/// The line of a request under way. It is in the request's extensions, where the APIs add who the
/// caller is, and what the request's path doesn't tell.
#[derive(Clone)]
pub struct AuditEntry {
    line: Arc<Mutex<Line>>,
    log: AuditLog,
}

#[derive(Serialize)]
struct Line {
    time: String,
    from: Arc<str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<Arc<str>>,
    /// The accessor id of the token, which is no secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    method: String,
    /// Without the query, which may hold a token.
    path: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keys: Vec<String>,
    status: u16,
    allowed: bool,
}

impl AuditLog {
    /// Opens the log at a path; `-` is standard output.
    pub fn open(path: &Path, metrics: &Metrics) -> io::Result<AuditLog> {
        let output = if path == Path::new(STDOUT) { Output::Stdout } else { Output::open(path)? };
        let help = "Requests whose line in the audit log could not be written";
        let lost = metrics.register("audit_log_lost", help, Counter::default());
        let (output, is_failing) = (Arc::new(Mutex::new(output)), Arc::default());
        Ok(AuditLog { output, is_failing, lost })
    }

    /// Begins the line of a request, and adds it to its extensions.
    pub(super) fn entry<B>(&self, from: &Arc<str>, request: &mut Request<B>) -> AuditEntry {
        let line = Arc::new(Mutex::new(Line {
            time: humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
            from: from.clone(),
            user: None,
            token: None,
            method: request.method().to_string(),
            path: request.uri().path().to_owned(),
            keys: Vec::new(),
            status: 0,
            allowed: true,
        }));
        let entry = AuditEntry { line, log: self.clone() };
        request.extensions_mut().insert(entry.clone());
        entry
    }

    fn write(&self, text: &[u8]) {
        let written = self.output.lock().unwrap_or_else(PoisonError::into_inner).write(text);
        // Each outage is logged once, not each line that is lost.
        let was_failing = self.is_failing.swap(written.is_err(), Ordering::Relaxed);
        match written {
            Err(error) => {
                self.lost.inc();
                if !was_failing {
                    tracing::error!(%error, "the audit log cannot be written: lines are lost");
                }
            }
            Ok(()) if was_failing => tracing::info!("the audit log is written again"),
            Ok(()) => {}
        }
    }
}

impl Output {
    fn open(path: &Path) -> io::Result<Output> {
        let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        Ok(Output::File { path: path.to_owned(), file, looked: Instant::now() })
    }

    fn write(&mut self, text: &[u8]) -> io::Result<()> {
        if let Output::File { path, file, looked } = self
            && looked.elapsed() >= REOPEN_CHECK_INTERVAL
        {
            *looked = Instant::now();
            let there = fs::metadata(&*path).map(|there| (there.dev(), there.ino())).ok();
            let own = file.metadata()?;
            if there != Some((own.dev(), own.ino())) {
                *self = Output::open(&path.clone())?;
            }
        }
        match self {
            Output::Stdout => io::stdout().lock().write_all(text),
            Output::File { file, .. } => file.write_all(text),
        }
    }
}

impl AuditEntry {
    fn line(&self) -> MutexGuard<'_, Line> {
        self.line.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes the line, now that the request has been answered.
    pub(super) fn write<B>(&self, response: &Response<B>) {
        let mut line = self.line();
        line.status = response.status().as_u16();
        line.allowed &= !is_denial(response.status(), response.headers());
        let mut text = serde_json::to_vec(&*line).unwrap_or_default();
        drop(line);
        text.push(b'\n');
        self.log.write(&text);
    }

    pub fn set_user(&self, name: Arc<str>) {
        self.line().user = Some(name);
    }

    pub fn set_token(&self, accessor: String) {
        self.line().token = Some(accessor);
    }

    /// Adds a key, or a range as `FIRST..END`.
    pub fn add_keys(&self, key: &[u8], end: &[u8]) {
        let mut line = self.line();
        if line.keys.len() < KEYS {
            let key = String::from_utf8_lossy(key);
            line.keys.push(match end {
                [] => key.into_owned(),
                end => format!("{key}..{}", String::from_utf8_lossy(end)),
            });
        }
    }

    /// Records that the caller lacks a permission, where the response's status doesn't say so.
    pub fn deny(&self) {
        self.line().allowed = false;
    }
}

fn is_denial(status: StatusCode, headers: &HeaderMap) -> bool {
    let refused =
        [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN, StatusCode::MISDIRECTED_REQUEST];
    let grpc = headers.get("grpc-status").map(|code| code.as_bytes());
    refused.contains(&status) || grpc.is_some_and(|code| DENIED.contains(&code))
}
