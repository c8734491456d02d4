//! Go's regular expressions, with Go's error texts.

mod pattern;

use std::fmt::Write as _;

use regex::{Regex, RegexBuilder};

use remora_model::limits;

pub use pattern::{Pattern, PatternBudget, PatternError};

/// A compiled pattern of a template. Matching takes time linear in the text, whatever the pattern
/// is. Patterns that clients send are compiled with a [`PatternBudget`] instead.
#[derive(Debug, Clone)]
pub struct GoRegex(Regex);

/// Why a text isn't a valid pattern, in Go's words.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("error parsing regexp: {what}: `{at}`")]
pub struct BadRegex {
    what: &'static str,
    at: String,
}

impl GoRegex {
    pub fn new(text: &str) -> Result<GoRegex, BadRegex> {
        let bad = |what| BadRegex { what, at: text.to_owned() };
        if text.len() > limits::PATTERN {
            return Err(bad("expression too large"));
        }
        let translated = translate(text)?;
        let mut builder = RegexBuilder::new(&translated.text);
        builder.size_limit(limits::PATTERN_PROGRAM).dfa_size_limit(limits::PATTERN_PROGRAM);
        builder.nest_limit(limits::PATTERN_DEPTH);
        match builder.build() {
            Ok(regex) => Ok(GoRegex(regex)),
            Err(regex::Error::CompiledTooBig(_)) => Err(bad("expression too large")),
            Err(_) => Err(BadRegex::unsupported(text)),
        }
    }

    /// Returns true if the pattern matches anywhere in the text.
    pub fn matches(&self, text: &str) -> bool {
        self.0.is_match(text)
    }

    /// Returns the compiled pattern, for replacing and splitting.
    pub fn regex(&self) -> &Regex {
        &self.0
    }
}

impl BadRegex {
    /// Returns the error for a translated pattern that the library rejects.
    pub(super) fn unsupported(text: &str) -> BadRegex {
        BadRegex { what: "invalid or unsupported Perl syntax", at: text.to_owned() }
    }
}

/// A pattern in the syntax of the `regex` crate.
pub(super) struct Translated {
    pub text: String,
    /// The deepest nesting of its groups.
    pub depth: usize,
    /// True if any part of it is case-insensitive.
    pub ignores_case: bool,
}

pub(super) fn translate(text: &str) -> Result<Translated, BadRegex> {
    Translation::of(text)
}

/// Translates Go's syntax to that of the `regex` crate. In Go, `\d`, `\s`, `\w` and `\b` are ASCII
/// only, a bracket inside a class is a literal, and a repetition can't be repeated.
struct Translation<'a> {
    text: &'a str,
    at: usize,
    out: String,
    /// The number of open groups.
    open: usize,
    depth: usize,
    ignores_case: bool,
    /// True if there is something that a repetition could apply to.
    repeatable: bool,
    /// The start of the repetition that was just read.
    repeated: Option<usize>,
}

impl<'a> Translation<'a> {
    fn of(text: &'a str) -> Result<Translated, BadRegex> {
        let out = String::with_capacity(text.len() + 16);
        let mut translation = Translation {
            text,
            at: 0,
            out,
            open: 0,
            depth: 0,
            ignores_case: false,
            repeatable: false,
            repeated: None,
        };
        while let Some(next) = translation.peek() {
            translation.step(next)?;
        }
        match translation.open {
            0 => Ok(Translated {
                text: translation.out,
                depth: translation.depth,
                ignores_case: translation.ignores_case,
            }),
            _ => Err(translation.whole("missing closing )")),
        }
    }

    fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    fn rest(&self) -> &'a str {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn whole(&self, what: &'static str) -> BadRegex {
        BadRegex { what, at: self.text.to_owned() }
    }

    fn take(&mut self, len: usize) -> &'a str {
        let taken = self.rest().get(..len).unwrap_or_default();
        self.at += len;
        taken
    }

    fn step(&mut self, next: char) -> Result<(), BadRegex> {
        match next {
            '*' | '+' | '?' => return self.repetition(1),
            '{' => {
                if let Some(len) = counted(self.rest()) {
                    return self.repetition(len);
                }
                self.at += 1;
                self.out.push_str("\\{");
            }
            '}' | ']' => {
                self.at += 1;
                _ = write!(self.out, "\\{next}");
            }
            '\\' => {
                let escaped = self.escape(false)?;
                self.out.push_str(&escaped);
            }
            '[' => self.class()?,
            '(' => return self.group(),
            ')' => {
                self.open = self.open.checked_sub(1).ok_or(self.whole("unexpected )"))?;
                self.at += 1;
                self.out.push(')');
            }
            '|' => {
                self.at += 1;
                self.out.push('|');
                (self.repeatable, self.repeated) = (false, None);
                return Ok(());
            }
            other => {
                self.at += other.len_utf8();
                self.out.push(other);
            }
        }
        (self.repeatable, self.repeated) = (true, None);
        Ok(())
    }

    fn repetition(&mut self, len: usize) -> Result<(), BadRegex> {
        let from = self.at;
        let operator = self.take(len);
        let bad = |what, at: &str| Err(BadRegex { what, at: at.to_owned() });
        if !self.repeatable {
            return bad("missing argument to repetition operator", operator);
        }
        if let Some(first) = self.repeated {
            let both = self.text.get(first..self.at).unwrap_or_default();
            return bad("invalid nested repetition operator", both);
        }
        if repeats(operator).is_some_and(|(least, most)| least > 1000 || most > 1000) {
            return bad("invalid repeat count", operator);
        }
        self.out.push_str(operator);
        if self.peek() == Some('?') {
            self.at += 1;
            self.out.push('?');
        }
        self.repeated = Some(from);
        Ok(())
    }

    fn group(&mut self) -> Result<(), BadRegex> {
        self.at += 1;
        self.out.push('(');
        self.open += 1;
        self.depth = self.depth.max(self.open);
        (self.repeatable, self.repeated) = (false, None);
        if self.peek() != Some('?') {
            return Ok(());
        }
        let rest = self.rest();
        let flags = rest.len() - rest.trim_start_matches(|c| "?imsU-".contains(c)).len();
        self.ignores_case |= rest.get(..flags).is_some_and(|flags| flags.contains('i'));
        let named = rest.starts_with("?P<") || rest.starts_with("?<");
        let after = rest.get(flags..).and_then(|rest| rest.chars().next());
        match after {
            _ if named && !rest.starts_with("?<=") && !rest.starts_with("?<!") => {
                let taken = self.take(rest.find('>').map_or(rest.len(), |end| end + 1));
                self.out.push_str(taken);
                Ok(())
            }
            Some(':') if flags > 0 => {
                let taken = self.take(flags + 1);
                self.out.push_str(taken);
                Ok(())
            }
            Some(')') if flags > 1 => {
                let taken = self.take(flags);
                self.out.push_str(taken);
                Ok(())
            }
            _ => {
                let unsupported = rest.chars().take(flags + 1).collect::<String>();
                Err(BadRegex {
                    what: "invalid or unsupported Perl syntax",
                    at: format!("({unsupported}"),
                })
            }
        }
    }

    /// Reads an escape sequence, including the backslash, and returns its translation.
    fn escape(&mut self, in_class: bool) -> Result<String, BadRegex> {
        let from = self.at;
        self.at += 1;
        let Some(kind) = self.peek() else {
            let at = String::new();
            return Err(BadRegex { what: "trailing backslash at end of expression", at });
        };
        self.at += kind.len_utf8();
        let ascii = |inside: &str, negated: bool| match negated {
            true => format!("[^{inside}]"),
            false if in_class => inside.to_owned(),
            false => format!("[{inside}]"),
        };
        Ok(match kind {
            'd' | 'D' => ascii("0-9", kind == 'D'),
            's' | 'S' => ascii("\\t\\n\\f\\r ", kind == 'S'),
            'w' | 'W' => ascii("0-9A-Za-z_", kind == 'W'),
            'b' if !in_class => "(?-u:\\b)".to_owned(),
            'B' if !in_class => "(?-u:\\B)".to_owned(),
            'A' | 'z' if !in_class => format!("\\{kind}"),
            'Q' => {
                let rest = self.rest();
                let literal = rest.split("\\E").next().unwrap_or_default();
                self.at += rest.len().min(literal.len() + 2);
                regex::escape(literal)
            }
            'a' | 'f' | 't' | 'n' | 'r' | 'v' => format!("\\{kind}"),
            'x' | 'p' | 'P' => {
                let len = braced(self.rest(), if kind == 'x' { 2 } else { 1 });
                format!("\\{kind}{}", self.take(len))
            }
            // The `regex` crate reads `\<` and `\>` as word boundaries.
            '<' | '>' => kind.to_string(),
            '0'..='7' => self.octal(kind),
            unsupported if unsupported.is_ascii_punctuation() => format!("\\{unsupported}"),
            _ => {
                let at = self.text.get(from..self.at).unwrap_or_default().to_owned();
                return Err(BadRegex { what: "invalid escape sequence", at });
            }
        })
    }

    fn octal(&mut self, first: char) -> String {
        let mut code = first.to_digit(8).unwrap_or_default();
        for _ in 0..2 {
            let Some(digit) = self.peek().and_then(|next| next.to_digit(8)) else { break };
            code = code * 8 + digit;
            self.at += 1;
        }
        format!("\\x{{{code:x}}}")
    }

    fn class(&mut self) -> Result<(), BadRegex> {
        let from = self.at;
        let unclosed = || BadRegex {
            what: "missing closing ]",
            at: self.text.get(from..).unwrap_or_default().to_owned(),
        };
        let unclosed = unclosed();
        self.at += 1;
        self.out.push('[');
        if self.peek() == Some('^') {
            self.at += 1;
            self.out.push('^');
        }
        let mut first = true;
        loop {
            let next = self.peek().ok_or(unclosed.clone())?;
            match next {
                ']' if !first => {
                    self.at += 1;
                    self.out.push(']');
                    return Ok(());
                }
                '\\' => {
                    let escaped = self.escape(true)?;
                    self.out.push_str(&escaped);
                }
                '[' if self.rest().starts_with("[:") && self.rest().contains(":]") => {
                    let len = self.rest().find(":]").unwrap_or_default() + 2;
                    let named = self.take(len);
                    self.out.push_str(named);
                }
                '[' | ']' | '&' | '~' => {
                    self.at += 1;
                    _ = write!(self.out, "\\{next}");
                }
                other => {
                    self.at += other.len_utf8();
                    self.out.push(other);
                }
            }
            first = false;
        }
    }
}

