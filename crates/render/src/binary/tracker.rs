//! Carries binary strings past the Jinja engine, whose output is text, and records their misuse.
//!
//! The engine converts objects to text in many places, none of which can fail or has access to the
//! rendering. A rendering runs on one thread, so its record is local to the thread.

use std::cell::RefCell;
use std::collections::VecDeque;

use bytes::Bytes;
use minijinja::{Error, Output};

use super::{Binary, Origin};
use crate::error::fail;

/// The number of binary strings that an error names as its possible cause.
const MAX_SUSPECTS: usize = 4;

/// What one rendering did with binary strings.
#[derive(Default)]
pub(crate) struct Record {
    /// The bytes that take the place of the engine's next write.
    pending: Option<Bytes>,
    /// The first one that was used as a text.
    refused: Option<Origin>,
    /// The last ones that were read.
    suspects: VecDeque<Origin>,
}

thread_local! {
    static RECORD: RefCell<Record> = RefCell::default();
}

/// Runs a rendering, and returns its record.
pub(crate) fn track<T>(render: impl FnOnce() -> T) -> (T, Record) {
    RECORD.set(Record::default());
    let result = render();
    (result, RECORD.take())
}

pub(super) fn record_read(binary: &Binary) {
    let origin = binary.origin.clone();
    RECORD.with_borrow_mut(|record| {
        record.suspects.retain(|known| *known != origin);
        record.suspects.push_front(origin);
        record.suspects.truncate(MAX_SUSPECTS);
    });
}

/// Makes the rendering fail.
pub(super) fn refuse(binary: &Binary) {
    RECORD.with_borrow_mut(|record| {
        record.refused.get_or_insert_with(|| binary.origin.clone());
    });
}

/// Returns an error if a binary string was used as a text.
pub(crate) fn check() -> Result<(), Error> {
    RECORD.with_borrow(Record::refusal).map_or(Ok(()), |what| Err(fail(what)))
}

/// Writes the bytes to the file. Fails if the engine captures its output, as in a macro.
pub(crate) fn write(out: &mut Output<'_>, binary: &Binary) -> Result<(), Error> {
    RECORD.with_borrow_mut(|record| record.pending = Some(binary.bytes.clone()));
    out.write_str("?")?;
    if take_pending().is_some() {
        refuse(binary);
    }
    check()
}

/// Returns the bytes that the file gets in place of the current write.
pub(crate) fn take_pending() -> Option<Bytes> {
    RECORD.with_borrow_mut(|record| record.pending.take())
}

impl Record {
    /// Returns the error if a binary string was used as a text.
    pub(crate) fn refusal(&self) -> Option<String> {
        let what = self.refused.as_ref()?.refusal();
        Some(format!(
            "{what}, so it can only be encoded, hashed, or written as it is outside of macros and \
             `set` blocks"
        ))
    }

    /// Adds the binary strings that were read to an error. The engine's own errors, such as "value
    /// is not a string", do not say which value they mean.
    pub(crate) fn explain(&self, what: String) -> String {
        let suspects = self.suspects.iter().map(Origin::refusal);
        suspects.fold(what, |what, suspect| format!("{what}; {suspect}"))
    }
}
