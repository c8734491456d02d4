//! Formats every field of `/status`, for `remora status --verbose`.

use serde_json::{Map, Value};

use remora_text::printable;

use crate::cli::console::output;

/// Formats the status: scalars first, one per line, then a table for each list of objects. Unknown
/// fields, as from an agent of another release, are shown too.
pub(super) fn page(status: &Value) -> String {
    let mut lines = Vec::new();
    let mut lists = Vec::new();
    flatten("", status, &mut lines, &mut lists);
    let mut parts = Vec::new();
    if !lines.is_empty() {
        let width = lines.iter().map(|(name, _)| name.chars().count()).max().unwrap_or_default();
        let line = |(name, value): &(String, String)| format!("{name:width$}  {value}");
        parts.push(lines.iter().map(line).collect::<Vec<_>>().join("\n"));
    }
    for (name, rows) in lists {
        parts.push(format!("{}\n{}", name.to_uppercase(), list(&rows)));
    }
    parts.join("\n\n")
}

type Lines = Vec<(String, String)>;
type Lists<'a> = Vec<(String, Vec<&'a Map<String, Value>>)>;

fn flatten<'a>(name: &str, value: &'a Value, lines: &mut Lines, lists: &mut Lists<'a>) {
    match value {
        Value::Object(fields) => {
            for (field, value) in fields {
                let inner = if name.is_empty() { field.clone() } else { format!("{name}.{field}") };
                flatten(&inner, value, lines, lists);
            }
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            lists.push((name.to_owned(), items.iter().filter_map(Value::as_object).collect()));
        }
        plain => lines.push((printable(name), text(plain))),
    }
}

/// Fields that identify a row. Their columns come first.
const NAMES: [&str; 2] = ["name", "subject"];

/// Formats a table with a column for every field that any row has.
fn list(rows: &[&Map<String, Value>]) -> String {
    let mut titles: Vec<&String> = Vec::new();
    for field in rows.iter().flat_map(|row| row.keys()) {
        if !titles.contains(&field) {
            titles.push(field);
        }
    }
    let (names, others): (Vec<&String>, _) =
        titles.into_iter().partition(|it| NAMES.contains(&it.as_str()));
    let titles = [names, others].concat();
    let cells = |row: &&Map<String, Value>| -> Vec<String> {
        titles.iter().map(|title| row.get(*title).map(text).unwrap_or_default()).collect()
    };
    let head = titles.iter().map(|title| title.to_uppercase()).collect();
    output::rows(head, rows.iter().map(cells).collect())
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => printable(text),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(", "),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_printed_as_lines_and_tables() {
        let status = serde_json::json!({
            "node": "n1",
            "cluster": { "leader": "n2", "voters": ["n1", "n2"], "upstream": null },
            "board": [
                { "subject": "files//a", "level": "warning", "text": "waiting\u{1b}[31m" },
                { "subject": "dns", "level": "ok" },
            ],
        });
        let page = page(&status);
        let lines: Vec<&str> = page.lines().map(str::trim_end).collect();
        assert!(lines.contains(&"cluster.leader    n2"), "{page}");
        assert!(lines.contains(&"cluster.voters    n1, n2"), "{page}");
        assert!(lines.contains(&"cluster.upstream  -"), "{page}");
        assert!(lines.contains(&"node              n1"), "{page}");
        let status_board = lines.iter().position(|line| *line == "BOARD").expect("a table");
        assert!(lines[status_board + 1].starts_with("SUBJECT"), "{page}");
        assert!(page.contains("waiting\\u{1b}[31m"), "{page}");
        assert!(lines[status_board + 3].starts_with("dns"), "{page}");
    }
}
