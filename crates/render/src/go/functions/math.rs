//! Arithmetic of consul-template. The second argument is the first operand, as pipes need it.

use std::cmp::Ordering;

use super::{Arguments, Function, function};
use crate::go::compare::integer;
use crate::go::machine::Stop;
use crate::go::types::Type;
use crate::go::value::Value;

const TWO: &[Type] = &[Type::Any, Type::Any];

pub(super) static FUNCTIONS: &[Function] = &[
    function("add", TWO, |_, a| calculate(a, i64::checked_add, u64::checked_add, |x, y| x + y)),
    function("subtract", TWO, |_, a| {
        calculate(a, i64::checked_sub, u64::checked_sub, |x, y| x - y)
    }),
    function("multiply", TWO, |_, a| {
        calculate(a, i64::checked_mul, u64::checked_mul, |x, y| x * y)
    }),
    function("divide", TWO, |_, a| calculate(a, i64::checked_div, u64::checked_div, |x, y| x / y)),
    function("modulo", TWO, |_, a| {
        if [0, 1].iter().any(|at| matches!(a.get(*at), Value::Float(_))) {
            return Err("modulo takes integers only".into());
        }
        calculate(a, i64::checked_rem, u64::checked_rem, |x, _| x)
    }),
    function("minimum", TWO, |_, a| chosen(a, Ordering::Less)),
    function("maximum", TWO, |_, a| chosen(a, Ordering::Greater)),
];

/// Two numbers of a common type.
enum Pair {
    Signed(i64, i64),
    Unsigned(u64, u64),
    Float(f64, f64),
}

fn float(value: &Value) -> Result<f64, Stop> {
    match (value, integer(value)) {
        (Value::Float(float), _) => Ok(*float),
        (_, Some(n)) => Ok(n as f64),
        _ => Err(format!("{} is not a number", value.type_name()).into()),
    }
}

fn pair(a: &Arguments) -> Result<Pair, Stop> {
    let (first, second) = (a.get(1), a.get(0));
    let floats = Pair::Float(float(first)?, float(second)?);
    if let (Some(x), Some(y)) = (first.unsigned(), second.unsigned()) {
        return Ok(Pair::Unsigned(x, y));
    }
    let signed = |value: &Value| value.signed().or_else(|| value.unsigned().map(|n| n as i64));
    Ok(signed(first).zip(signed(second)).map_or(floats, |(x, y)| Pair::Signed(x, y)))
}

fn calculate(
    a: &Arguments,
    signed: fn(i64, i64) -> Option<i64>,
    unsigned: fn(u64, u64) -> Option<u64>,
    floating: fn(f64, f64) -> f64,
) -> Result<Value, Stop> {
    let result = match pair(a)? {
        Pair::Signed(x, y) => signed(x, y).map(Value::Int64),
        Pair::Unsigned(x, y) => unsigned(x, y).map(Value::Uint64),
        Pair::Float(x, y) => Some(Value::Float(floating(x, y))),
    };
    result.ok_or_else(|| "division by zero, or a result that is too large".into())
}

/// Returns the second argument if it compares to the first as `wins`, else the first.
fn chosen(a: &Arguments, wins: Ordering) -> Result<Value, Stop> {
    let order = match pair(a)? {
        Pair::Signed(x, y) => x.partial_cmp(&y),
        Pair::Unsigned(x, y) => x.partial_cmp(&y),
        Pair::Float(x, y) => x.partial_cmp(&y),
    };
    let value = if order == Some(wins) { a.get(1) } else { a.get(0) };
    // The results have Go's widest types.
    Ok(match value {
        Value::Int(n) => Value::Int64(*n),
        Value::Byte(n) => Value::Uint64(u64::from(*n)),
        other => other.clone(),
    })
}
