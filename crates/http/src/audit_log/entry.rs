//! The audit record of one request, from which its lines are made.

use std::collections::{BTreeSet, HashSet};
use std::ops::Not;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use remora_model::{KeyRange, LeaseId, limits};

use super::AuditLog;
use super::line::PendingLine;
use crate::routes::Routes;

tokio::task_local! {
    pub(super) static CURRENT: AuditEntry;
}

/// The record of a request under way. The code that authenticates, authorizes and proposes adds to
/// it through [`AuditEntry::record`], so a handler need not pass it on.
#[derive(Clone)]
pub struct AuditEntry(Arc<Mutex<Record>>);

/// The properties of a request that are known when it arrives.
pub(super) struct RequestHead {
    pub from: Arc<str>,
    pub certificate: Option<Arc<str>>,
    pub method: String,
    /// Without the query, which may hold a token.
    pub path: String,
    pub has_token: bool,
    pub routes: Routes,
}

pub(super) struct Record {
    /// None on a server without a log, which keeps the record only to report it to an edge.
    log: Option<AuditLog>,
    /// The content of the next line.
    pub line: PendingLine,
    key_bytes: usize,
    /// Ordered, because a comparison of long keys costs far less than their hashes.
    known_keys: BTreeSet<KeyRange>,
    known_leases: HashSet<i64>,
}

/// The results of handling a request.
#[derive(Default, Clone, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Facts {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<Arc<str>>,
    /// The accessor id of the token, which is no secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The user that the request tries to log in as.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login: Option<Arc<str>>,
    /// The accessor id of the token that a login has created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new_token: Option<String>,
    /// The keys as text, in a line or a report. Until then they are in [`PendingLine::keys`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<Arc<str>>,
    /// True if one of the keys is a range.
    #[serde(skip_serializing_if = "Not::not")]
    pub range: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys_omitted: Option<usize>,
    /// The objects other than keys that the request changes, each as `KIND:NAME`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub targets: Vec<Arc<str>>,
    /// Decimal, as in etcd's JSON API.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub leases: Vec<String>,
    #[serde(skip)]
    pub is_denied: bool,
}

impl Facts {
    /// Counts keys, targets or leases that are left out.
    pub(super) fn omit(&mut self, count: usize) {
        if count > 0 {
            *self.keys_omitted.get_or_insert(0) += count;
        }
    }

    /// Returns the bytes of the targets and leases.
    pub(super) fn size(&self) -> usize {
        let targets = self.targets.iter().map(|target| target.len());
        targets.chain(self.leases.iter().map(String::len)).sum()
    }
}

/// The stages that a request has reached.
#[derive(Default, Clone)]
pub(super) struct Progress {
    /// The request may change the state, so its line must not be dropped.
    pub may_write: bool,
    pub has_proposed: bool,
    pub is_abandoned: bool,
    pub status: Option<u16>,
    pub grpc_status: Option<&'static str>,
    /// The record has changed since its last line, or has none yet.
    pub is_unlogged: bool,
    /// The keys and the verdict do not apply to the lines after the next one.
    pub is_operation_over: bool,
}

impl AuditEntry {
    pub(super) fn new(log: Option<AuditLog>, head: RequestHead) -> AuditEntry {
        let line = PendingLine {
            head: Arc::new(head),
            time: SystemTime::now(),
            keys: Vec::new(),
            facts: Facts::default(),
            progress: Progress { is_unlogged: true, ..Progress::default() },
            attached_keys: Vec::new(),
        };
        AuditEntry(Arc::new(Mutex::new(Record {
            log,
            line,
            key_bytes: 0,
            known_keys: BTreeSet::new(),
            known_leases: HashSet::new(),
        })))
    }

    /// Calls `change` with the entry of the request that is being handled, if it is audited.
    pub fn record(change: impl FnOnce(&AuditEntry)) {
        let _ = CURRENT.try_with(change);
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock()
    }

    /// Sets the caller: a user's name, the accessor id of a token, or neither.
    pub fn set_caller(&self, user: Option<Arc<str>>, token: Option<String>) {
        let mut record = self.lock();
        record.line.facts.user = user;
        record.line.facts.token = token;
    }

