//! A simple model of the key space: maps and a clock, without the product's code.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A key with the fields of both APIs. etcd's API doesn't show `flags`, `holder` and `locks`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Key {
    pub value: String,
    pub create: i64,
    pub modified: i64,
    pub version: i64,
    pub lease: i64,
    pub flags: u64,
    pub holder: Option<String>,
    pub locks: u64,
}

/// All keys, by name.
pub type Keys = BTreeMap<String, Key>;

/// A session of Consul's API.
#[derive(Debug, Clone)]
pub struct Session {
    pub external: bool,
    pub deletes: bool,
    pub delay: u64,
    pub ttl: Option<u64>,
    /// When the session expires, unless it is renewed.
    pub ends: Option<Duration>,
}

/// A lease of etcd's API.
#[derive(Debug, Clone)]
pub struct Lease {
    pub ttl: u64,
    pub ends: Duration,
}

/// The state that the agents are expected to have.
#[derive(Clone)]
pub struct Model {
    pub now: Duration,
    pub revision: i64,
    pub keys: Keys,
    /// The keys as they were at each revision.
    pub past: BTreeMap<i64, Keys>,
    pub sessions: BTreeMap<String, Session>,
    pub leases: BTreeMap<i64, Lease>,
    /// Lock delays: until when a key can't be acquired.
    pub delays: BTreeMap<String, Duration>,
    /// True if the check on the external node passes; `None` if the check doesn't exist.
    pub check_passes: Option<bool>,
    written: BTreeSet<String>,
    recreated: BTreeSet<String>,
}

/// How a write changes the session that holds the key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lock {
    Keep,
    Take(String),
    Free,
}

impl Model {
    pub fn new() -> Model {
        Model {
            now: Duration::ZERO,
            revision: 1,
            keys: Keys::new(),
            past: BTreeMap::from([(1, Keys::new())]),
            sessions: BTreeMap::new(),
            leases: BTreeMap::new(),
            delays: BTreeMap::new(),
            check_passes: None,
            written: BTreeSet::new(),
            recreated: BTreeSet::new(),
        }
    }

    /// Commits all writes since the last commit as one revision, with one event per key.
    pub fn commit(&mut self) {
        let next = self.revision + 1;
        let before = &self.past[&self.revision];
        let mut changed = false;
        for key in std::mem::take(&mut self.written) {
            let old = before.get(&key);
            let kept = old.filter(|_| !self.recreated.contains(&key));
            if let Some(new) = self.keys.get_mut(&key) {
                new.modified = next;
                new.create = kept.map_or(next, |old| old.create);
                new.version = kept.map_or(1, |old| old.version + 1);
            }
            changed |= old.is_some() || self.keys.contains_key(&key);
        }
        self.recreated.clear();
        if changed {
            self.revision = next;
            self.past.insert(next, self.keys.clone());
        }
    }

    pub fn modified(&self, key: &str) -> i64 {
        self.keys.get(key).map_or(0, |key| key.modified)
    }

    pub fn remove(&mut self, key: &str) {
        if self.keys.remove(key).is_some() {
            self.written.insert(key.to_owned());
            self.recreated.insert(key.to_owned());
        }
    }

    pub fn remove_tree(&mut self, prefix: &str) -> usize {
        let gone: Vec<String> =
            self.keys.keys().filter(|key| key.starts_with(prefix)).cloned().collect();
        gone.iter().for_each(|key| self.remove(key));
        gone.len()
    }

    /// Writes a row. This counts as a change even if the row is the same as before.
    pub fn put(&mut self, key: &str, row: Key) {
        let create = self.keys.get(key).map_or(self.revision + 1, |old| old.create);
        let row = Key { create, modified: self.revision + 1, ..row };
        self.keys.insert(key.to_owned(), row);
        self.written.insert(key.to_owned());
    }

    fn blank() -> Key {
        Key {
            value: String::new(),
            create: 0,
            modified: 0,
            version: 0,
            lease: 0,
            flags: 0,
            holder: None,
            locks: 0,
        }
    }

