//! The text formats of Go's standard library that Consul's clients and templates rely on.
//!
//! Pure: no clock, no I/O. Errors are displayed with Go's texts, because clients compare them.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod base64;
pub mod duration;
pub mod float;
pub mod json;
pub mod quote;
pub mod regexp;
pub mod strconv;
pub mod unquote;
