//! Go's `text/template`, with the functions of consul-template and of confd.
//!
//! Existing templates must render the same bytes, and a rendering must be bounded. The gtmpl crate
//! lacks `html`, `js` and parts of `printf`, and has no limit on steps or memory.

mod builder;
mod compare;
mod decode;
mod expression;
mod functions;
mod json;
mod letters;
mod lexer;
mod literal;
mod machine;
mod parser;
mod print;
mod printf;
mod regex_cache;
mod spew;
mod syntax;
mod time;
mod toml;
mod types;
mod value;
mod yaml;

use remora_model::limits;

use super::dependencies::Session;
use super::syntax::{Engine, Syntax};
use super::{Error, Place, escape};

use builder::Builder;
use functions::Dialect;
use lexer::SyntaxError;
use machine::{Machine, Stop};
use syntax::Tree;
use value::Value;

/// A parsed template.
pub(super) struct GoTemplate {
    tree: Tree,
    /// Prefix of every key that a confd template names.
    prefix: String,
    is_strict: bool,
}

impl GoTemplate {
    /// Parses a template. `name` is the template's file, as in errors.
    pub(super) fn parse(name: &str, source: &[u8], syntax: &Syntax) -> Result<GoTemplate, Error> {
        GoTemplate::parse_source(source, syntax).map_err(|error| {
            let place = Place::of(name, source, Some(error.line));
            Error::Syntax { place, what: error.what }
        })
    }

    /// Returns whether a template is written for this engine, even if it needs a function that
    /// Remora lacks.
    pub(super) fn recognizes(source: &[u8], syntax: &Syntax) -> bool {
        let error = GoTemplate::parse_source(source, syntax).err();
        error.is_none_or(|error| error.lacks_function)
    }

    fn parse_source(source: &[u8], syntax: &Syntax) -> Result<GoTemplate, SyntaxError> {
        let (dialect, prefix) = match &syntax.engine {
            Engine::Confd { prefix } => (Dialect::Confd, prefix.clone()),
            Engine::Jinja | Engine::ConsulTemplate | Engine::ConsulTemplateOrJinja => {
                (Dialect::ConsulTemplate, String::new())
            }
        };
        let tree = parser::parse(&escape::encode(source), &syntax.delimiters, dialect)?;
        Ok(GoTemplate { tree, prefix, is_strict: syntax.strict })
    }

    pub(super) fn render(
        &self,
        name: &str,
        source: &[u8],
        session: &Session,
        dot: Option<String>,
    ) -> Result<Vec<u8>, Error> {
        let mut machine = Machine::new(&self.tree, session, &self.prefix, self.is_strict);
        let text = machine.run(dot.map_or(Value::Nil, Value::text));
        text.map(Builder::into_bytes).map_err(|(line, stop)| {
            let place = Place::of(name, source, Some(line));
            match stop {
                Stop::Failed(failure) => {
                    Error::Evaluation { place, kind: failure.kind(), what: failure.what }
                }
                Stop::OutOfFuel => Error::Endless { place, fuel: limits::TEMPLATE_FUEL },
                Stop::TooLarge => {
                    Error::TooLarge { template: place.template, max: limits::RENDERED_FILE }
                }
            }
        })
    }
}
