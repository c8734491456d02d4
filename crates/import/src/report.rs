//! The report with which an import ends: what was copied, what was not and why, what differs.

use std::collections::BTreeMap;

use serde::Serialize;

use remora_text::printable;

/// Maximum number of names that are printed for one reason. `--json` has all.
const MAX_NAMES: usize = 10;

#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub kinds: Vec<Tally>,
    /// The names of what is left out by design, by reason. These do not fail the import.
    not_copied: BTreeMap<String, Vec<String>>,
    /// The names of what should be equal on both sides and is not, by reason.
    differences: BTreeMap<String, Vec<String>>,
    /// What the operator has to know or do next.
    notes: Vec<String>,
    /// True if the cluster could not be read for the comparison.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub not_compared: bool,
}

#[derive(Debug, Serialize)]
pub struct Tally {
    pub kind: &'static str,
    pub copied: usize,
    pub unchanged: usize,
}

impl Report {
    /// Counts one kind of data, such as `keys`. `unchanged` ones were in the cluster already.
    pub(super) fn tally(&mut self, kind: &'static str, copied: usize, unchanged: usize) {
        self.kinds.push(Tally { kind, copied, unchanged });
    }

    /// Records that something, such as `session 1f2e`, is left out by design.
    pub(super) fn skip(&mut self, name: impl Into<String>, reason: impl Into<String>) {
        self.not_copied.entry(reason.into()).or_default().push(name.into());
    }

    /// Records that something is not equal on both sides. The command then fails.
    pub(super) fn differ(&mut self, name: impl Into<String>, reason: impl Into<String>) {
        self.differences.entry(reason.into()).or_default().push(name.into());
    }

    pub(super) fn note(&mut self, text: impl Into<String>) {
        self.notes.push(text.into());
    }

    /// Records that the cluster could not be read for the comparison, and why.
    pub(super) fn omit_comparison(&mut self, reason: &str) {
        self.not_compared = true;
        self.note(reason);
    }

    pub fn count_differences(&self) -> usize {
        self.differences.values().map(Vec::len).sum()
    }

    /// Returns the sections on what was not copied and what differs.
    pub fn findings(&self) -> Vec<String> {
        let not_copied = section("Not copied:", &self.not_copied);
        not_copied.into_iter().chain(section("Differences:", &self.differences)).collect()
    }

    pub fn notes(&self) -> Vec<String> {
        self.notes.iter().map(|note| printable(note)).collect()
    }
}

fn section(title: &str, names_by_reason: &BTreeMap<String, Vec<String>>) -> Option<String> {
    let mut lines = vec![title.to_owned()];
    for (reason, names) in names_by_reason {
        lines.push(format!("  {}", printable(reason)));
        lines.extend(names.iter().take(MAX_NAMES).map(|name| format!("    {}", printable(name))));
        if names.len() > MAX_NAMES {
            lines.push(format!("    and {} more; --json lists all", names.len() - MAX_NAMES));
        }
    }
    (!names_by_reason.is_empty()).then(|| lines.join("\n"))
}
