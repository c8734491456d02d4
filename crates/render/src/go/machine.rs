//! Runs a parsed template: its blocks, loops and variables.

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use remora_go::regexp::GoRegex;
use remora_model::limits;

use super::builder::Builder;
use super::print::{NO_VALUE, string_of};
use super::regex_cache::RegexCache;
use super::syntax::{Action, Block, Branch, Node, Tree};
use super::types::{CHANNEL, DICT};
use super::value::{Map, Value};
use crate::binary::Origin;
use crate::dependencies::Session;

/// The state of one rendering.
pub(super) struct Machine<'t> {
    pub(super) session: &'t Session,
    /// Prefix of the keys that confd's functions name.
    pub(super) prefix: &'t str,
    /// The values stored by `scratch`.
    pub(super) scratch: Rc<Map>,
    pub(super) tree: &'t Tree,
    /// True for Go's option `missingkey=error`.
    pub(super) is_strict: bool,
    /// The variables of the template that is running.
    pub(super) frame: Frame,
    out: Builder,
    fuel: u64,
    regexes: RegexCache,
    /// Nested blocks, calls and parentheses.
    depth: usize,
    /// The line that is evaluated.
    pub(super) line: usize,
    /// Maps that were changed. One of them may contain itself, so all are emptied at the end.
    changed: Vec<Rc<Map>>,
}

/// Why a rendering ended early.
#[derive(Debug)]
pub(super) enum Stop {
    Failed(Box<Failure>),
    OutOfFuel,
    TooLarge,
}

/// A message, and what it mentions already, so that callers do not repeat it.
#[derive(Debug, Default)]
pub(super) struct Failure {
    pub(super) what: String,
    /// The function or method that the message begins with.
    function: String,
    /// The strings that it reports as not UTF-8.
    origins: Vec<Origin>,
}

impl Failure {
    /// Returns the outermost call that has failed. Its name is in the template, so it is no value.
    pub(super) fn kind(&self) -> String {
        match self.function.as_str() {
            "" => "invalid operation".to_owned(),
            function => format!("{function} failed"),
        }
    }
}

impl Stop {
    pub(super) fn not_utf8(origin: &Origin) -> Stop {
        let origins = vec![origin.clone()];
        Stop::Failed(Box::new(Failure { what: origin.refusal(), function: String::new(), origins }))
    }

    /// Puts the name of a function or method before the message, only once in a recursion.
    pub(super) fn within(mut self, function: &str) -> Stop {
        if let Stop::Failed(failure) = &mut self
            && failure.function != function
        {
            failure.what = format!("{function}: {}", failure.what);
            failure.function = function.to_owned();
        }
        self
    }

    /// Adds the origin of a binary argument to the error of a function or method.
    pub(super) fn explain(mut self, arguments: &[Value]) -> Stop {
        if let Stop::Failed(failure) = &mut self
            && let Some(origin) = arguments.iter().find_map(Value::origin)
            && !failure.origins.contains(&origin)
        {
            failure.what = format!("{}; {}", failure.what, origin.refusal());
            failure.origins.push(origin);
        }
        self
    }
}

impl<T: fmt::Display> From<T> for Stop {
    fn from(what: T) -> Stop {
        Stop::Failed(Box::new(Failure { what: what.to_string(), ..Failure::default() }))
    }
}

/// A stack frame: the variables of a running template.
pub(super) struct Frame {
    variables: Vec<(Arc<str>, Value)>,
}

/// The control flow after a block.
#[derive(PartialEq, Eq)]
enum Flow {
    Next,
    Break,
    Continue,
}

/// Bytes that one unit of fuel pays for.
const BYTES_PER_FUEL: usize = 64;
/// Bytes that an item of a new list or map is charged as.
const BYTES_PER_ITEM: usize = 16;
/// Bytes that one unit of work for a regular expression is charged as.
const BYTES_PER_REGEX_WORK: usize = 4;

/// Checks the length of a text. No function builds one that is longer than a file may be.
pub(super) fn check_text_len(len: usize) -> Result<(), Stop> {
    if len > limits::RENDERED_FILE { Err(Stop::TooLarge) } else { Ok(()) }
}