/// Returns the length of `{n}`, `{n,}` or `{n,m}` at the start of the text.
fn counted(text: &str) -> Option<usize> {
    let end = text.find('}')?;
    repeats(text.get(..=end)?).map(|_| end + 1)
}

fn repeats(operator: &str) -> Option<(u64, u64)> {
    let inside = operator.strip_prefix('{')?.strip_suffix('}')?;
    let number = |text: &str| {
        let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
        digits.then(|| text.parse().unwrap_or(u64::MAX))
    };
    match inside.split_once(',') {
        None => number(inside).map(|count| (count, count)),
        Some((least, "")) => number(least).map(|least| (least, least)),
        Some((least, most)) => Some((number(least)?, number(most)?)),
    }
}

/// Returns the length of the part in braces at the start of the text, or else that of the next
/// `plain` characters.
fn braced(text: &str, plain: usize) -> usize {
    match text.starts_with('{') {
        true => text.find('}').map_or(text.len(), |end| end + 1),
        false => text.chars().take(plain).map(char::len_utf8).sum(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_like_go() {
        let yes = [
            ("f.", "xfa"),
            ("^p", "prod"),
            (r"^\d+$", "123"),
            (r"[[]a]", "[a]"),
            (r"[\d-]+x", "1-2x"),
            ("a{,3}", "a{,3}"),
            (r"\Qa.b\E+", "xa.bb"),
            ("(?i)ABC", "xabc"),
            (r"\bweb\b", "a web b"),
            ("a|", ""),
            (r"^a\<b[\>]$", "a<b>"),
            (r"\101", "A"),
            ("[[:alpha:]]", "q"),
            ("x*?y", "y"),
            ("(?P<first>a)(?<next>b)", "ab"),
        ];
        for (pattern, text) in yes {
            assert!(GoRegex::new(pattern).unwrap().matches(text), "{pattern} on {text}");
        }
        let no = [("^a", "ba"), (r"\d", "\u{0663}"), (r"\w", "é"), (r"[^\W]", "é"), ("[&&a]", "b")];
        for (pattern, text) in no {
            assert!(!GoRegex::new(pattern).unwrap().matches(text), "{pattern} on {text}");
        }
    }

    #[test]
    fn invalid_patterns_have_gos_error_texts() {
        let bad = [
            ("(", "missing closing ): `(`"),
            ("a(b", "missing closing ): `a(b`"),
            (")", "unexpected ): `)`"),
            ("*", "missing argument to repetition operator: `*`"),
            ("a**", "invalid nested repetition operator: `**`"),
            ("a|*", "missing argument to repetition operator: `*`"),
            ("x[a-", "missing closing ]: `[a-`"),
            (r"\y", r"invalid escape sequence: `\y`"),
            ("\\", "trailing backslash at end of expression: ``"),
            ("a{1001}", "invalid repeat count: `{1001}`"),
            ("(?=a)", "invalid or unsupported Perl syntax: `(?=`"),
            ("(?x)a", "invalid or unsupported Perl syntax: `(?x`"),
        ];
        for (pattern, text) in bad {
            let error = GoRegex::new(pattern).unwrap_err();
            assert_eq!(error.to_string(), format!("error parsing regexp: {text}"), "{pattern}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_input_panics(text in r"[\[\](){}|*+?\\^$.a-c0-3dDwWsSQExp&~:é-]{0,24}") {
            let _ = GoRegex::new(&text).map(|pattern| pattern.matches("abc-é[1]"));
        }
    }
}
