//! Finds unknown functions, filters and tests in a template.

use minijinja::machinery::{Instruction, Instructions, get_compiled_template};
use minijinja::{Environment, Template, Value, context};

/// An undefined name.
pub(super) struct UnknownName {
    pub(super) line: Option<usize>,
    /// A message with its kind and the name.
    pub(super) what: String,
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Function,
    Filter,
    Test,
}

/// Returns the first undefined name in a template of `engine`, which has all functions.
pub(super) fn unknown(
    engine: &Environment<'_>,
    template: &Template<'_, '_>,
) -> Option<UnknownName> {
    let own = template.undeclared_variables(false);
    let is_known = |kind: Kind, name: &str| match kind {
        // A name that the template itself declares may be a macro.
        Kind::Function => !own.contains(name) || engine.globals().any(|(global, _)| global == name),
        Kind::Filter => is_true_for(engine, "name is filter", name),
        Kind::Test => is_true_for(engine, "name is test", name),
    };
    let compiled = get_compiled_template(template);
    let all = std::iter::once(&compiled.instructions).chain(compiled.blocks.values());
    all.flat_map(named).find(|(_, kind, name)| !is_known(*kind, name)).map(|(line, kind, name)| {
        let kind = match kind {
            Kind::Function => "function",
            Kind::Filter => "filter",
            Kind::Test => "test",
        };
        UnknownName { line, what: format!("there is no {kind} {name:?}") }
    })
}

fn is_true_for(engine: &Environment<'_>, expression: &str, name: &str) -> bool {
    let answer = engine
        .compile_expression(expression)
        .and_then(|expression| expression.eval(context! { name }));
    answer.is_ok_and(|answer| answer.is_true())
}

type NameUse = (Option<usize>, Kind, String);

fn named(instructions: &Instructions<'_>) -> Vec<NameUse> {
    let mut named = Vec::new();
    for at in 0.. {
        let mut add = |kind, name: &str| {
            // The engine allows `is  not  name`, and drops the spaces in other names as well.
            let name = name.split_whitespace().collect();
            named.push((instructions.get_line(at), kind, name));
        };
        match instructions.get(at) {
            Some(Instruction::CallFunction(name, _)) => add(Kind::Function, name),
            Some(Instruction::PerformTest(name, ..)) => add(Kind::Test, name),
            Some(Instruction::ApplyFilter(name, count, _)) => {
                add(Kind::Filter, name);
                // Some filters apply another filter or a test, whose name is an argument.
                let (kind, position) = match *name {
                    "map" => (Kind::Filter, 1),
                    "select" | "reject" => (Kind::Test, 1),
                    "selectattr" | "rejectattr" => (Kind::Test, 2),
                    _ => continue,
                };
                let argument = count.and_then(|count| constant(instructions, at, count, position));
                if let Some(name) = argument.as_ref().and_then(Value::as_str) {
                    add(kind, name);
                }
            }
            Some(_) => {}
            None => break,
        }
    }
    named
}

/// Returns the argument at `position` of a call with `count` arguments, if it and those after it
/// are constants.
fn constant(instructions: &Instructions<'_>, at: u32, count: u16, position: u16) -> Option<Value> {
    let behind = u32::from(count.checked_sub(position)?);
    let mut arguments = (at.checked_sub(behind)?..at).map(|at| match instructions.get(at) {
        Some(Instruction::LoadConst(value)) => Some(value.clone()),
        _ => None,
    });
    arguments.by_ref().collect::<Option<Vec<Value>>>()?.into_iter().next()
}