impl<'t> Machine<'t> {
    pub(super) fn new(
        tree: &'t Tree,
        session: &'t Session,
        prefix: &'t str,
        is_strict: bool,
    ) -> Machine<'t> {
        Machine {
            session,
            prefix,
            scratch: Rc::new(Map::new(DICT, BTreeMap::new())),
            tree,
            is_strict,
            frame: Frame { variables: Vec::new() },
            out: Builder::default(),
            fuel: limits::TEMPLATE_FUEL,
            regexes: RegexCache::default(),
            depth: 0,
            line: 1,
            changed: Vec::new(),
        }
    }

    /// Runs the file. Returns the text, or the line that failed.
    pub(super) fn run(&mut self, dot: Value) -> Result<Builder, (usize, Stop)> {
        let result = self.template(&self.tree.main, dot);
        for map in self.changed.drain(..) {
            drop(map.entries.take());
        }
        result.map_err(|stop| (self.line, stop))?;
        Ok(std::mem::take(&mut self.out))
    }

    /// Runs another parsed template on this rendering's fuel, and returns its text.
    pub(super) fn run_nested(&mut self, tree: &Tree) -> Result<Value, Stop> {
        let mut nested = Machine::new(tree, self.session, "", false);
        nested.fuel = self.fuel;
        nested.regexes = std::mem::take(&mut self.regexes);
        let result = nested.run(Value::Nil);
        self.fuel = nested.fuel;
        self.regexes = nested.regexes;
        result.map(Builder::into_value).map_err(|(_, stop)| stop)
    }

    /// Runs a defined template and returns its text.
    pub(super) fn text_of(&mut self, name: &str, data: Value) -> Result<Value, Stop> {
        let body = self.defined(name)?;
        let before = std::mem::take(&mut self.out);
        let result = self.template(body, data);
        let text = std::mem::replace(&mut self.out, before);
        result.map(|()| text.into_value())
    }

    fn defined(&self, name: &str) -> Result<&'t Block, Stop> {
        let tree = self.tree;
        tree.defined.get(name).ok_or_else(|| format!("no template {name:?} is defined").into())
    }

    fn template(&mut self, body: &'t Block, data: Value) -> Result<(), Stop> {
        let own = Frame { variables: vec![("$".into(), data.clone())] };
        let caller = std::mem::replace(&mut self.frame, own);
        let result = self.block(&data, body);
        self.frame = caller;
        result.map(drop)
    }

    /// Consumes fuel for one step and for `bytes` of data.
    pub(super) fn spend(&mut self, bytes: usize) -> Result<(), Stop> {
        let cost = 1 + (bytes / BYTES_PER_FUEL) as u64;
        self.fuel = self.fuel.checked_sub(cost).ok_or(Stop::OutOfFuel)?;
        Ok(())
    }

    /// Pays for a text before it is built.
    pub(super) fn reserve_text(&mut self, len: usize) -> Result<(), Stop> {
        self.spend(len)?;
        check_text_len(len)
    }

    /// Compiles a regular expression and pays for that, unless it is compiled already. Each
    /// compilation costs at least 256 of the template's evaluation steps.
    pub(super) fn regex(&mut self, pattern: &str) -> Result<GoRegex, Stop> {
        if let Some(regex) = self.regexes.get(pattern) {
            return Ok(regex);
        }
        let regex = GoRegex::metered(pattern, |work| self.spend(work * BYTES_PER_REGEX_WORK))?;
        self.regexes.insert(pattern, regex.clone());
        Ok(regex)
    }

    /// Runs a function or method, and charges for the value that it has built.
    pub(super) fn call(
        &mut self,
        run: impl FnOnce(&mut Self) -> Result<Value, Stop>,
    ) -> Result<Value, Stop> {
        let fuel = self.fuel;
        let value = run(self)?;
        let items = match &value {
            Value::Text(_) | Value::Binary(_) => {
                self.reserve_text(value.len().unwrap_or_default())?;
                0
            }
            // A list or map with another owner is not new.
            Value::List(list) if Rc::strong_count(list) == 1 => list.items.len(),
            Value::Map(map) if Rc::strong_count(map) == 1 => map.entries.borrow().len(),
            _ => 0,
        };
        // Most functions have paid for their items already.
        let cost = (items * BYTES_PER_ITEM / BYTES_PER_FUEL) as u64;
        self.fuel = self.fuel.min(fuel.checked_sub(cost).ok_or(Stop::OutOfFuel)?);
        Ok(value)
    }

    pub(super) fn enter(&mut self) -> Result<(), Stop> {
        self.depth += 1;
        if self.depth > limits::TEMPLATE_DEPTH {
            let most = limits::TEMPLATE_DEPTH;
            return Err(format!("more than {most} nested blocks and templates").into());
        }
        Ok(())
    }

    pub(super) fn leave(&mut self) {
        self.depth -= 1;
    }

    /// Remembers a map whose entries are changed.
    pub(super) fn will_change(&mut self, map: &Rc<Map>) -> Result<(), Stop> {
        if map.is_nil {
            return Err("a map without a value can't be changed".into());
        }
        if !self.changed.last().is_some_and(|last| Rc::ptr_eq(last, map)) {
            self.changed.push(map.clone());
        }
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Stop> {
        self.spend(bytes.len())?;
        check_text_len(self.out.len() + bytes.len())?;
        self.out.push_bytes(bytes);
        Ok(())
    }

    fn block(&mut self, dot: &Value, block: &'t Block) -> Result<Flow, Stop> {
        self.enter()?;
        for node in block {
            let flow = self.node(dot, node)?;
            if flow != Flow::Next {
                self.leave();
                return Ok(flow);
            }
        }
        self.leave();
        Ok(Flow::Next)
    }

    fn node(&mut self, dot: &Value, node: &'t Node) -> Result<Flow, Stop> {
        self.line = node.line;
        match &node.action {
            Action::Text(text) => self.write(text)?,
            Action::Print(pipeline) => {
                let value = self.pipeline(dot, pipeline)?;
                if pipeline.variables.is_empty() {
                    self.print(&value)?;
                }
            }
            Action::If(branch) => return self.branch(dot, branch, false),
            Action::With(branch) => return self.branch(dot, branch, true),
            Action::Range(branch) => return self.range(dot, branch),
            Action::Template(name, data) => {
                let body = self.defined(name)?;
                let data = match data {
                    Some(pipeline) => self.pipeline(dot, pipeline)?,
                    None => Value::Nil,
                };
                self.template(body, data)?;
            }
            Action::Break => return Ok(Flow::Break),
            Action::Continue => return Ok(Flow::Continue),
        }
        Ok(Flow::Next)
    }

    fn print(&mut self, value: &Value) -> Result<(), Stop> {
        if value.kind() == Some(CHANNEL) {
            return Err("loop is only for range: it can't be written".into());
        }
        if matches!(value, Value::Nil) {
            return self.write(NO_VALUE.as_bytes());
        }
        let text = string_of(value)?;
        self.out.record_origin(&text);
        self.write(text.as_bytes().unwrap_or_default())
    }

    fn branch(&mut self, dot: &Value, branch: &'t Branch, is_with: bool) -> Result<Flow, Stop> {
        let declared = self.frame.variables.len();
        let value = self.pipeline(dot, &branch.pipeline)?;
        let flow = match value.is_true() {
            true => self.block(if is_with { &value } else { dot }, &branch.then)?,
            false => self.block(dot, &branch.otherwise)?,
        };
        self.frame.variables.truncate(declared);
        Ok(flow)
    }

    fn range(&mut self, dot: &Value, branch: &'t Branch) -> Result<Flow, Stop> {
        let declared = self.frame.variables.len();
        let value = self.pipeline(dot, &branch.pipeline)?;
        let entries: Box<dyn Iterator<Item = (Value, Value)> + '_> = match &value {
            Value::List(list) => Box::new((0..).map(Value::Int).zip(list.items.iter().cloned())),
            Value::Map(map) => {
                // The loop may change the map.
                let entries = map.pairs();
                self.spend(entries.len() * BYTES_PER_FUEL)?;
                Box::new(entries.into_iter())
            }
            Value::Int(_) | Value::Int64(_) | Value::Uint64(_) | Value::Byte(_)
                if branch.pipeline.variables.len() > 1 =>
            {
                return Err("range over a number has only one variable".into());
            }
            Value::Int(count) => Box::new((0..*count).map(|n| (Value::Nil, Value::Int(n)))),
            Value::Int64(count) => Box::new((0..*count).map(|n| (Value::Nil, Value::Int64(n)))),
            Value::Uint64(count) => Box::new((0..*count).map(|n| (Value::Nil, Value::Uint64(n)))),
            Value::Byte(count) => Box::new((0..*count).map(|n| (Value::Nil, Value::Byte(n)))),
            Value::Nil => Box::new(std::iter::empty()),
            other => return Err(format!("range can't iterate over {}", other.type_name()).into()),
        };
        let mut has_run = false;
        for (key, item) in entries {
            has_run = true;
            if self.iteration(branch, key, item)? == Flow::Break {
                break;
            }
        }
        let flow = if has_run { Flow::Next } else { self.block(dot, &branch.otherwise)? };
        self.frame.variables.truncate(declared);
        Ok(flow)
    }

    /// Runs the body of a `range` once, with its variables set to this key and item.
    fn iteration(&mut self, branch: &'t Branch, key: Value, item: Value) -> Result<Flow, Stop> {
        self.spend(0)?;
        match branch.pipeline.variables.as_slice() {
            [] => {}
            [name] => *self.frame.variable(name)? = item.clone(),
            [first, second, ..] => {
                *self.frame.variable(first)? = key;
                *self.frame.variable(second)? = item.clone();
            }
        }
        let declared = self.frame.variables.len();
        let flow = self.block(&item, &branch.then)?;
        self.frame.variables.truncate(declared);
        Ok(flow)
    }
}

impl Frame {
    pub(super) fn declare(&mut self, name: &Arc<str>, value: Value) {
        self.variables.push((name.clone(), value));
    }

    /// Returns the innermost variable with this name.
    pub(super) fn variable(&mut self, name: &str) -> Result<&mut Value, Stop> {
        let variable = self.variables.iter_mut().rev().find(|(known, _)| &**known == name);
        let (_, value) = variable.ok_or_else(|| format!("the variable ${name} is not declared"))?;
        Ok(value)
    }
}
