//! The syntax tree of a filter.

/// A parsed filter that is not type-checked yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expression {
    /// At least two expressions, one of which must match.
    Any(Vec<Expression>),
    /// At least two expressions, all of which must match.
    All(Vec<Expression>),
    Not(Box<Expression>),
    Match(Match),
}

/// A test of one field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Match {
    /// At least one name.
    pub selector: Vec<String>,
    pub operator: Operator,
    /// The value as it was written, without quotes. Empty for operators that take none.
    pub value: String,
}

/// The operator of a match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operator {
    Equal,
    NotEqual,
    In,
    NotIn,
    IsEmpty,
    IsNotEmpty,
    Matches,
    NotMatches,
}

impl Operator {
    /// Returns the operator's name in error texts.
    pub fn name(self) -> &'static str {
        match self {
            Operator::Equal => "Equal",
            Operator::NotEqual => "Not Equal",
            Operator::In => "In",
            Operator::NotIn => "Not In",
            Operator::IsEmpty => "Is Empty",
            Operator::IsNotEmpty => "Is Not Empty",
            Operator::Matches => "Matches",
            Operator::NotMatches => "Not Matches",
        }
    }
}
