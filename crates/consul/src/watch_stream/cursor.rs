//! The position of an event stream, and its form as an event id. Pure.

use std::fmt;

use remora_go::strconv::parse_uint;
use remora_model::{Index, Revision};
use remora_state::State;

/// The position up to which all events were sent. Catalog and keys have separate counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cursor {
    pub index: Index,
    pub revision: Revision,
    /// `None` if the client gave a plain index, which is taken to be of the current lineage.
    lineage: Option<u64>,
}

impl Cursor {
    pub const BEGINNING: Cursor = Cursor { index: 0, revision: 0, lineage: None };

    pub fn of(state: &State) -> Cursor {
        let lineage = Some(state.identity().lineage);
        Cursor { index: state.index(), revision: state.revision(), lineage }
    }

    /// Parses the output of `Display`, or the plain index of a catalog response.
    pub fn parse(text: &str) -> Option<Cursor> {
        let mut parts = text.split('-');
        let index = parse_uint(parts.next()?).ok()?;
        let Some(revision) = parts.next() else {
            return Some(Cursor { index, ..Cursor::BEGINNING });
        };
        let revision = Revision::try_from(parse_uint(revision).ok()?).ok()?;
        let lineage = parts.next()?;
        // `from_str_radix` accepts a sign.
        let hex = !lineage.is_empty() && lineage.bytes().all(|byte| byte.is_ascii_hexdigit());
        let lineage = u64::from_str_radix(lineage, 16).ok().filter(|_| hex)?;
        parts.next().is_none().then_some(Cursor { index, revision, lineage: Some(lineage) })
    }

    /// Returns whether the position is valid in this state. A restore invalidates it.
    pub fn is_valid_in(self, state: &State) -> bool {
        self.lineage.is_none_or(|lineage| lineage == state.identity().lineage)
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cursor { index, revision, lineage } = self;
        write!(f, "{index}-{revision}-{:x}", lineage.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_round_trips() {
        let place = Cursor { index: 12, revision: 7, lineage: Some(0xabc) };
        assert_eq!(place.to_string(), "12-7-abc");
        assert_eq!(Cursor::parse("12-7-abc"), Some(place));
        assert_eq!(Cursor::parse("12"), Some(Cursor { index: 12, revision: 0, lineage: None }));
        for text in ["", "-", "12-", "12-7", "12-7-", "12-7-abc-", "+1", "1-+2-3", "1-2-+3", "x"] {
            assert_eq!(Cursor::parse(text), None, "{text:?}");
        }
    }
}
