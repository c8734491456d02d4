//! Go's regular expressions, with Go's error texts.

mod pattern;
#[cfg(test)]
mod tests;
mod translate;

use std::sync::Arc;

use regex::{Captures, Regex, RegexBuilder};
use regex_automata::util::interpolate;

use remora_model::limits;

use translate::translate;

pub use pattern::{Pattern, PatternBudget, PatternError};

/// A compiled pattern of a template. Matching takes time linear in the text, whatever the pattern
/// is. Patterns that clients send are compiled with a [`PatternBudget`] instead.
#[derive(Debug, Clone)]
pub struct GoRegex {
    regex: Regex,
    /// The name and the index of each named group.
    names: Arc<[(String, usize)]>,
}

/// Why a text isn't a valid pattern, in Go's words.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("error parsing regexp: {what}: `{at}`")]
pub struct BadRegex {
    what: &'static str,
    at: String,
}

impl GoRegex {
    pub fn new(text: &str) -> Result<GoRegex, BadRegex> {
        if text.len() > limits::PATTERN {
            return Err(BadRegex::too_large(text));
        }
        let translated = translate(text)?;
        let mut builder = RegexBuilder::new(&translated.text);
        builder.size_limit(limits::PATTERN_PROGRAM).dfa_size_limit(limits::PATTERN_PROGRAM);
        builder.nest_limit(limits::PATTERN_DEPTH);
        match builder.build() {
            Ok(regex) => Ok(GoRegex { regex, names: translated.names.into() }),
            Err(regex::Error::CompiledTooBig(_)) => Err(BadRegex::too_large(text)),
            Err(_) => Err(BadRegex::unsupported(text)),
        }
    }

    /// Returns true if the pattern matches anywhere in the text.
    pub fn matches(&self, text: &str) -> bool {
        self.regex.is_match(text)
    }

    /// Returns the compiled pattern, for replacing and splitting. Its groups have no names: use
    /// [`GoRegex::expand`].
    pub fn regex(&self) -> &Regex {
        &self.regex
    }

    /// Appends a replacement to `out`, with the groups of a match for `$1` and `${name}`. Of
    /// several groups with one name, the first that participated is used.
    pub fn expand(&self, groups: &Captures<'_>, replacement: &str, out: &mut String) {
        interpolate::string(
            replacement,
            |index, out| out.push_str(groups.get(index).map_or("", |group| group.as_str())),
            |name| {
                let named = self.names.iter().filter(|(known, _)| known == name);
                named.map(|(_, index)| *index).find(|index| groups.get(*index).is_some())
            },
            out,
        );
    }
}

impl BadRegex {
    fn new(what: &'static str, at: &str) -> BadRegex {
        BadRegex { what, at: at.to_owned() }
    }

    fn too_large(text: &str) -> BadRegex {
        BadRegex::new("expression too large", text)
    }

    /// Also stands for every error of the library about a translated pattern.
    fn unsupported(at: &str) -> BadRegex {
        BadRegex::new("invalid or unsupported Perl syntax", at)
    }
}
