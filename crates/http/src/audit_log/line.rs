//! A line of the audit log. It is queued as raw data, and the log's thread turns it into JSON.

use std::collections::HashSet;
use std::ops::Not;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use serde::Serialize;

use remora_model::{KeyRange, limits};
use remora_telemetry::{Redactor, escape_line, truncate};

use super::AuditLog;
use super::entry::{Facts, Progress, RequestHead};

/// The status of a request that has ended without a response, as in nginx's log.
const NO_RESPONSE: u16 = 499;

/// The state of a request's record at the time of a line.
#[derive(Clone)]
pub(super) struct PendingLine {
    pub head: Arc<RequestHead>,
    pub time: SystemTime,
    pub facts: Facts,
    /// Copies, so that a queued line does not keep the buffer of its request alive.
    pub keys: Vec<KeyRange>,
    /// The keys of a lease or session. No edge is told them: the caller may not be allowed to.
    pub attached_keys: Vec<KeyRange>,
    pub progress: Progress,
}

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    from: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<&'a str>,
    #[serde(skip_serializing_if = "Not::not")]
    default_token: bool,
    method: String,
    path: String,
    #[serde(flatten)]
    facts: Facts,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    attached_keys: Vec<Arc<str>>,
    status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    grpc_status: Option<&'static str>,
    #[serde(skip_serializing_if = "Not::not")]
    abandoned: bool,
    allowed: bool,
}

impl PendingLine {
    pub(super) fn queue(mut self, log: &AuditLog) {
        // Anyone can cause such a line, and writes wait for it. Other lines stay complete, or a
        // caller could hide a key behind padding.
        if self.is_rejected() {
            self.abbreviate();
        }
        let size = self.size();
        let is_required = self.progress.may_write;
        let redactor = log.redactor.clone();
        log.output.push_deferred(size, is_required, move || self.into_json(&redactor));
    }

    /// Returns whether the request was denied or invalid.
    fn is_rejected(&self) -> bool {
        self.facts.is_denied
            || self.progress.status == Some(400)
            || self.progress.grpc_status == Some("INVALID_ARGUMENT")
    }

    fn abbreviate(&mut self) {
        let omitted = keep_first(&mut self.keys)
            + keep_first(&mut self.attached_keys)
            + keep_first(&mut self.facts.targets)
            + keep_first(&mut self.facts.leases);
        self.facts.omit(omitted);
        for range in self.keys.iter_mut().chain(&mut self.attached_keys) {
            range.key = abbreviated(&range.key);
            range.end = abbreviated(&range.end);
        }
        for target in &mut self.facts.targets {
            let short = abbreviated(target.as_bytes());
            *target = Arc::from(String::from_utf8_lossy(&short));
        }
    }

    /// Estimates the memory that the line holds.
    fn size(&self) -> usize {
        let head = self.head.method.len() + self.head.path.len();
        let keys = keys_size(&self.keys) + keys_size(&self.attached_keys);
        let slots = (self.keys.len() + self.attached_keys.len()) * size_of::<KeyRange>();
        size_of::<PendingLine>() + head + keys + slots + self.facts.size()
    }

    fn into_json(self, redactor: &Redactor) -> Vec<u8> {
        let PendingLine { head, time, mut facts, keys, attached_keys, progress } = self;
        facts.keys = redacted_keys(&keys, redactor);
        facts.targets = facts.targets.iter().map(|target| redactor.key(target).into()).collect();
        let line = Line {
            time: humantime::format_rfc3339_millis(time).to_string(),
            from: &head.from,
            certificate: head.certificate.as_deref(),
            default_token: facts.token.is_some() && !head.has_token && facts.login.is_none(),
            method: redactor.text(&head.method),
            path: head.routes.audited_path(&head.path, redactor),
            attached_keys: redacted_keys(&attached_keys, redactor),
            status: progress.status.unwrap_or(NO_RESPONSE),
            grpc_status: progress.grpc_status,
            abandoned: progress.is_abandoned || progress.status.is_none(),
            allowed: !facts.is_denied,
            facts,
        };
        (escape_line(&serde_json::to_string(&line).unwrap_or_default()) + "\n").into_bytes()
    }
}

/// Truncates a list of a rejected request. Returns the number of items that it removes.
fn keep_first<T>(items: &mut Vec<T>) -> usize {
    let omitted = items.len().saturating_sub(limits::AUDIT_REJECTED_KEYS);
    items.truncate(limits::AUDIT_REJECTED_KEYS);
    items.shrink_to_fit();
    omitted
}

fn abbreviated(key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&truncate(key, limits::AUDIT_REJECTED_KEY))
}

pub(super) fn keys_size(keys: &[KeyRange]) -> usize {
    keys.iter().map(|range| range.key.len() + range.end.len()).sum()
}

/// An edge may have a key twice: from the request, and as text from the server's report.
fn redacted_keys(keys: &[KeyRange], redactor: &Redactor) -> Vec<Arc<str>> {
    let texts: Vec<String> = keys.iter().map(range_text).collect();
    let mut known = HashSet::new();
    let distinct = texts.iter().filter(|text| known.insert(*text));
    distinct.map(|text| redactor.key(text).into()).collect()
}

/// Returns a key as text, or a range as `FIRST..END`.
pub(super) fn range_text(range: &KeyRange) -> String {
    let first = key_text(&range.key);
    if range.end.is_empty() { first } else { format!("{first}..{}", key_text(&range.end)) }
}

/// Returns a key as text. Bytes that are not UTF-8 become `\xNN`, so binary keys stay distinct.
fn key_text(key: &[u8]) -> String {
    let mut text = String::with_capacity(key.len());
    for chunk in key.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}
