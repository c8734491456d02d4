//! Errors of filters, with Consul's texts.

use remora_go::regexp::PatternError;
use remora_go::strconv::ParseError;

/// Why a filter cannot be parsed, or does not fit the rows.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    /// One line per problem.
    #[error("{}", .0.join("\n"))]
    Syntax(Vec<String>),
    #[error("Selector {0:?} is not valid")]
    Selector(String),
    #[error("Invalid match operator {operator:?} for selector {selector:?}")]
    Operator { operator: &'static str, selector: String },
    #[error("Failed to coerce value {value:?} for selector {selector:?}: {why}")]
    Value { value: String, selector: String, why: ParseError },
    #[error("Failed to compile regular expression {0:?}: {1}")]
    Pattern(String, PatternError),
}
