//! Rules as the table of a document.

use std::fmt::Write as _;
use std::fs;

use super::rules::{Change, Rule, Rules};
use crate::generated::assert_current;
use crate::paths;

/// A document whose last part is generated from the rules.
pub struct Document {
    pub path: &'static str,
    /// The line that separates the handwritten part from the generated one.
    pub begin: &'static str,
}

impl Document {
    pub fn is_up_to_date<C: Change>(&self, rules: &Rules<C>) {
        let path = paths::workspace().join(self.path);
        let known = fs::read_to_string(&path).unwrap();
        let begin = self.begin;
        let (head, _) = known.split_once(begin).unwrap();
        assert_current(&path, &format!("{head}{begin}{}", table(rules)));
    }
}

fn table<C: Change>(rules: &Rules<C>) -> String {
    let mut text = "\n| rule | class | recorded answers | instead | why |\n".to_owned();
    text += "|---|---|---|---|---|\n";
    for rule in &rules.0 {
        let Rule { id, class, blocks, changes, reason, hits, .. } = rule;
        let hits: usize = hits.values().sum();
        let mut blocks = blocks.join(" ");
        for (what, wanted) in [("asked", &rule.asked), ("answered", &rule.answered)] {
            if let Some(wanted) = wanted {
                blocks += &format!(", {what} {}", code(wanted.as_str()));
            }
        }
        let blocks = blocks.replace('|', "\\|");
        let changes: Vec<String> = changes.iter().map(Change::describe).collect();
        let changes = changes.join("; ").replace('|', "\\|");
        let _ = writeln!(text, "| {id} | {class} | {blocks} ({hits}) | {changes} | {reason} |");
    }
    text
}

/// Formats text as code in Markdown. Text with a backquote is put between double backquotes.
pub fn code(text: &str) -> String {
    if text.contains('`') { format!("`` {text} ``") } else { format!("`{text}`") }
}
