//! Writes values as TOML, in the layout of consul-template.

use remora_go::{duration, float};

use super::machine::{Stop, check_text_len};
use super::print::{NESTING, check_nesting, text_of};
use super::time::RFC3339_NANO;
use super::value::{Key, Value};

pub(super) fn encode(value: &Value) -> Result<String, Stop> {
    let mut out = String::new();
    let entries = entries(value)?.ok_or("only a map can be written as TOML")?;
    write_table(&mut out, &[], entries)?;
    Ok(out)
}

type Entries = Vec<(String, Value)>;

/// Returns the entries of a map or struct, without those that have no value.
fn entries(value: &Value) -> Result<Option<Entries>, Stop> {
    let mut entries = match value {
        Value::Map(map) => {
            let entries = map.entries.borrow();
            let entry = |(key, value): (&Key, &Value)| match key {
                Key::Text(key) => Ok((key.to_string(), value.clone())),
                _ => Err(Stop::from("TOML allows only texts as keys")),
            };
            entries.iter().map(entry).collect::<Result<Entries, Stop>>()?
        }
        Value::Record(record) => record.fields().map(|(name, it)| (name.to_owned(), it)).collect(),
        _ => return Ok(None),
    };
    entries.retain(|(_, value)| !value.is_nil());
    Ok(Some(entries))
}

fn is_table(value: &Value) -> bool {
    match value {
        Value::Map(_) | Value::Record(_) => true,
        Value::List(list) => {
            !list.items.is_empty()
                && list.items.iter().all(|item| matches!(item, Value::Map(_) | Value::Record(_)))
        }
        _ => false,
    }
}

/// Writes a table: first its own keys, then the tables within it.
fn write_table(out: &mut String, path: &[String], entries: Entries) -> Result<(), Stop> {
    if path.len() > NESTING {
        return Err(format!("more than {NESTING} nested tables").into());
    }
    check_text_len(out.len())?;
    let indent = "  ".repeat(path.len());
    let (tables, plain): (Entries, Entries) =
        entries.into_iter().partition(|(_, value)| is_table(value));
    for (name, value) in plain {
        out.push_str(&format!("{indent}{} = ", key(&name)));
        write_inline(out, &value, 0)?;
        out.push('\n');
    }
    for (name, value) in tables {
        let path: Vec<String> = path.iter().cloned().chain([key(&name)]).collect();
        let title = path.join(".");
        let (header, items) = match &value {
            Value::List(list) => (format!("[[{title}]]"), list.items.as_slice()),
            table => (format!("[{title}]"), std::slice::from_ref(table)),
        };
        let has_blank_line = path.len() == 1 || matches!(value, Value::List(_));
        for item in items {
            if has_blank_line && !out.is_empty() {
                out.push('\n');
            }
            out.push_str(&format!("{indent}{header}\n"));
            write_table(out, &path, self::entries(item)?.unwrap_or_default())?;
        }
    }
    Ok(())
}

fn write_inline(out: &mut String, value: &Value, depth: usize) -> Result<(), Stop> {
    check_nesting(depth)?;
    check_text_len(out.len())?;
    match value {
        Value::Nil => return Err("TOML has no lists with items without a value".into()),
        Value::Float(n) if n.is_nan() => out.push_str("nan"),
        Value::Float(n) if n.is_infinite() => out.push_str(if *n > 0.0 { "+inf" } else { "-inf" }),
        Value::Float(n) => {
            let text = float::format(*n, 'f', None);
            let point = if text.contains('.') { "" } else { ".0" };
            out.push_str(&format!("{text}{point}"));
        }
        Value::Text(text) => out.push_str(&quoted(text)),
        Value::Duration(n) => out.push_str(&quoted(&duration::format_signed(*n))),
        Value::Time(time) => out.push_str(&time.format(RFC3339_NANO)),
        Value::List(list) => {
            out.push('[');
            for (at, item) in list.items.iter().enumerate() {
                out.push_str(if at > 0 { ", " } else { "" });
                write_inline(out, item, depth + 1)?;
            }
            out.push(']');
        }
        Value::Map(_) | Value::Record(_) => {
            out.push('{');
            for (at, (name, item)) in entries(value)?.unwrap_or_default().iter().enumerate() {
                out.push_str(if at > 0 { ", " } else { "" });
                out.push_str(&format!("{} = ", key(name)));
                write_inline(out, item, depth + 1)?;
            }
            out.push('}');
        }
        plain => out.push_str(&text_of(plain)?),
    }
    Ok(())
}

fn key(name: &str) -> String {
    let is_bare = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    match !name.is_empty() && name.chars().all(is_bare) {
        true => name.to_owned(),
        false => quoted(name),
    }
}

fn quoted(text: &str) -> String {
    // TOML has the escapes of JSON, but also forbids a literal DEL.
    serde_json::Value::from(text).to_string().replace('\u{7f}', "\\u007f")
}
