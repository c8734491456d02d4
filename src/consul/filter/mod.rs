//! `?filter=`: filters the rows of a response.

pub mod rows;
pub mod schema;
#[cfg(test)]
mod tests;

use http::StatusCode;

use crate::filter::{CheckedFilter, Fields, parse, typecheck};
use crate::model::limits;

use super::http::error::Failure;
use super::http::params::Params;

pub use crate::filter::{Datum, Row};

const ERROR_PREFIX: &str = "Failed to create boolean expression evaluator: ";

/// Selects rows. Without an expression, it keeps all of them.
#[derive(Debug, Default)]
pub struct Filter(Option<CheckedFilter>);

impl Filter {
    /// Parses the first `filter` of a request, for rows with these fields.
    pub fn of(params: &Params<'_>, fields: Fields) -> Result<Filter, Failure> {
        let text = params.get("filter").unwrap_or_default();
        Filter::new(text, fields).map_err(|flaw| match flaw {
            FilterError::TooLong(why) => Failure::new(StatusCode::PAYLOAD_TOO_LARGE, why),
            FilterError::Syntax(why) | FilterError::Mismatch(why) => {
                Failure::internal(format!("{ERROR_PREFIX}{why}"))
            }
        })
    }

    /// Like [`Filter::of`], but the error has no prefix if the expression can be parsed and does
    /// not fit the rows.
    pub fn bare(params: &Params<'_>, fields: Fields) -> Result<Filter, Failure> {
        let text = params.get("filter").unwrap_or_default();
        Filter::new(text, fields).map_err(|flaw| match flaw {
            FilterError::TooLong(why) => Failure::new(StatusCode::PAYLOAD_TOO_LARGE, why),
            FilterError::Syntax(why) => Failure::internal(format!("{ERROR_PREFIX}{why}")),
            FilterError::Mismatch(why) => Failure::internal(why),
        })
    }

    fn new(text: &str, fields: Fields) -> Result<Filter, FilterError> {
        if text.is_empty() {
            return Ok(Filter(None));
        }
        if text.len() > limits::FILTER {
            let (len, max) = (text.len(), limits::FILTER);
            return Err(FilterError::TooLong(format!(
                "filter has {len} bytes, at most {max} are allowed"
            )));
        }
        let tree = parse(text).map_err(FilterError::Syntax)?;
        typecheck(&tree, fields).map(Some).map(Filter).map_err(FilterError::Mismatch)
    }

    pub fn keeps(&self, row: &dyn Row) -> bool {
        self.0.as_ref().is_none_or(|question| question.holds(row))
    }

    /// Returns whether there is an expression, so that rows have to be checked.
    pub fn is_any(&self) -> bool {
        self.0.is_some()
    }
}

enum FilterError {
    TooLong(String),
    /// The text is not an expression.
    Syntax(String),
    /// The expression does not fit the fields of the rows.
    Mismatch(String),
}
