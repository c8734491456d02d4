//! Keeps the values of keys out of what files and reloads report.
//!
//! Anything that a template computes may be a value: the text of an error, but also the name of a
//! key, a service or a file. So is the output of a command. None of this is filtered. It goes into
//! the detail of a message, which no formatting shows.

use std::fmt;
use std::sync::Arc;

use remora_lifecycle::{DETAIL_HINT, Detail};
use remora_model::KeyRange;

/// The state of a file or a reload, for operators. `Display` and `Debug` omit the detail.
#[derive(Clone, PartialEq, Eq)]
pub struct Message {
    public: String,
    detail: Option<String>,
    /// True if the detail may quote a file on the disk. That may be of an earlier run of the agent,
    /// so nobody knows from which keys it was made.
    may_quote_files: bool,
}

impl Message {
    /// `text` must consist of constants, counts and what the config specifies.
    pub(super) fn public(text: impl Into<String>) -> Message {
        Message { public: text.into(), detail: None, may_quote_files: false }
    }

    /// Adds the text that replaces the public one for those who may read the keys.
    pub(super) fn with_detail(self, detail: impl Into<String>) -> Message {
        let detail = Some(detail.into()).filter(|detail| *detail != self.public);
        Message { detail, ..self }
    }

    /// Marks the detail as made by something that can read any file of the host.
    pub(super) fn quoting_files(self) -> Message {
        Message { may_quote_files: true, ..self }
    }

    /// Changes both texts alike. `change` must add only what is public.
    pub(super) fn map(self, change: impl Fn(&str) -> String) -> Message {
        Message { public: change(&self.public), detail: self.detail.as_deref().map(change), ..self }
    }

    /// Puts a computed name, such as that of a file, before the detail.
    pub(super) fn about(self, name: &str) -> Message {
        let detail = format!("{name:?}: {}", self.reveal());
        self.with_detail(detail)
    }

    /// Appends another message.
    pub(super) fn and(self, other: &Message) -> Message {
        let public = format!("{}; {}", self.public, other.public);
        let detail = format!("{}; {}", self.reveal(), other.reveal());
        let may_quote_files = self.may_quote_files || other.may_quote_files;
        Message { public, detail: None, may_quote_files }.with_detail(detail)
    }

    /// Returns the most helpful text. It may contain values.
    pub fn reveal(&self) -> &str {
        self.detail.as_deref().unwrap_or(&self.public)
    }

    /// Returns the public text, without the hint where the detail is.
    pub fn summary(&self) -> &str {
        &self.public
    }

    /// Returns the detail for the status board. `keys` are those that the rendering has read.
    pub(super) fn detail(&self, keys: &[KeyRange]) -> Option<Arc<Detail>> {
        let text = self.detail.clone()?;
        // An error also quotes its template and the agent's environment. Every caller may read all
        // of no keys, so an empty list would make those public.
        if self.may_quote_files || keys.is_empty() {
            return Some(Arc::new(Detail::of_all_keys(text)));
        }
        Some(Arc::new(Detail { text, keys: keys.to_vec() }))
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.public)?;
        if self.detail.is_some() {
            write!(f, " {DETAIL_HINT}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
