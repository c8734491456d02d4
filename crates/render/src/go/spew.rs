//! Dumps values with their types, as the library `spew` does.

use remora_go::quote::quoted;

use super::builder::Builder;
use super::machine::{Stop, check_text_len};
use super::print::{Verb, check_nesting, write_value};
use super::value::Value;

pub(super) fn dump(values: &[Value]) -> Result<Value, Stop> {
    let mut out = Builder::default();
    for value in values {
        write(&mut out, value, 0)?;
        out.push('\n');
    }
    Ok(out.into_value())
}

fn write(out: &mut Builder, value: &Value, depth: usize) -> Result<(), Stop> {
    check_nesting(depth)?;
    check_text_len(out.len())?;
    let Some(kind) = value.kind() else {
        out.push_str("(interface {}) <nil>");
        return Ok(());
    };
    out.push_str(&format!("({kind}) "));
    let indent = " ".repeat(depth + 1);
    match value {
        Value::Text(text) => {
            out.push_str(&format!("(len={}) {}", text.len(), quoted(text, '"')));
        }
        Value::Binary(binary) => return Err(Stop::not_utf8(&binary.origin)),
        _ if value.is_nil() => out.push_str("<nil>"),
        Value::List(list) => {
            let len = list.items.len();
            let len = if len > 0 { format!("(len={len} cap={len}) ") } else { String::new() };
            out.push_str(&format!("{len}{{\n"));
            for (at, item) in list.items.iter().enumerate() {
                out.push_str(&indent);
                write(out, item, depth + 1)?;
                out.push_str(if at + 1 < list.items.len() { ",\n" } else { "\n" });
            }
            out.push_str(&format!("{}}}", " ".repeat(depth)));
        }
        Value::Map(map) => {
            let entries = map.entries.borrow();
            let len = entries.len();
            let shown = if len > 0 { format!("(len={len}) ") } else { String::new() };
            out.push_str(&format!("{shown}{{\n"));
            for (at, (key, item)) in entries.iter().enumerate() {
                out.push_str(&indent);
                write(out, &key.value(), depth + 1)?;
                out.push_str(": ");
                write(out, item, depth + 1)?;
                out.push_str(if at + 1 < len { ",\n" } else { "\n" });
            }
            out.push_str(&format!("{}}}", " ".repeat(depth)));
        }
        Value::Record(record) if record.text().is_none() => {
            out.push_str("{\n");
            for (at, (name, field)) in record.fields().enumerate() {
                out.push_str(&format!("{indent}{name}: "));
                write(out, &field, depth + 1)?;
                out.push_str(if record.name(at + 1).is_some() { ",\n" } else { "\n" });
            }
            out.push_str(&format!("{}}}", " ".repeat(depth)));
        }
        plain => write_value(out, plain, &Verb::plain('v'), 0)?,
    }
    Ok(())
}