    pub fn set_login(&self, user: &str) {
        self.lock().line.facts.login = Some(user.into());
    }

    pub fn set_new_token(&self, accessor: String) {
        self.lock().line.facts.new_token = Some(accessor);
    }

    pub fn add_key(&self, key: &[u8]) {
        self.lock().add_key(key);
    }

    /// Adds a key, or a range as `FIRST..END`.
    pub fn add_range(&self, range: &KeyRange) {
        let mut record = self.lock();
        record.line.facts.range |= !range.end.is_empty();
        record.add_range(copy(&range.key, &range.end));
    }

    /// Adds a key that is deleted or released with the lease or session that the request ends.
    pub fn add_attached_key(&self, key: &[u8]) {
        let mut record = self.lock();
        if record.reserve(key.len()) {
            record.line.attached_keys.push(copy(key, &[]));
        }
    }

    pub fn add_target(&self, target: String) {
        let mut record = self.lock();
        if record.reserve(target.len()) {
            record.line.facts.targets.push(target.into());
        }
    }

    pub fn add_lease(&self, id: LeaseId) {
        let mut record = self.lock();
        if record.known_leases.len() >= limits::AUDIT_STREAM_LEASES {
            record.known_leases.clear();
        }
        if !id.is_none() && record.known_leases.insert(id.0) {
            record.line.facts.leases.push(id.0.to_string());
            record.line.progress.is_unlogged = true;
        }
    }

    /// Records that the caller lacks a permission or valid credentials.
    pub fn deny(&self) {
        let mut record = self.lock();
        record.line.progress.is_unlogged |= !record.line.facts.is_denied;
        record.line.facts.is_denied = true;
    }

    /// Records that a command is proposed, so it may be applied even if the client disconnects.
    pub fn set_proposed(&self) {
        self.lock().line.progress.has_proposed = true;
    }

    /// Returns true if the client has disconnected, so that the response reaches nobody.
    pub fn is_abandoned(&self) -> bool {
        self.lock().line.progress.is_abandoned
    }

    /// Ends one operation of a stream that has many, such as the creation of a watch. Once the
    /// response has begun, each gets a line of its own.
    pub fn end_operation(&self) {
        let mut record = self.lock();
        record.line.progress.is_operation_over = true;
        if record.line.progress.status.is_some() {
            record.set_time();
            record.write();
        }
    }
}

fn copy(key: &[u8], end: &[u8]) -> KeyRange {
    KeyRange { key: Bytes::copy_from_slice(key), end: Bytes::copy_from_slice(end) }
}

impl Record {
    pub(super) fn add_key(&mut self, key: &[u8]) {
        self.add_range(copy(key, &[]));
    }

    fn add_range(&mut self, range: KeyRange) {
        if !self.known_keys.contains(&range) && self.reserve(range.key.len() + range.end.len()) {
            self.known_keys.insert(range.clone());
            self.line.keys.push(range);
            self.line.progress.is_unlogged = true;
        }
    }

    /// Returns whether the line has room for a key. If not, the key is counted.
    fn reserve(&mut self, len: usize) -> bool {
        if self.key_bytes + len > limits::AUDIT_KEY_BYTES {
            self.line.facts.omit(1);
            return false;
        }
        self.key_bytes += len;
        true
    }

    /// Queues a line, unless the last one has everything.
    pub(super) fn write(&mut self) {
        if !std::mem::take(&mut self.line.progress.is_unlogged) {
            return;
        }
        if let Some(log) = &self.log {
            self.line.clone().queue(log);
        }
        self.line.facts.leases.clear();
        if std::mem::take(&mut self.line.progress.is_operation_over) {
            let Facts { user, token, .. } = std::mem::take(&mut self.line.facts);
            self.line.facts = Facts { user, token, ..Facts::default() };
            self.line.keys.clear();
            self.key_bytes = 0;
            self.known_keys.clear();
        }
    }

    /// Sets the time of a stream's next line, which is not the time when the stream began.
    pub(super) fn set_time(&mut self) {
        self.line.time = SystemTime::now();
    }
}
