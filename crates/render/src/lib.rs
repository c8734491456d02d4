//! Renders templates, and records what they read.
//!
//! Pure: no clock, no I/O, no environment of the process. The crate `files` renders again when a
//! dependency changes, and writes the text.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod binary;
mod collections;
mod dependencies;
mod digests;
mod error;
mod escape;
mod filters;
mod folder;
mod for_each;
mod formats;
mod functions;
mod go;
mod host;
mod host_functions;
mod include;
mod names;
mod namespaces;
mod nesting;
mod objects;
mod output;
mod replace;
mod scan;
mod sort;
mod syntax;
mod template;
#[cfg(test)]
mod tests;
mod whitespace;
mod wrong_engine;
mod yaml_merges;
mod yaml_scalars;

pub use dependencies::{DeniedKeys, Dependency, OWN_DATACENTER, OWN_NAMESPACE};
pub use error::{Error, Place};
pub use for_each::{ForEach, Item};
pub use formats::{Format, key_as_is};
pub use functions::OWN_NODE;
pub use host::{Host, HostAddress, NoHost};
pub use include::INLINE;
pub use syntax::{Delimiters, Engine, Syntax};
pub use template::{Outcome, Rendering, Template};
