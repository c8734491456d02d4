//! Text formats that templates read and write.

mod flat;
mod read;
mod whole;

use minijinja::value::Kwargs;
use minijinja::{Environment, Error, Value};
use serde::Serialize as _;
use serde_json::ser::PrettyFormatter;

use read::Scalars;
pub use whole::{Format, key_as_is};

pub(super) fn install(engine: &mut Environment<'static>) {
    engine.add_filter("from_json", from_json);
    engine.add_filter("to_json", to_json);
    engine.add_filter("from_yaml", from_yaml);
    engine.add_filter("to_yaml", to_yaml);
    engine.add_filter("from_toml", from_toml);
    engine.add_filter("to_toml", to_toml);
    engine.add_filter("to_env", |value: &Value| flat::write(value, flat::Style::Env));
    engine.add_filter("to_properties", |value: &Value| flat::write(value, flat::Style::Properties));
}

fn fail(filter: &str, error: impl std::fmt::Display) -> Error {
    super::error::fail(format!("{filter}: {error}"))
}

/// Parses JSON.
fn from_json(text: &str) -> Result<Value, Error> {
    read::json(text).map_err(|error| fail("from_json", error))
}

/// Writes JSON: compact, or with `indent=2` on several lines. The engine's `tojson` also escapes
/// characters that are special in HTML.
fn to_json(value: &Value, options: Kwargs) -> Result<String, Error> {
    let indent: Option<usize> = options.get("indent")?;
    options.assert_all_used()?;
    let Some(indent) = indent else {
        return serde_json::to_string(value).map_err(|error| fail("to_json", error));
    };
    let indent = " ".repeat(indent.min(MAX_INDENT));
    let mut json = Vec::new();
    let formatter = PrettyFormatter::with_indent(indent.as_bytes());
    let mut serializer = serde_json::Serializer::with_formatter(&mut json, formatter);
    value.serialize(&mut serializer).map_err(|error| fail("to_json", error))?;
    String::from_utf8(json).map_err(|error| fail("to_json", error))
}

const MAX_INDENT: usize = 16;

/// Parses YAML. With `as_written=true`, numbers and booleans keep their text.
fn from_yaml(text: &str, options: Kwargs) -> Result<Value, Error> {
    let as_written: Option<bool> = options.get("as_written")?;
    options.assert_all_used()?;
    let scalars = if as_written == Some(true) { Scalars::AsWritten } else { Scalars::Typed };
    read::yaml(text, scalars).map_err(|error| fail("from_yaml", error))
}

fn to_yaml(value: &Value) -> Result<String, Error> {
    let yaml = serde_saphyr::to_string(value).map_err(|error| fail("to_yaml", error))?;
    Ok(without_last_newline(yaml))
}

fn from_toml(text: &str) -> Result<Value, Error> {
    toml::from_str(text).map_err(|error| fail("from_toml", error))
}

fn to_toml(value: &Value) -> Result<String, Error> {
    let toml = toml::to_string(value).map_err(|error| fail("to_toml", error))?;
    Ok(without_last_newline(toml))
}

/// Removes one trailing newline, since the template supplies its own. Further newlines belong to a
/// text at the end of the value.
fn without_last_newline(mut text: String) -> String {
    if text.ends_with('\n') {
        text.pop();
    }
    text
}
