//! Parses, type-checks and evaluates boolean expressions over the fields of a row. Consul's
//! `?filter=` and its binding rules use this language.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod ast;
mod error;
mod evaluate;
mod kind;
mod parse;
#[cfg(feature = "test-util")]
mod print;
mod typecheck;

pub use error::FilterError;
pub use evaluate::{Datum, Row};
pub use kind::{Fields, Kind};
pub use parse::parse;
#[cfg(feature = "test-util")]
pub use print::is_name;
pub use typecheck::{CheckedFilter, typecheck, typecheck_within};

pub use ast::{Expression, Match, Operator};
