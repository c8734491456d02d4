//! Checks a filter against the fields of a row.

use remora_go::regexp::{Pattern, PatternBudget};
use remora_go::strconv::{parse_bool, parse_int};

use super::ast::{Expression, Match, Operator};
use super::error::FilterError;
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
pub fn typecheck(tree: &Expression, fields: Fields) -> Result<CheckedFilter, FilterError> {
    typecheck_within(tree, fields, &mut PatternBudget::default())
}

/// Like [`typecheck`], with the caller's budget for the regular expressions.
pub fn typecheck_within(
    tree: &Expression,
    fields: Fields,
    budget: &mut PatternBudget,
) -> Result<CheckedFilter, FilterError> {
    let mut all = |parts: &[Expression]| -> Result<Vec<CheckedFilter>, FilterError> {
        parts.iter().map(|part| typecheck_within(part, fields, budget)).collect()
    };
    Ok(match tree {
        Expression::Any(parts) => CheckedFilter::Any(all(parts)?),
        Expression::All(parts) => CheckedFilter::All(all(parts)?),
        Expression::Not(of) => CheckedFilter::Not(Box::new(typecheck_within(of, fields, budget)?)),
        Expression::Match(of) => CheckedFilter::FieldTest(field_test(of, fields, budget)?),
    })
}

fn field_test(
    of: &Match,
    fields: Fields,
    budget: &mut PatternBudget,
) -> Result<FieldTest, FilterError> {
    let kind = kind_of(&of.selector, fields)?;
    let selector = of.selector.join(".");
    if !kind.takes(of.operator) {
        return Err(FilterError::Operator { operator: of.operator.name(), selector });
    }
    let uncoerced = |why| FilterError::Value { value: of.value.clone(), selector, why };
    let test = match of.operator {
        Operator::Equal | Operator::NotEqual => match kind {
            Kind::Number => Test::Number(parse_int(&of.value).map_err(uncoerced)?),
            Kind::Bool => Test::Bool(parse_bool(&of.value).map_err(uncoerced)?),
            _ => Test::Text(of.value.clone()),
        },
        Operator::In | Operator::NotIn => Test::Contains(of.value.clone()),
        Operator::IsEmpty | Operator::IsNotEmpty => Test::Empty,
        Operator::Matches | Operator::NotMatches => {
            let uncompiled = |error| FilterError::Pattern(of.value.clone(), error);
            Test::Matches(budget.compile(&of.value).map_err(uncompiled)?)
        }
    };
    let negated = matches!(
        of.operator,
        Operator::NotEqual | Operator::NotIn | Operator::IsNotEmpty | Operator::NotMatches
    );
    Ok(FieldTest { path: of.selector.clone(), test, negated })
}

fn kind_of(selector: &[String], fields: Fields) -> Result<&'static Kind, FilterError> {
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
            return Err(FilterError::Selector(selector[..=at].join(".")));
        }
    }
    found.ok_or_else(|| FilterError::Selector(String::new()))
}