    /// Applies a put of Consul's API, which detaches the key from its lease. A put that changes
    /// nothing isn't a write.
    pub fn write(&mut self, key: &str, value: &str, flags: u64, lock: Lock) {
        let old = self.keys.get(key).cloned();
        let mut new = old.clone().unwrap_or_else(Model::blank);
        (new.value, new.flags, new.lease) = (value.to_owned(), flags, 0);
        match lock {
            Lock::Keep => {}
            Lock::Free => new.holder = None,
            Lock::Take(session) => {
                if new.holder.as_ref() != Some(&session) {
                    (new.holder, new.locks) = (Some(session), new.locks + 1);
                }
            }
        }
        if old.as_ref() != Some(&new) {
            self.put(key, new);
        }
    }

    /// Applies a put of etcd's API, which keeps the fields that etcd doesn't know.
    pub fn etcd_put(&mut self, key: &str, value: Option<&str>, lease: Option<i64>) {
        let mut new = self.keys.get(key).cloned().unwrap_or_else(Model::blank);
        if let Some(value) = value {
            new.value = value.to_owned();
        }
        if let Some(lease) = lease {
            new.lease = lease;
        }
        self.put(key, new);
    }

    pub fn is_delayed(&self, key: &str) -> bool {
        self.delays.contains_key(key)
    }

    pub fn end_session(&mut self, id: &str) {
        let Some(session) = self.sessions.remove(id) else { return };
        let held: Vec<(String, Key)> = self
            .keys
            .iter()
            .filter(|(_, row)| row.holder.as_deref() == Some(id))
            .map(|(key, row)| (key.clone(), row.clone()))
            .collect();
        for (key, row) in held {
            match session.deletes {
                true => self.remove(&key),
                false => self.put(&key, Key { holder: None, ..row }),
            }
            if session.delay > 0 {
                self.delays.insert(key, self.now + Duration::from_secs(session.delay));
            }
        }
    }

    pub fn end_lease(&mut self, id: i64) -> bool {
        let attached = self.keys.iter().filter(|(_, row)| row.lease == id);
        let attached: Vec<String> = attached.map(|(key, _)| key.clone()).collect();
        attached.iter().for_each(|key| self.remove(key));
        self.leases.remove(&id).is_some()
    }

    /// Sets the status of the check on the external node; `None` if the node was removed. Unless
    /// the check passes, the sessions that depend on it end.
    pub fn set_check(&mut self, check_passes: Option<bool>) {
        self.check_passes = check_passes;
        if check_passes != Some(true) {
            let external = self.sessions.iter().filter(|(_, session)| session.external);
            let ended: Vec<String> = external.map(|(id, _)| id.clone()).collect();
            ended.iter().for_each(|id| self.end_session(id));
        }
    }

    /// Returns when sessions, leases and lock delays expire, earliest first.
    fn ends(&self) -> Vec<Duration> {
        let sessions = self.sessions.values().filter_map(|session| session.ends);
        let leases = self.leases.values().map(|lease| lease.ends);
        let mut ends: Vec<Duration> =
            sessions.chain(leases).chain(self.delays.values().copied()).collect();
        ends.sort();
        ends
    }

    /// Returns the next expiry, if it isn't after `until`.
    pub fn next_end(&self, until: Duration) -> Option<Duration> {
        self.ends().into_iter().find(|end| *end <= until)
    }

    /// Returns whether something expires so close to `moment` that the order of events is
    /// undefined.
    pub fn has_expiry_near(&self, moment: Duration, margin: Duration) -> bool {
        self.ends().iter().any(|end| end.abs_diff(moment) < margin)
    }

    /// Expires everything that is due at `now`, each in a revision of its own.
    pub fn advance_to(&mut self, now: Duration) {
        while let Some(end) = self.next_end(now) {
            self.now = end;
            let over = |ends: Option<Duration>| ends.is_some_and(|ends| ends <= end);
            if let Some((id, _)) = self.leases.iter().find(|(_, lease)| over(Some(lease.ends))) {
                let id = *id;
                self.end_lease(id);
            } else if let Some((id, _)) = self.sessions.iter().find(|(_, s)| over(s.ends)) {
                let id = id.clone();
                self.end_session(&id);
            } else {
                self.delays.retain(|_, until| *until > end);
            }
            self.commit();
        }
        self.now = now;
    }
}
