//! Functions that read the machine: environment, files, time, addresses, programs.

use super::sockaddr::sockaddr;
use super::{Arguments, Function, function, missing};
use crate::binary::Origin;
use crate::escape;
use crate::go::machine::{Machine, Stop};
use crate::go::time::{RFC3339, Time};
use crate::go::types::{TEXT, Type};
use crate::go::value::Value;

pub(super) static FUNCTIONS: &[Function] = &[
    function("env", &[TEXT], |m, a| Ok(Value::text(variable(m, a.text(0)).unwrap_or_default()))),
    function("mustEnv", &[TEXT], |m, a| {
        let value = variable(m, a.text(0)).filter(|value| !value.is_empty());
        let name = a.text(0);
        Ok(Value::text(value.ok_or_else(|| format!("the environment variable {name} is not set"))?))
    }),
    function("envOrDefault", &[TEXT, Type::Bytes], |m, a| {
        Ok(variable(m, a.text(0)).map_or_else(|| a.get(1).clone(), Value::text))
    }),
    function("file", &[TEXT], |m, a| file(m, a.text(0))),
    function("timestamp", &[], timestamp).and(TEXT),
    function("sockaddr", &[], sockaddr).and(TEXT),
    function("executeTemplate", &[TEXT], |m, a| match a.len() {
        1 | 2 => m.text_of(a.text(0), a.get(1).clone()),
        given => Err(format!("a name and one value are needed, not {given} arguments").into()),
    })
    .and(Type::Any),
    function("plugin", &[TEXT], plugin).and(TEXT),
    missing(
        &["writeToFile"],
        "a template writes its own file only: add one more template for the other file",
    ),
];

pub(super) fn variable(m: &Machine<'_>, name: &str) -> Option<String> {
    m.session.environment.get(name).cloned()
}

pub(super) fn now(m: &Machine<'_>) -> Time {
    Time::since_epoch(m.session.host.now())
}

fn file(m: &mut Machine<'_>, path: &str) -> Result<Value, Stop> {
    if path.is_empty() {
        return Ok(Value::text(""));
    }
    let text = m.session.host.read_file(path)?;
    m.spend(text.len())?;
    Ok(Value::string(text, || Origin::file(path)))
}

fn timestamp(m: &mut Machine<'_>, a: &Arguments) -> Result<Value, Stop> {
    let now = now(m);
    match a.len() {
        0 => Ok(Value::text(now.format(RFC3339))),
        1 if a.text(0) == "unix" => Ok(Value::text(now.seconds.to_string())),
        1 => Ok(Value::text(now.format(a.text(0)))),
        given => Err(format!("one layout is needed, not {given} arguments").into()),
    }
}

/// Runs a program and returns its output.
fn plugin(m: &mut Machine<'_>, a: &Arguments) -> Result<Value, Stop> {
    if a.text(0).is_empty() {
        return Ok(Value::text(""));
    }
    let arguments = (1..a.len()).map(|at| a.text(at).trim()).filter(|text| !text.is_empty());
    let argv: Vec<String> =
        std::iter::once(a.text(0)).chain(arguments).map(str::to_owned).collect();
    let text = m.session.run_plugin(&argv)?;
    m.spend(text.len())?;
    let trimmed = escape::decode(escape::encode(&text).trim());
    Ok(Value::string(trimmed, || Origin::program(a.text(0))))
}
