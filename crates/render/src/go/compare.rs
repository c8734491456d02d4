//! Compares values: by Go's `==` and `<` as templates have them, and by `reflect.DeepEqual`.

use std::cmp::Ordering;
use std::rc::Rc;

use super::machine::{Machine, Stop};
use super::value::Value;

/// Returns an integer of any type.
pub(super) fn integer(value: &Value) -> Option<i128> {
    value.signed().map(i128::from).or_else(|| value.unsigned().map(i128::from))
}

/// Orders two integers, floats or texts. A float that is not a number has no order.
pub(super) fn compare(a: &Value, b: &Value) -> Result<Option<Ordering>, Stop> {
    if let (Some(a), Some(b)) = (integer(a), integer(b)) {
        return Ok(Some(a.cmp(&b)));
    }
    if let (Some(a), Some(b)) = (a.as_bytes(), b.as_bytes()) {
        return Ok(Some(a.cmp(b)));
    }
    match (a, b) {
        (Value::Float(a), Value::Float(b)) => Ok(a.partial_cmp(b)),
        _ => Err(format!("{} and {} can't be compared", a.type_name(), b.type_name()).into()),
    }
}

/// Returns whether two plain values are equal. Lists and maps can be compared only with nil.
pub(super) fn is_equal(a: &Value, b: &Value) -> Result<bool, Stop> {
    match (a, b) {
        (Value::Bool(a), Value::Bool(b)) => Ok(a == b),
        (Value::Time(a), Value::Time(b)) => Ok(a == b),
        (Value::Record(a), Value::Record(b)) => Ok(Rc::ptr_eq(a, b)),
        (Value::Nil, other) | (other, Value::Nil) => Ok(other.is_nil()),
        (Value::List(_), Value::List(_)) | (Value::Map(_), Value::Map(_))
            if a.is_nil() || b.is_nil() =>
        {
            Ok(a.is_nil() == b.is_nil())
        }
        _ => Ok(compare(a, b)? == Some(Ordering::Equal)),
    }
}

/// Returns whether two values have the same type and content.
pub(super) fn is_same(machine: &mut Machine<'_>, a: &Value, b: &Value) -> Result<bool, Stop> {
    machine.spend(0)?;
    if a.kind() != b.kind() || a.len() != b.len() {
        return Ok(false);
    }
    match (a, b) {
        (Value::List(a), Value::List(b)) if Rc::ptr_eq(a, b) => Ok(true),
        (Value::Map(a), Value::Map(b)) if Rc::ptr_eq(a, b) => Ok(true),
        (Value::List(a), Value::List(b)) if a.is_nil != b.is_nil => Ok(false),
        (Value::List(a), Value::List(b)) => {
            machine.enter()?;
            for (a, b) in a.items.iter().zip(&b.items) {
                if !is_same(machine, a, b)? {
                    machine.leave();
                    return Ok(false);
                }
            }
            machine.leave();
            Ok(true)
        }
        (Value::Map(a), Value::Map(b)) => {
            let (a, b) = (a.entries.borrow(), b.entries.borrow());
            machine.enter()?;
            for ((a_key, a), (b_key, b)) in a.iter().zip(b.iter()) {
                if a_key != b_key || !is_same(machine, a, b)? {
                    machine.leave();
                    return Ok(false);
                }
            }
            machine.leave();
            Ok(true)
        }
        _ => is_equal(a, b),
    }
}
