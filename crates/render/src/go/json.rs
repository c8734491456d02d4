//! Writes values as Go's `encoding/json` does.

use remora_go::{float, json};

use super::machine::{Stop, check_text_len};
use super::print::{check_nesting, text_of};
use super::time::RFC3339_NANO;
use super::types::ANY_MAP;
use super::value::{Key, Value};

/// Options of the JSON encoder.
#[derive(Debug, Clone, Copy)]
pub(super) struct Style {
    /// Writes each item on a line of its own.
    pub(super) is_pretty: bool,
    /// Escapes `<`, `>` and `&`, so that a browser doesn't take them for HTML.
    pub(super) is_escaped: bool,
}

pub(super) fn encode(value: &Value, style: Style) -> Result<String, Stop> {
    let mut out = String::new();
    Writer { out: &mut out, style }.value(value, 0)?;
    Ok(out)
}

struct Writer<'a> {
    out: &'a mut String,
    style: Style,
}

impl Writer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<(), Stop> {
        check_nesting(depth)?;
        check_text_len(self.out.len())?;
        match value {
            _ if value.is_nil() => self.out.push_str("null"),
            Value::Duration(n) => self.out.push_str(&n.to_string()),
            Value::Float(n) => self.float(*n)?,
            Value::Text(text) => self.text(text),
            Value::Time(time) => self.text(&time.format(RFC3339_NANO)),
            Value::List(list) => {
                let mut items = list.items.iter().map(|item| (None, item.clone()));
                self.items(['[', ']'], &mut items, depth)?;
            }
            Value::Map(map) if map.kind == ANY_MAP => {
                let what = "maps from YAML have keys of any type, which JSON doesn't allow";
                return Err(what.into());
            }
            Value::Map(map) => {
                let entries = map.entries.borrow();
                let mut items =
                    entries.iter().map(|(key, value)| (Some(name_of(key)), value.clone()));
                self.items(['{', '}'], &mut items, depth)?;
            }
            Value::Record(record) => match record.text() {
                Some(text) => self.text(&text),
                None => {
                    let mut fields = record.fields().map(|(name, it)| (Some(name.to_owned()), it));
                    self.items(['{', '}'], &mut fields, depth)?;
                }
            },
            // A string that is not UTF-8 is refused. Go would write U+FFFD.
            plain => self.out.push_str(&text_of(plain)?),
        }
        Ok(())
    }

    fn items(
        &mut self,
        [open, close]: [char; 2],
        items: &mut dyn Iterator<Item = (Option<String>, Value)>,
        depth: usize,
    ) -> Result<(), Stop> {
        self.out.push(open);
        let mut is_empty = true;
        for (name, item) in items {
            if !is_empty {
                self.out.push(',');
            }
            is_empty = false;
            self.line(depth + 1);
            if let Some(name) = name {
                self.text(&name);
                self.out.push_str(if self.style.is_pretty { ": " } else { ":" });
            }
            self.value(&item, depth + 1)?;
        }
        if !is_empty {
            self.line(depth);
        }
        self.out.push(close);
        Ok(())
    }

    fn line(&mut self, depth: usize) {
        if self.style.is_pretty {
            self.out.push('\n');
            self.out.push_str(&"  ".repeat(depth));
        }
    }

    fn float(&mut self, n: f64) -> Result<(), Stop> {
        let Some(text) = json::format_float(n) else {
            return Err(format!("JSON has no number for {}", float::format(n, 'g', None)).into());
        };
        self.out.push_str(&text);
        Ok(())
    }

    fn text(&mut self, text: &str) {
        self.out.push_str(&json::format_string(text, self.style.is_escaped));
    }
}

fn name_of(key: &Key) -> String {
    match key {
        Key::Text(text) => text.to_string(),
        Key::Int(n) => n.to_string(),
        other => format!("{other:?}"),
    }
}
