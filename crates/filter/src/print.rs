//! Writes a syntax tree as text, so that tests can check the parser by a round trip.

use std::fmt;

use super::ast::{Expression, Match, Operator};

impl fmt::Display for Expression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |f: &mut fmt::Formatter<'_>, parts: &[Expression], word: &str| {
            for (at, part) in parts.iter().enumerate() {
                if at > 0 {
                    write!(f, " {word} ")?;
                }
                match part {
                    Expression::Any(_) | Expression::All(_) => write!(f, "({part})")?,
                    part => write!(f, "{part}")?,
                }
            }
            Ok(())
        };
        match self {
            Expression::Any(parts) => list(f, parts, "or"),
            Expression::All(parts) => list(f, parts, "and"),
            Expression::Not(of) => match &**of {
                Expression::Any(_) | Expression::All(_) => write!(f, "not ({of})"),
                of => write!(f, "not {of}"),
            },
            Expression::Match(of) => of.fmt(f),
        }
    }
}

impl fmt::Display for Match {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = Quoted(&self.value);
        match self.operator {
            Operator::In => write!(f, "{value} in ")?,
            Operator::NotIn => write!(f, "{value} not in ")?,
            _ => {}
        }
        for (at, name) in self.selector.iter().enumerate() {
            match (at, is_name(name)) {
                (0, _) => f.write_str(name)?,
                (_, true) => write!(f, ".{name}")?,
                (_, false) => write!(f, "[{}]", Quoted(name))?,
            }
        }
        match self.operator {
            Operator::In | Operator::NotIn => Ok(()),
            Operator::Equal => write!(f, " == {value}"),
            Operator::NotEqual => write!(f, " != {value}"),
            Operator::IsEmpty => f.write_str(" is empty"),
            Operator::IsNotEmpty => f.write_str(" is not empty"),
            Operator::Matches => write!(f, " matches {value}"),
            Operator::NotMatches => write!(f, " not matches {value}"),
        }
    }
}

/// Returns whether the text is an identifier, which a selector can have without brackets.
pub fn is_name(text: &str) -> bool {
    let mut chars = text.chars();
    chars.next().is_some_and(|c| c.is_ascii_alphabetic())
        && chars.all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// A text in quotes, with everything escaped that could end it early.
struct Quoted<'a>(&'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("\"")?;
        for c in self.0.chars() {
            match c {
                '"' => f.write_str("\\x22")?,
                '\\' => f.write_str("\\\\")?,
                c if c.is_control() => write!(f, "\\u{:04x}", c as u32)?,
                c => write!(f, "{c}")?,
            }
        }
        f.write_str("\"")
    }
}
