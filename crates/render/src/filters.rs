//! Template filters for texts: digests, encodings, patterns, paths.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use minijinja::value::from_args;
use minijinja::{Environment, Error, ErrorKind, State as Engine, Value};
use minijinja_contrib::pycompat::unknown_method_callback;
use regex::{Regex, RegexBuilder};

use remora_go::regexp::GoRegex;
use remora_model::limits;

use super::binary::{self, Origin, bytes_of};
use super::digests;
use super::error::fail;
use super::replace::replace_matches;

pub(super) fn install(engine: &mut Environment<'static>) {
    engine.add_filter("b64encode", b64encode);
    engine.add_filter("b64decode", b64decode);
    engine.add_filter("md5", |value: &Value| bytes_of(value).map(digests::md5));
    engine.add_filter("sha1", |value: &Value| bytes_of(value).map(digests::sha1));
    engine.add_filter("sha256", |value: &Value| bytes_of(value).map(digests::sha256));
    engine.add_filter("sha512", |value: &Value| bytes_of(value).map(digests::sha512));
    engine.add_filter("hmac_sha256", hmac_sha256);
    engine.add_filter("regex_replace", regex_replace);
    engine.add_filter("basename", basename);
    engine.add_filter("dirname", dirname);
    engine.add_test("matching", matching);
    engine.set_unknown_method_callback(python_method);
}

/// Calls a method that texts, lists and maps have in Python.
fn python_method(
    engine: &mut Engine<'_, '_>,
    value: &Value,
    method: &str,
    args: &[Value],
) -> Result<Value, Error> {
    match (value.as_str(), method) {
        (Some(text), "removeprefix") => {
            let (prefix,): (&str,) = from_args(args)?;
            Ok(Value::from(text.strip_prefix(prefix).unwrap_or(text)))
        }
        (Some(text), "removesuffix") => {
            let (suffix,): (&str,) = from_args(args)?;
            Ok(Value::from(text.strip_suffix(suffix).unwrap_or(text)))
        }
        _ => unknown_method_callback(engine, value, method, args),
    }
}

/// Replaces every match. `$1` in the replacement is the first group.
fn regex_replace(text: &str, pattern: &str, with: &str) -> Result<String, Error> {
    let replaced = match compile(pattern)? {
        Pattern::Go(pattern) => {
            replace_matches(pattern.regex(), text, with, |groups, with, out| {
                pattern.expand(groups, with, out)
            })
        }
        Pattern::Rust(pattern) => {
            replace_matches(&pattern, text, with, |groups, with, out| groups.expand(with, out))
        }
    };
    // A failed write is reported as a text that is too large.
    replaced.ok_or_else(|| ErrorKind::WriteFailure.into())
}

/// `text is matching("^web-")`
fn matching(text: &str, pattern: &str) -> Result<bool, Error> {
    Ok(match compile(pattern)? {
        Pattern::Go(pattern) => pattern.matches(text),
        Pattern::Rust(pattern) => pattern.is_match(text),
    })
}

/// A compiled regular expression.
enum Pattern {
    Go(GoRegex),
    /// Go rejects it, but released versions accepted the syntax of the `regex` crate.
    Rust(Regex),
}

fn compile(pattern: &str) -> Result<Pattern, Error> {
    GoRegex::new(pattern).map(Pattern::Go).or_else(|error| {
        let built = RegexBuilder::new(pattern).size_limit(limits::PATTERN_PROGRAM).build();
        built.map(Pattern::Rust).map_err(|_| fail(error))
    })
}

fn hmac_sha256(value: &Value, key: &Value) -> Result<String, Error> {
    Ok(digests::hmac_sha256(bytes_of(value)?, bytes_of(key)?))
}

fn b64encode(value: &Value) -> Result<String, Error> {
    Ok(STANDARD.encode(bytes_of(value)?))
}

fn b64decode(text: &str) -> Result<Value, Error> {
    let bytes =
        STANDARD.decode(text.trim()).map_err(|error| fail(format!("b64decode: {error}")))?;
    Ok(binary::string(bytes, || Origin::unnamed("the result of b64decode")))
}

/// Returns what follows the last slash.
fn basename(path: &str) -> String {
    path.rsplit('/').next().unwrap_or(path).to_owned()
}

/// Returns what precedes the last slash.
fn dirname(path: &str) -> String {
    path.rsplit_once('/').map(|(directory, _)| directory.to_owned()).unwrap_or_default()
}
