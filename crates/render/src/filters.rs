//! Template filters for texts: digests, encodings, patterns, paths.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use minijinja::value::from_args;
use minijinja::{Environment, Error, ErrorKind, State as Engine, Value};
use minijinja_contrib::pycompat::unknown_method_callback;
use regex::{Regex, RegexBuilder};

use remora_model::limits;

use super::digests;
use super::replace::replace_matches;

pub(super) fn install(engine: &mut Environment<'static>) {
    engine.add_filter("b64encode", b64encode);
    engine.add_filter("b64decode", b64decode);
    engine.add_filter("md5", digests::md5);
    engine.add_filter("sha1", digests::sha1);
    engine.add_filter("sha256", digests::sha256);
    engine.add_filter("sha512", digests::sha512);
    engine.add_filter("hmac_sha256", digests::hmac_sha256);
    engine.add_filter("regex_replace", regex_replace);
    engine.add_filter("basename", basename);
    engine.add_filter("dirname", dirname);
    engine.add_test("matching", matching);
    engine.set_unknown_method_callback(python_method);
}

fn fail(what: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, what)
}

/// Calls a method that texts, lists and maps have in Python.
fn python_method(
    engine: &mut Engine<'_, '_>,
    value: &Value,
    method: &str,
    args: &[Value],
) -> Result<Value, Error> {
    let Some(text) = value.as_str() else {
        return unknown_method_callback(engine, value, method, args);
    };
    match method {
        "removeprefix" => {
            let (prefix,): (&str,) = from_args(args)?;
            Ok(Value::from(text.strip_prefix(prefix).unwrap_or(text)))
        }
        "removesuffix" => {
            let (suffix,): (&str,) = from_args(args)?;
            Ok(Value::from(text.strip_suffix(suffix).unwrap_or(text)))
        }
        _ => unknown_method_callback(engine, value, method, args),
    }
}

/// Replaces every match. `$1` in the replacement is the first group.
fn regex_replace(text: &str, pattern: &str, with: &str) -> Result<String, Error> {
    // A failed write is reported as a text that is too large.
    replace_matches(&regex(pattern)?, text, with, |groups, with, out| groups.expand(with, out))
        .ok_or_else(|| ErrorKind::WriteFailure.into())
}

/// `text is matching("^web-")`
fn matching(text: &str, pattern: &str) -> Result<bool, Error> {
    Ok(regex(pattern)?.is_match(text))
}

fn regex(pattern: &str) -> Result<Regex, Error> {
    let built = RegexBuilder::new(pattern).size_limit(limits::PATTERN_PROGRAM).build();
    built.map_err(|error| fail(error.to_string()))
}

fn b64encode(text: &str) -> String {
    STANDARD.encode(text)
}

fn b64decode(text: &str) -> Result<String, Error> {
    let bytes =
        STANDARD.decode(text.trim()).map_err(|error| fail(format!("b64decode: {error}")))?;
    String::from_utf8(bytes).map_err(|_| fail("b64decode: the bytes are not UTF-8".to_owned()))
}

/// Returns what follows the last slash.
fn basename(path: &str) -> String {
    path.rsplit('/').next().unwrap_or(path).to_owned()
}

/// Returns what precedes the last slash.
fn dirname(path: &str) -> String {
    path.rsplit_once('/').map(|(directory, _)| directory.to_owned()).unwrap_or_default()
}
