//! Notes about settings and files that are not translated, or not exactly.

use std::fmt;
use std::path::Path;

/// A setting, a block or a whole file.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) file: String,
    /// From 1.
    pub(super) line: Option<usize>,
    /// The names of the enclosing blocks and the setting, joined by dots. Empty for a file.
    pub(super) name: String,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Note {
    pub(super) place: Place,
    reason: String,
    /// The config would allow more than the tool did, so the migration fails.
    pub(super) is_fatal: bool,
}

impl Place {
    pub(super) fn of_file(file: &Path) -> Place {
        Place { file: file.display().to_string(), line: None, name: String::new() }
    }

    /// Returns the place of a setting within this block or file.
    pub(super) fn child(&self, name: &str, line: Option<usize>) -> Place {
        let dot = if self.name.is_empty() { "" } else { "." };
        let name = format!("{}{dot}{name}", self.name);
        Place { file: self.file.clone(), line: line.or(self.line), name }
    }

    pub(super) fn note(&self, reason: impl Into<String>) -> Note {
        Note { place: self.clone(), reason: reason.into(), is_fatal: false }
    }

    /// Reports a restriction that Remora cannot enforce.
    pub(super) fn lost_restriction(&self, consequence: &str) -> Note {
        Note { is_fatal: true, ..self.note(consequence) }
    }
}

/// One printable line, whatever the names contain, so that it cannot leave a YAML comment.
impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Place { file, line, name } = &self.place;
        let line = line.map(|line| format!(":{line}")).unwrap_or_default();
        let colon = if name.is_empty() { "" } else { ": " };
        let text = format!("{file}{line}{colon}{name}: {}", self.reason);
        f.write_str(&text.replace(is_unprintable, " "))
    }
}

/// Returns whether YAML rejects a character, or may read it as a line break.
pub(super) fn is_unprintable(c: char) -> bool {
    (c.is_control() && c != '\t')
        || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}
