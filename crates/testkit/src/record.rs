//! Code shared by the replay tests: rules for intended differences, the document that lists them,
//! and diffs.

mod difference;
mod rules;
mod table;

pub use difference::difference;
pub use rules::{Change, Rule, Rules};
pub use table::{Document, code};
