//! Changes single settings in the text of a server's config.
//!
//! Serializing the parsed config again would lose its comments and the order of its links, and would
//! turn scalars such as `mode: 0640` or `rack: 010` into other values.

use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::Value;

/// The settings that can change, each as the keys that lead to it.
const SETTINGS: [&[&str]; 4] =
    [&["node"], &["http", "hosts"], &["cluster", "advertise"], &["cluster", "join"]];

/// Returns `text`, which is the content of `path`, with the settings of `wanted`.
pub(super) fn apply(path: &Path, text: &str, wanted: &Value) -> Result<String> {
    let current: Value = remora_config::parse_as(path, text)?;
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    for keys in SETTINGS {
        let [old, new] = [&current, wanted].map(|it| keys.iter().fold(it, |it, key| &it[key]));
        if old != new {
            set(&mut lines, keys, new);
        }
    }
    let edited = lines.join("\n") + "\n";
    ensure!(
        remora_config::parse_as::<Value>(path, &edited).is_ok_and(|config| config == *wanted),
        "cannot edit {}: write the sections `cluster` and `http` with one setting on each line",
        path.display()
    );
    Ok(edited)
}

/// Replaces or adds a setting of a block mapping. The value is written in JSON, which is YAML too.
fn set(lines: &mut Vec<String>, keys: &[&str], value: &Value) {
    let Some((key, inner)) = keys.split_first() else { return };
    let depth = lines.iter().find_map(|line| indentation(line)).unwrap_or_default();
    let prefix = format!("{:depth$}{key}:", "");
    let Some(start) = lines.iter().position(|line| line.starts_with(&prefix)) else {
        lines.push(format!("{prefix} {value}"));
        return;
    };
    // The items of a list may be at the depth of its key.
    let is_sibling = |line: &String| {
        indentation(line).is_some_and(|own| own <= depth && !line[own..].starts_with(['-', ']']))
    };
    let mut rest = lines.split_off(start + 1);
    let next = rest.iter().position(is_sibling).unwrap_or(rest.len());
    // The comments before the next setting belong to that.
    let last = rest[..next].iter().rposition(|line| indentation(line).is_some());
    let mut body: Vec<String> = rest.drain(..last.map_or(0, |last| last + 1)).collect();
    if inner.is_empty() {
        lines[start] = format!("{prefix} {value}");
    } else {
        set(&mut body, inner, value);
        lines.extend(body);
    }
    lines.extend(rest);
}

/// Returns `None` for a line without content.
fn indentation(line: &str) -> Option<usize> {
    let content = line.trim_start_matches(' ');
    (!content.trim().is_empty() && !content.starts_with('#')).then(|| line.len() - content.len())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn with_new_cluster(text: &str) -> Result<String> {
        let path = Path::new("remora.yaml");
        let mut config: Value = remora_config::parse_as(path, text)?;
        config["cluster"]["join"] = json!(["a", "b"]);
        config["cluster"]["advertise"] = json!("join");
        apply(path, text, &config)
    }

    #[test]
    fn all_other_lines_stay_as_they_are() {
        let before = "# Ours\n---\nmeta: { rack: 010, join: no }\ncluster:\n";
        let after = "\n# Nearest first\ndatacenters: { paris: {}, amsterdam: {} }\n";
        let edited = "  join: [\"a\",\"b\"]\n  # Odd\n  expect: 3\n  advertise: \"join\"\n";
        for join in [" [a]", "\n  - a", "\n    - a\n    # Gone\n    - c", " [\n    a\n    ]"] {
            let text = format!("{before}  join:{join}\n  # Odd\n  expect: 3\n{after}");
            for text in [text.replace('\n', "\r\n"), text] {
                assert_eq!(with_new_cluster(&text).unwrap(), format!("{before}{edited}{after}"));
            }
        }
    }

    #[test]
    fn a_section_on_one_line_is_refused() {
        let error = with_new_cluster("cluster: { join: [a] }\n").unwrap_err().to_string();
        assert!(error.contains("one setting on each line"), "{error}");
    }
}
