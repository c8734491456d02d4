//! The report with which an import ends: what was copied, what was not and why, what differs.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use remora_text::printable;

/// Maximum number of names that are printed for one reason. `--json` has all.
const MAX_NAMES: usize = 10;

#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub kinds: Vec<Tally>,
    /// The names of all that is left out, by reason, including what nobody can miss.
    not_copied: BTreeMap<String, Vec<String>>,
    /// The clients that may do less in Remora than in the source, by reason.
    lost_access: BTreeMap<String, Vec<String>>,
    /// What is left out and matters. Each fails the import unless it is accepted.
    omissions: BTreeSet<Omission>,
    /// True if nothing differs, and every omission is accepted.
    pub complete: bool,
    /// The names of what should be equal on both sides and is not, by reason.
    differences: BTreeMap<String, Vec<String>>,
    /// What the operator has to know or do next.
    notes: Vec<String>,
    /// True if the cluster could not be read for the comparison.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub not_compared: bool,
}

/// The kinds of omissions, by the names that `--accept` takes.
pub(super) mod omitted {
    pub const ACCESS: &str = "access";
    pub const ACLS: &str = "acls";
    pub const AGENTS: &str = "agents";
    pub const COMPARISON: &str = "comparison";
    pub const FEDERATION: &str = "federation";
    pub const KEYS: &str = "keys";
    pub const MESH: &str = "mesh";
    pub const OPEN_CATALOG: &str = "open-catalog";
    pub const QUERIES: &str = "queries";
    pub const SESSIONS: &str = "sessions";
    /// What `--no-acls` or `--only-acls` excludes, and thereby accepts.
    pub const EXCLUDED: &str = "excluded";
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Omission {
    kind: &'static str,
    name: String,
    reason: String,
    accepted: bool,
}

impl Omission {
    /// Matches the kind, or the name with or without the description in parentheses after it.
    fn is_named(&self, name: &str) -> bool {
        self.kind == name
            || self
                .name
                .strip_prefix(name)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(" ("))
    }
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

    /// Records that something, such as `session 1f2e`, is not copied or not compared.
    pub(super) fn omit(
        &mut self,
        kind: &'static str,
        name: impl Into<String>,
        reason: impl Into<String>,
    ) {
        let (name, reason) = (name.into(), reason.into());
        let accepted = kind == omitted::EXCLUDED;
        let omission = Omission { kind, name: name.clone(), reason: reason.clone(), accepted };
        if self.omissions.insert(omission) {
            let is_access = kind == omitted::ACCESS;
            let section = if is_access { &mut self.lost_access } else { &mut self.not_copied };
            section.entry(reason).or_default().push(name);
        }
    }

    /// Forgets the data that was left out at an earlier time, before it is listed again.
    pub(super) fn clear_omissions(&mut self) {
        self.not_copied.clear();
        self.lost_access.clear();
        for Omission { kind, name, reason, .. } in std::mem::take(&mut self.omissions) {
            if [omitted::EXCLUDED, omitted::COMPARISON].contains(&kind) {
                self.omit(kind, name, reason);
            }
        }
    }

    /// Returns the name and the reason of all that is not copied.
    pub(super) fn into_omissions(self) -> impl Iterator<Item = (String, String)> {
        let data = self.omissions.into_iter().filter(|omission| omission.kind != omitted::ACCESS);
        data.map(|omission| (omission.name, omission.reason))
    }

    /// Accepts the named omissions, and decides whether the import is complete.
    pub fn conclude(&mut self, accepted: &[String]) {
        for mut omission in std::mem::take(&mut self.omissions) {
            omission.accepted |= accepted.iter().any(|name| omission.is_named(name));
            self.omissions.insert(omission);
        }
        self.complete = self.differences.is_empty() && self.omitted_kinds(false).is_empty();
    }

    /// Returns the number of accepted or of other omissions, by kind.
    pub fn omitted_kinds(&self, accepted: bool) -> BTreeMap<&'static str, usize> {
        let mut kinds = BTreeMap::new();
        for omission in self.omissions.iter().filter(|omission| omission.accepted == accepted) {
            *kinds.entry(omission.kind).or_default() += 1;
        }
        kinds
    }

    /// Records something that needs no copy.
    pub(super) fn skip(&mut self, name: impl Into<String>, reason: impl Into<String>) {
        self.not_copied.entry(reason.into()).or_default().push(name.into());
    }

    /// Records that something is not equal on both sides. The command then fails.
    pub(super) fn differ(&mut self, name: impl Into<String>, reason: impl Into<String>) {
        self.differences.entry(reason.into()).or_default().push(name.into());
    }

    /// Adds a note, once: the plan and the comparison find the same things.
    pub(super) fn note(&mut self, text: impl Into<String>) {
        self.notes.extend(Some(text.into()).filter(|text| !self.notes.contains(text)));
    }

    /// Records that the cluster could not be read for the comparison, and why.
    pub(super) fn omit_comparison(&mut self, reason: &str) {
        self.not_compared = true;
        self.omit(omitted::COMPARISON, "the comparison", reason);
    }

    pub fn count_differences(&self) -> usize {
        self.differences.values().map(Vec::len).sum()
    }

    /// Returns the sections on what was not copied, who would lose access, and what differs.
    pub fn findings(&self) -> Vec<String> {
        let sections = [
            section("Not copied:", &self.not_copied),
            section("Would lose access:", &self.lost_access),
            section("Differences:", &self.differences),
        ];
        sections.into_iter().flatten().collect()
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
