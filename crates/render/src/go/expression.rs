//! Evaluates pipelines: functions and their arguments, fields and methods.

use std::sync::Arc;

use super::builder::TEMPLATE_TEXT;
use super::functions::{Dialect, Function, SCRATCH, scratch_method};
use super::machine::{Machine, Stop};
use super::syntax::{Command, Number, Operand, Pipeline};
use super::types::{TAGS, Type};
use super::value::{Key, Value};

impl<'t> Machine<'t> {
    pub(super) fn pipeline(&mut self, dot: &Value, pipeline: &'t Pipeline) -> Result<Value, Stop> {
        let mut value = None;
        for command in &pipeline.commands {
            self.line = pipeline.line;
            self.spend(0)?;
            value = Some(self.command(dot, command, value)?);
        }
        let value = value.unwrap_or(Value::Nil);
        for name in &pipeline.variables {
            match pipeline.assigns {
                true => *self.frame.variable(name)? = value.clone(),
                false => self.frame.declare(name, value.clone()),
            }
        }
        Ok(value)
    }

    /// Evaluates one command of a pipeline. `last` is the result of the previous command.
    fn command(
        &mut self,
        dot: &Value,
        command: &'t Command,
        last: Option<Value>,
    ) -> Result<Value, Stop> {
        let (receiver, names) = match &command.first {
            Operand::Function(function) => {
                return self.function(dot, function, &command.arguments, last);
            }
            Operand::Chain(operand, names) => (self.operand(dot, operand)?, names),
            Operand::Nil => return Err("nil is not a value by itself".into()),
            _ if last.is_some() => return Err("only a function can follow `|`".into()),
            operand => return self.operand(dot, operand),
        };
        let mut arguments = Vec::with_capacity(command.arguments.len());
        for argument in &command.arguments {
            arguments.push(self.operand(dot, argument)?);
        }
        arguments.extend(last);
        self.fields(receiver, names, &arguments)
    }

    /// Evaluates an operand where any type is allowed.
    fn operand(&mut self, dot: &Value, operand: &'t Operand) -> Result<Value, Stop> {
        match operand {
            Operand::Dot => Ok(dot.clone()),
            Operand::Nil => Ok(Value::Nil),
            Operand::Bool(yes) => Ok(Value::Bool(*yes)),
            Operand::Number(number) => untyped(number),
            Operand::Text(text) => Ok(Value::Text(text.clone())),
            Operand::Binary(bytes) => Ok(Value::string(bytes.clone(), || TEMPLATE_TEXT)),
            Operand::Variable(name) => self.frame.variable(name).cloned(),
            Operand::Chain(operand, names) => {
                let receiver = self.operand(dot, operand)?;
                self.fields(receiver, names, &[])
            }
            Operand::Function(function) => self.function(dot, function, &[], None),
            Operand::Pipeline(pipeline) => {
                self.enter()?;
                let value = self.pipeline(dot, pipeline)?;
                self.leave();
                Ok(value)
            }
        }
    }

    /// Reads field after field. The last one may be a method, which gets the arguments.
    fn fields(
        &mut self,
        mut receiver: Value,
        names: &[Arc<str>],
        arguments: &[Value],
    ) -> Result<Value, Stop> {
        let last = names.len().saturating_sub(1);
        for (at, name) in names.iter().enumerate() {
            let arguments = if at == last { arguments } else { &[] };
            let was_nil = matches!(receiver, Value::Nil);
            receiver = self.field(&receiver, name, arguments)?;
            // With `missingkey=zero` a missing entry is a nil of its type, which has no fields.
            let is_nil = !was_nil && matches!(receiver, Value::Nil);
            if is_nil && at < last && self.tree.dialect == Dialect::ConsulTemplate {
                return Err(format!("{name} has no value, so it has no fields").into());
            }
        }
        Ok(receiver)
    }

    fn field(&mut self, receiver: &Value, name: &str, arguments: &[Value]) -> Result<Value, Stop> {
        let kind = || receiver.type_name();
        if let Some(result) = self.method(receiver, name, arguments) {
            return self.call(|_| result).map_err(|stop| stop.explain(arguments).within(name));
        }
        if !arguments.is_empty() {
            return Err(
                format!("{name} of {} is not a method, so it takes no arguments", kind()).into()
            );
        }
        match receiver {
            Value::Nil if self.is_strict => {
                Err(format!("there is no value, so there is no field {name:?}").into())
            }
            // Consul-template's default is Go's option `missingkey=zero`.
            Value::Nil => Ok(Value::Nil),
            Value::Map(map) if matches!(map.kind, Type::Map(Type::Text | Type::Any, _)) => {
                match map.get(name) {
                    Some(value) => Ok(value),
                    None if self.is_strict => Err(format!("the map has no field {name:?}").into()),
                    None => Ok(Value::zero(map.item_kind())),
                }
            }
            Value::Record(record) => {
                record.get(name).ok_or_else(|| format!("{} has no field {name}", kind()).into())
            }
            _ => Err(format!("{} has no field {name}", kind()).into()),
        }
    }

