//! Checks a filter against the fields of a row.

use remora_state::{Pattern, PatternBudget, PatternError};

use super::ast::{Expression, Match, Operator};
use super::kind::{Fields, Kind};

/// A type-checked filter, ready to be evaluated.
#[derive(Debug)]
pub enum CheckedFilter {
    Any(Vec<CheckedFilter>),
    All(Vec<CheckedFilter>),
    Not(Box<CheckedFilter>),
    FieldTest(FieldTest),
}

/// A test of one field.
#[derive(Debug)]
pub struct FieldTest {
    pub path: Vec<String>,
    pub test: Test,
    /// True if the result is negated, separately for each value that is tested.
    pub negated: bool,
}

/// The comparison that is applied to a field, with its operand.
#[derive(Debug)]
pub enum Test {
    Text(String),
    Number(i64),
    Bool(bool),
    /// Matches a substring of a text, an item of a list, or a key of a map.
    Contains(String),
    Empty,
    Matches(Pattern),
}

/// Type-checks an expression against the fields of the rows. The error names the mismatch.
pub fn typecheck(tree: &Expression, fields: Fields) -> Result<CheckedFilter, String> {
    typecheck_within(tree, fields, &mut PatternBudget::default())
}

/// Like [`typecheck`], with the caller's budget for the regular expressions.
pub fn typecheck_within(
    tree: &Expression,
    fields: Fields,
    budget: &mut PatternBudget,
) -> Result<CheckedFilter, String> {
    let mut all = |parts: &[Expression]| -> Result<Vec<CheckedFilter>, String> {
        parts.iter().map(|part| typecheck_within(part, fields, budget)).collect()
    };
    Ok(match tree {
        Expression::Any(parts) => CheckedFilter::Any(all(parts)?),
        Expression::All(parts) => CheckedFilter::All(all(parts)?),
        Expression::Not(of) => CheckedFilter::Not(Box::new(typecheck_within(of, fields, budget)?)),
        Expression::Match(of) => CheckedFilter::FieldTest(field_test(of, fields, budget)?),
    })
}

fn field_test(of: &Match, fields: Fields, budget: &mut PatternBudget) -> Result<FieldTest, String> {
    let kind = kind_of(&of.selector, fields)?;
    let selector = of.selector.join(".");
    if !kind.takes(of.operator) {
        let operator = of.operator.name();
        return Err(format!("Invalid match operator {operator:?} for selector {selector:?}"));
    }
    let uncoerced = |why: String| {
        let value = &of.value;
        format!("Failed to coerce value {value:?} for selector {selector:?}: {why}")
    };
    let test = match of.operator {
        Operator::Equal | Operator::NotEqual => match kind {
            Kind::Number => Test::Number(number(&of.value).map_err(uncoerced)?),
            Kind::Bool => Test::Bool(parse_bool(&of.value).map_err(uncoerced)?),
            _ => Test::Text(of.value.clone()),
        },
        Operator::In | Operator::NotIn => Test::Contains(of.value.clone()),
        Operator::IsEmpty | Operator::IsNotEmpty => Test::Empty,
        Operator::Matches | Operator::NotMatches => {
            let uncompiled = |error: PatternError| {
                format!("Failed to compile regular expression {:?}: {error}", of.value)
            };
            Test::Matches(budget.compile(&of.value).map_err(uncompiled)?)
        }
    };
    let negated = matches!(
        of.operator,
        Operator::NotEqual | Operator::NotIn | Operator::IsNotEmpty | Operator::NotMatches
    );
    Ok(FieldTest { path: of.selector.clone(), test, negated })
}

fn kind_of(selector: &[String], fields: Fields) -> Result<&'static Kind, String> {
    let invalid = |upto: usize| {
        let selector = selector.get(..=upto).unwrap_or(selector).join(".");
        format!("Selector {selector:?} is not valid")
    };
    let field = |fields: Fields, name: &str| {
        fields.iter().find(|(known, _)| *known == name).map(|(_, kind)| kind)
    };
    let mut found: Option<&'static Kind> = None;
    for (at, name) in selector.iter().enumerate() {
        found = match found {
            None => field(fields, name),
            Some(Kind::Part(fields) | Kind::Parts(fields)) => field(fields, name),
            Some(Kind::Map(kind)) => Some(kind),
            Some(Kind::Text | Kind::Number | Kind::Bool | Kind::Texts) => None,
        };
        if found.is_none() {
            return Err(invalid(at));
        }
    }
    found.ok_or_else(|| invalid(0))
}

/// Parses a boolean as Go does.
pub fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err(format!("strconv.ParseBool: parsing {text:?}: invalid syntax")),
    }
}

/// Parses an integer as Go does: its prefix determines the base.
fn number(text: &str) -> Result<i64, String> {
    let (sign, digits) = match text.as_bytes().first() {
        Some(b'-') => ("-", text.get(1..)),
        Some(b'+') => ("", text.get(1..)),
        _ => ("", Some(text)),
    };
    let digits = digits.unwrap_or_default();
    let lower = digits.to_ascii_lowercase();
    let (radix, digits) = match lower.get(..2) {
        Some("0x") => (16, lower.get(2..)),
        Some("0b") => (2, lower.get(2..)),
        Some("0o") => (8, lower.get(2..)),
        Some(other) if other.starts_with('0') => (8, lower.get(1..)),
        _ => (10, Some(&*lower)),
    };
    let digits = digits.unwrap_or_default();
    let well_formed = !digits.is_empty() && digits.chars().all(|digit| digit.is_digit(radix));
    let why = if well_formed { "value out of range" } else { "invalid syntax" };
    match i64::from_str_radix(&format!("{sign}{digits}"), radix) {
        Ok(number) if well_formed => Ok(number),
        _ => Err(format!("strconv.ParseInt: parsing {text:?}: {why}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_gos() {
        for (text, expected) in
            [("80", 80), ("-8", -8), ("+8", 8), ("0x50", 80), ("010", 8), ("0", 0), ("0b11", 3)]
        {
            assert_eq!(number(text), Ok(expected), "{text}");
        }
        for bad in ["", "abc", "8.5", "0x", "- 8", "08", "--8", "é"] {
            let expected = format!("strconv.ParseInt: parsing {bad:?}: invalid syntax");
            assert_eq!(number(bad), Err(expected));
        }
        let far = "9223372036854775808";
        assert!(number(far).is_err_and(|why| why.ends_with("value out of range")));
    }
}
