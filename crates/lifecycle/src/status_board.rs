//! The status board: each part of the agent reports its state, `status` shows it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use serde::Serialize;

use remora_model::limits;

/// The severity of a status entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Ok,
    /// Works, but needs attention: waiting for a key, an insecure listener.
    Warning,
    /// Does not work.
    Failed,
}

/// The state that a component reports for one subject.
#[derive(Debug, Clone)]
pub struct StatusEntry {
    pub level: Level,
    pub text: String,
    /// What the operator should do, or empty.
    pub advice: &'static str,
    /// When the entry got this level, text and advice.
    pub since: Instant,
}

/// The status entries of an agent, by subject. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct StatusBoard {
    entries: Arc<Mutex<BTreeMap<String, StatusEntry>>>,
}

impl StatusBoard {
    /// Sets the entry of a subject. `subject` is `part` or `part/thing`, for example
    /// `files//etc/nginx/upstreams.conf`. A full board ignores new subjects.
    pub fn set(&self, subject: &str, level: Level, text: impl Into<String>) {
        self.set_with_advice(subject, level, text.into(), "");
    }

    /// Like [`StatusBoard::set`], with a sentence that tells the operator what to do.
    pub fn set_with_advice(&self, subject: &str, level: Level, text: String, advice: &'static str) {
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.get(subject)
            && entry.level == level
            && entry.text == text
            && entry.advice == advice
        {
            return;
        }
        if entries.len() >= limits::STATUS_ENTRIES && !entries.contains_key(subject) {
            return;
        }
        let entry = StatusEntry { level, text, advice, since: Instant::now() };
        entries.insert(subject.to_owned(), entry);
    }

    pub fn clear(&self, subject: &str) {
        self.entries.lock().remove(subject);
    }

    /// Sets a warning while there is a problem, and clears the subject otherwise.
    pub fn warn_or_clear(&self, subject: &str, problem: Option<impl Into<String>>) {
        match problem {
            Some(text) => self.set(subject, Level::Warning, text),
            None => self.clear(subject),
        }
    }

    pub fn get(&self, subject: &str) -> Option<StatusEntry> {
        self.entries.lock().get(subject).cloned()
    }

    pub fn contains(&self, subject: &str) -> bool {
        self.entries.lock().contains_key(subject)
    }

    /// Returns all entries, ordered by subject.
    pub fn entries(&self) -> Vec<(String, StatusEntry)> {
        self.entries.lock().clone().into_iter().collect()
    }
}
