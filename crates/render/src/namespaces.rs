//! Checks assignments to a `namespace`. They are how a template can build a value that contains
//! itself, or that gets deeper with each pass of a loop. The engine prints, compares and drops
//! values recursively, so either would overflow the stack.
//!
//! The engine has no hook for assignments. A filter is therefore inserted into the source.

use std::ops::Range;

use minijinja::machinery::{Token, tokenize};
use minijinja::syntax::SyntaxConfig;
use minijinja::tests::is_sameas;
use minijinja::value::{Rest, Tuple, ValueKind};
use minijinja::{Environment, Error, ErrorKind, State as Engine, Value};

use remora_model::limits;

const FILTER: &str = "_check_assignment";
/// The number of checked values that cost one step.
const VALUES_PER_STEP: u64 = 16;

/// A token with its position in the source.
type Located<'a> = (Token<'a>, Range<usize>);

pub(super) fn install(engine: &mut Environment<'static>) {
    engine.add_filter(FILTER, check_assignment);
}

/// Turns each `{% set ns.x = value %}` into `{% set ns.x = (value)|FILTER(ns) %}`. Line numbers do
/// not change, and syntax errors are left to the engine.
pub(super) fn guard(source: &str) -> String {
    let tokens: Vec<Located<'_>> = tokenize(source, false, SyntaxConfig::default())
        .map_while(Result::ok)
        .map(|(token, span)| (token, span.start_offset as usize..span.end_offset as usize))
        .collect();
    let mut guarded = String::with_capacity(source.len());
    let mut copied = 0;
    for tag in tokens.split(|(token, _)| matches!(token, Token::BlockStart)) {
        let mut parts = tag.split(|(token, _)| matches!(token, Token::BlockEnd));
        let Some([(Token::Ident("set"), _), statement @ ..]) = parts.next() else { continue };
        for (at, text) in insertions(source, statement).into_iter().flatten() {
            guarded.push_str(source.get(copied..at).unwrap_or_default());
            guarded.push_str(&text);
            copied = at;
        }
    }
    guarded.push_str(source.get(copied..).unwrap_or_default());
    guarded
}

