//! The status board: each part of the agent reports its state, `status` shows it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use serde::Serialize;

use remora_model::{KeyRange, limits};

/// Ends the text of an entry that has a [`Detail`].
pub const DETAIL_HINT: &str = "(for details, run `remora status` on the agent's host)";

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
    /// Reaches logs, servers and callers who may read no key, so it must not quote a value.
    pub text: String,
    pub detail: Option<Arc<Detail>>,
    /// What the operator should do, or empty.
    pub advice: &'static str,
    /// When the entry got this level, text and advice.
    pub since: Instant,
}

/// A text that may quote values. It replaces an entry's text for callers who may read their keys.
pub struct Detail {
    pub text: String,
    /// The keys whose values the text may quote.
    pub keys: Vec<KeyRange>,
}

impl Detail {
    /// For a text of unknown origin, such as the output of a command.
    pub fn of_all_keys(text: String) -> Detail {
        Detail { text, keys: vec![KeyRange::prefix(&Default::default())] }
    }
}

impl fmt::Debug for Detail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Detail(redacted)")
    }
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
        self.insert(
            subject,
            StatusEntry { level, text, detail: None, advice, since: Instant::now() },
        );
    }

    /// Like [`StatusBoard::set`], with a text for callers who may read the keys behind it.
    pub fn set_with_detail(
        &self,
        subject: &str,
        level: Level,
        text: String,
        detail: Option<Arc<Detail>>,
    ) {
        self.insert(
            subject,
            StatusEntry { level, text, detail, advice: "", since: Instant::now() },
        );
    }

    fn insert(&self, subject: &str, entry: StatusEntry) {
        let mut entries = self.entries.lock();
        if let Some(old) = entries.get_mut(subject)
            && old.level == entry.level
            && old.text == entry.text
            && old.advice == entry.advice
        {
            old.detail = entry.detail;
            return;
        }
        if entries.len() >= limits::STATUS_ENTRIES && !entries.contains_key(subject) {
            return;
        }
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