    fn method(
        &mut self,
        receiver: &Value,
        name: &str,
        arguments: &[Value],
    ) -> Option<Result<Value, Stop>> {
        match receiver {
            Value::Record(it) if it.kind() == SCRATCH => scratch_method(self, name, arguments),
            Value::Record(record) => record.call(name, arguments),
            Value::Time(time) => time.call(name, arguments),
            Value::List(list) if list.kind == TAGS && name == "Contains" => {
                let tag = arguments.first().and_then(Value::as_text);
                let is_it = |item: &Value| item.as_text() == tag;
                Some(match tag {
                    Some(_) => Ok(Value::Bool(list.items.iter().any(is_it))),
                    None => Err("a string is required".into()),
                })
            }
            _ => None,
        }
    }

    fn function(
        &mut self,
        dot: &Value,
        function: &Function,
        arguments: &'t [Operand],
        last: Option<Value>,
    ) -> Result<Value, Stop> {
        let given = arguments.len() + usize::from(last.is_some());
        let needed = function.parameters.len();
        if given < needed || (given > needed && function.rest.is_none()) {
            let least = if function.rest.is_some() { "at least " } else { "" };
            let plural = if needed == 1 { "" } else { "s" };
            let name = function.name;
            return Err(
                format!("{name} takes {least}{needed} argument{plural}, not {given}").into()
            );
        }
        if let Some(decides) = function.short_circuit {
            // `and` and `or` stop at the argument that decides.
            let mut value = Value::Nil;
            for operand in arguments {
                value = self.operand(dot, operand)?;
                if value.is_true() == decides {
                    return Ok(value);
                }
            }
            return Ok(last.unwrap_or(value));
        }
        let mut values = Vec::with_capacity(given);
        for (at, operand) in arguments.iter().enumerate() {
            let kind = function.parameter(at);
            let value = match operand {
                Operand::Number(number) => typed(number, kind),
                operand => self.operand(dot, operand).map(Ok)?,
            };
            values.push(value.and_then(|value| assigned(value, kind)));
        }
        if let Some(last) = last {
            values.push(assigned(last, function.parameter(values.len())));
        }
        let values: Result<Vec<Value>, Stop> = values.into_iter().collect();
        let values = values.map_err(|stop| stop.within(function.name))?;
        // Functions read the texts that they take, and make new ones.
        let taken: usize = values.iter().filter_map(Value::as_bytes).map(<[u8]>::len).sum();
        self.spend(taken)?;
        self.enter()?;
        let result = self.call(|machine| function.call(machine, values));
        self.leave();
        result.map_err(|stop| stop.within(function.name))
    }
}

/// Converts a number literal for a place that accepts any type.
fn untyped(number: &Number) -> Result<Value, Stop> {
    match (number.is_float, number.float, number.int) {
        (true, Some(float), _) => Ok(Value::Float(float)),
        (_, _, Some(int)) => Ok(Value::Int(int)),
        _ => Err(format!("{} is too large for an integer", number.text).into()),
    }
}

/// Converts a number literal for a parameter of type `kind`.
fn typed(number: &Number, kind: Type) -> Result<Value, Stop> {
    let value = match kind {
        Type::Int => number.int.map(Value::Int),
        Type::Float => number.float.map(Value::Float),
        Type::Any => untyped(number).ok(),
        _ => None,
    };
    value.ok_or_else(|| format!("{} was given where {kind} is needed", number.text).into())
}

/// Checks that a parameter of type `kind` accepts the value.
fn assigned(value: Value, kind: Type) -> Result<Value, Stop> {
    match value.kind() {
        None if kind.has_nil() => Ok(Value::zero(kind)),
        None => Err(format!("no value was given where {kind} is needed").into()),
        Some(given) if kind.accepts(given) => Ok(value),
        Some(given) => Err(format!("{given} was given where {kind} is needed").into()),
    }
}

/// Returns the key that stands for `value` in a map with keys of type `kind`.
pub(super) fn key_of(value: &Value, kind: Type) -> Result<Key, Stop> {
    value.require_utf8()?;
    let fits = match kind {
        Type::Any => true,
        Type::Text => matches!(value, Value::Text(_)),
        _ => value.signed().is_some(),
    };
    let key = Key::of(value).filter(|_| fits);
    key.ok_or_else(|| format!("the map has keys of type {kind}, not {}", value.type_name()).into())
}