/// Returns the texts to insert into a `set` statement, each with its offset. Returns `None` if it
/// assigns to no namespace.
fn insertions(source: &str, statement: &[Located<'_>]) -> Option<Vec<(usize, String)>> {
    let at =
        statement.iter().position(|(token, _)| matches!(token, Token::Assign | Token::Pipe))?;
    let (targets, rest) = statement.split_at(at);
    let ((operator, _), value) = rest.split_first()?;
    let namespaces: Vec<String> = targets
        .split(|(token, _)| matches!(token, Token::Comma | Token::ParenOpen | Token::ParenClose))
        .filter_map(|target| match target {
            [namespace @ .., (Token::Dot, _), _] => Some(text_of(source, namespace)),
            _ => None,
        })
        .collect();
    if namespaces.is_empty() {
        return None;
    }
    let filter = format!("|{FILTER}({})", namespaces.join(","));
    let end = value.last()?.1.end;
    if matches!(operator, Token::Pipe) {
        return Some(vec![(end, filter)]);
    }
    // In `ns.x = ns.x + more`, only `more` is new. Checking the whole list in each pass of a loop
    // would take quadratic time.
    let unchecked = match value.split_at_checked(targets.len()) {
        Some((old, [(Token::Plus, _), more @ ..]))
            if text_of(source, old) == text_of(source, targets) && is_one_operand(more) =>
        {
            more
        }
        // The result is a string. A filter would only be charged fuel for it.
        Some((old, [(Token::Tilde, _), more @ ..]))
            if text_of(source, old) == text_of(source, targets) && is_one_operand(more) =>
        {
            return None;
        }
        _ => value,
    };
    let start = unchecked.first()?.1.start;
    Some(vec![(start, "(".to_owned()), (end, format!("){filter}"))])
}

fn text_of(source: &str, tokens: &[Located<'_>]) -> String {
    tokens.iter().filter_map(|(_, range)| source.get(range.clone())).collect()
}

/// Returns true if the tokens certainly bind more tightly than a `+` before them.
fn is_one_operand(tokens: &[Located<'_>]) -> bool {
    let mut depth = 0_usize;
    for (token, _) in tokens {
        match token {
            Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => depth += 1,
            Token::ParenClose | Token::BracketClose | Token::BraceClose => {
                depth = depth.saturating_sub(1);
            }
            _ if depth > 0 => {}
            Token::Ident("if" | "and" | "or" | "not" | "in" | "is") => return false,
            Token::Ident(_) | Token::Dot | Token::Pipe => {}
            _ => return false,
        }
    }
    true
}

/// The namespaces of a rendering that were assigned other namespaces. Each can add to the depth of
/// a value that was checked before.
#[derive(Default)]
struct Parents(Vec<Value>);

/// Returns the value to store in the namespaces `targets`.
fn check_assignment(
    engine: &mut Engine<'_, '_>,
    value: &Value,
    targets: Rest<Value>,
) -> Result<Value, Error> {
    let mut walk = Walk { targets: &targets.0, visited: 0, has_namespace: false };
    let copy = walk.visit(engine, value, 0)?;
    if walk.has_namespace {
        let Parents(parents) = engine.get_or_insert_extension_with(Parents::default);
        for target in &targets.0 {
            if !parents.iter().any(|parent| is_sameas(parent, target)) {
                parents.push(target.clone());
            }
        }
        let max = limits::TEMPLATE_NAMESPACE_PARENTS;
        if parents.len() > max {
            return Err(invalid(format!("more than {max} namespaces contain other namespaces")));
        }
    }
    Ok(copy.unwrap_or_else(|| value.clone()))
}

struct Walk<'a> {
    targets: &'a [Value],
    visited: u64,
    has_namespace: bool,
}

impl Walk<'_> {
    /// Checks a value that is inside `depth` others. Returns a copy if it has lazy parts: a slice,
    /// for example, refers to the list that it was taken from, which hides depth from this check.
    fn visit(
        &mut self,
        engine: &Engine<'_, '_>,
        value: &Value,
        depth: usize,
    ) -> Result<Option<Value>, Error> {
        self.visited += 1;
        if self.visited.is_multiple_of(VALUES_PER_STEP) {
            engine.consume_fuel(1)?;
        }
        let kind = value.kind();
        let (Some(object), ValueKind::Seq | ValueKind::Iterable | ValueKind::Map) =
            (value.as_object(), kind)
        else {
            return Ok(None);
        };
        let max = limits::TEMPLATE_VALUE_DEPTH;
        if depth >= max {
            return Err(invalid(format!("the value is nested more than {max} levels deep")));
        }
        // The engine does not export the type.
        let is_namespace = object.type_name().ends_with("::Namespace");
        if is_namespace && self.targets.iter().any(|target| is_sameas(target, value)) {
            return Err(invalid("a namespace cannot contain itself".to_owned()));
        }
        self.has_namespace |= is_namespace;
        let mut has_copy = false;
        let mut visit_item = |item: Value| -> Result<Value, Error> {
            let copy = self.visit(engine, &item, depth + 1)?;
            has_copy |= copy.is_some();
            Ok(copy.unwrap_or(item))
        };
        if kind == ValueKind::Map {
            let mut pairs = Vec::new();
            for (key, item) in object.try_iter_pairs().into_iter().flatten() {
                pairs.push((visit_item(key)?, visit_item(item)?));
            }
            return Ok((has_copy && !is_namespace).then(|| Value::from_pairs(pairs)));
        }
        let items = object.try_iter().into_iter().flatten();
        let items = items.map(visit_item).collect::<Result<Vec<Value>, Error>>()?;
        // A copy has the same kind, because each is printed differently.
        Ok(if kind == ValueKind::Iterable {
            Some(Value::make_object_iterable(items, |items| Box::new(items.iter().cloned())))
        } else if has_copy && value.is_tuple() {
            Some(Value::from(Tuple::from(items)))
        } else if has_copy && value.downcast_object_ref::<Vec<Value>>().is_some() {
            Some(Value::from(items))
        } else {
            None
        })
    }
}

fn invalid(what: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, what)
}
