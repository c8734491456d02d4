//! `--data`: keys from a file of JSON or YAML, or from an export.
//!
//! A map or a list is a folder, and the items of a list are named 0, 1 and so on. A value keeps its
//! text as written, and null is the empty value.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{anyhow, bail, ensure};

use remora_admin_api::TemplateKey;
use remora_model::{limits, read_text};
use remora_state::State;

use super::json_syntax;
use super::partial_state::state_of_keys;
use super::yaml_tree::{self, Entry, Node};
use crate::cli::commands::kv::export_import::{self, Pair};
use crate::cli::console::input::read_file;
use crate::cli::{CliError, Result};

/// The approximate memory of a key or a folder, apart from its name and value.
const ENTRY_OVERHEAD: usize = 128;

/// Returns a state that holds only the keys of a file.
pub(super) fn read_state(file: &Path) -> Result<State> {
    let pairs = parse(&read_file(file, limits::CLI_RESPONSE)?).map_err(|why| {
        let name = if file == Path::new("-") { Path::new("standard input") } else { file };
        CliError::usage(anyhow!("{}: {why}", name.display()))
    })?;
    // The indexes are those that the keys would get in a new cluster, whose revision is 1.
    let keys = pairs.into_iter().zip(2..).map(|(Pair { key, flags, value }, index)| TemplateKey {
        key: key.into(),
        value: value.into(),
        flags,
        create: index,
        modified: index,
        lock: None,
    });
    Ok(state_of_keys(keys))
}

fn parse(bytes: &[u8]) -> anyhow::Result<Vec<Pair>> {
    let text = read_text(bytes)?;
    let text = json_syntax::normalize(&text).unwrap_or_else(|| text.into_owned());
    if text.trim_start().starts_with('[') {
        return export_import::parse(text.as_bytes(), "");
    }
    let document = yaml_tree::parse(&text)?;
    let Some(Node::Map(entries)) = document.as_deref() else {
        bail!("expected a map of keys to values, or the output of `kv export`");
    };
    let mut keys = Keys::default();
    for entry in entries {
        keys.insert(entry.name.clone(), entry)?;
    }
    Ok(keys.values.into_iter().map(|(key, (_, value))| Pair { key, flags: 0, value }).collect())
}

/// The keys of a document.
#[derive(Default)]
struct Keys {
    /// The line and the value of each key.
    values: BTreeMap<Vec<u8>, (usize, Vec<u8>)>,
    /// Aliases can expand a small file to any size.
    size: usize,
}

impl Keys {
    /// Adds a key, or all keys of a folder.
    fn insert(&mut self, path: Vec<u8>, entry: &Entry) -> anyhow::Result<()> {
        let line = entry.line;
        self.size += ENTRY_OVERHEAD + path.len();
        let max = limits::CLI_RESPONSE;
        ensure!(self.size <= max, "line {line}: the keys exceed {max} bytes");
        let value = match &*entry.node {
            Node::Scalar(value) => value,
            Node::List(entries) | Node::Map(entries) => {
                return entries.iter().try_for_each(|one| self.insert(join(&path, &one.name), one));
            }
        };
        ensure!(!path.is_empty(), "line {line}: the key is empty");
        if let Some((other, _)) = self.values.get(&path) {
            let key = String::from_utf8_lossy(&path);
            let first = line.min(*other);
            bail!("line {}: {key:?} is also on line {first}", line.max(*other));
        }
        self.size += value.len();
        self.values.insert(path, (line, value.clone()));
        Ok(())
    }
}

/// Joins a folder and a name with one slash, whether either is written with that slash or not.
fn join(folder: &[u8], name: &[u8]) -> Vec<u8> {
    let folder = folder.strip_suffix(b"/").unwrap_or(folder);
    let name = name.strip_prefix(b"/").unwrap_or(name);
    [folder, name].join(&b'/')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the keys as `key=value|key=value`.
    fn keys(bytes: &[u8]) -> anyhow::Result<String> {
        let show = |pair: &Pair| {
            format!("{}={}", String::from_utf8_lossy(&pair.key), pair.value.escape_ascii())
        };
        Ok(parse(bytes)?.iter().map(show).collect::<Vec<_>>().join("|"))
    }

    #[test]
    fn a_scalar_keeps_its_text() {
        let big = "123456789012345678901234567890";
        for text in ["8080", "1.10", "007", "1e3", "-0", "0x1F", big, "true", "yes", "No", "12:30"]
        {
            for file in [format!("a: {text}"), format!(r#"{{"a":{text}}}"#)] {
                assert_eq!(keys(file.as_bytes()).unwrap(), format!("a={text}"), "{file}");
            }
        }
    }

    #[test]
    fn maps_and_lists_are_folders() {
        for (file, expected) in [
            ("{}", ""),
            (r#"{"a/b": "x", "/c//d": "y"}"#, "/c//d=y|a/b=x"),
            (r#"{"a": {"b": {"c": 1}, "d": [true, {"e": 2}]}}"#, "a/b/c=1|a/d/0=true|a/d/1/e=2"),
            ("a/:\n  b: 1\n/c:\n  /d: 2\n", "/c/d=2|a/b=1"),
            ("a: 1\na/b: 2\nc: {}\nd: []", "a=1|a/b=2"),
            ("a: null\nb: ~\nc:\nd: 'null'\ne: !!str null", "a=|b=|c=|d=null|e=null"),
            ("null: 1\n007: 2\non: 3", "007=2|null=1|on=3"),
            ("a: |\n  x\n  y\nb: !!binary /wA=", r"a=x\ny\n|b=\xff\x00"),
            ("a: &x {b: 1, c: 2}\nd: {<<: *x, c: 3}", "a/b=1|a/c=2|d/b=1|d/c=3"),
            ("a: &x 1\nb: *x", "a=1|b=1"),
            (r#"{"a": "\ud83d\ude00\/"}"#, r"a=\xf0\x9f\x98\x80/"),
            ("{\"a\": \"\u{7f}\u{85}\"}", r"a=\x7f\xc2\x85"),
            ("{a: //x, b: 'it''s // y', c: http://z}", r"a=//x|b=it\'s // y|c=http://z"),
        ] {
            assert_eq!(keys(file.as_bytes()).unwrap(), expected, "{file}");
        }
    }

    #[test]
    fn every_way_to_save_a_file_gives_the_same_keys() {
        for file in [
            "{\n\t\"a\": {\n\t\t\"b\": \"x // y\"\n\t}\n}\n",
            "// keys\n{\n  // the app's\n  \"a/b\": \"x // y\", /* one\n more */\n}\n",
            "# keys\n---\na:\n  # the app's\n  b: x // y # end\n",
            "[\n\t{\"key\": \"a/b\", \"flags\": 0, \"value\": \"eCAvLyB5\"}\n]\n",
        ] {
            let marked = format!("\u{feff}{}", file.replace('\n', "\r\n"));
            let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [file.as_bytes(), marked.as_bytes(), little.as_slice(), big.as_slice()] {
                assert_eq!(keys(bytes).unwrap(), "a/b=x // y", "{bytes:?}");
            }
        }
    }

    #[test]
    fn errors_name_the_line_or_the_key() {
        let deep = format!("a: {}{}", "[".repeat(100), "]".repeat(100));
        for (file, expected) in [
            ("a: 1\nb: 2\na: 3", "line 3: \"a\" is also on line 1"),
            ("{\"a\": {\"b\": 1},\n\"a\": {\"c\": 2}}", "line 2: \"a\" is also on line 1"),
            ("a/b: 1\na:\n  b: 2", "line 3: \"a/b\" is also on line 1"),
            ("a: 1\n'': 2", "line 2: the key is empty"),
            ("a: 1\n---\nb: 2", "line 3: a second document"),
            ("a: 1\n[b]: 2", "line 2: the name of a key must be text"),
            ("a: !vault x", "line 1: the tag !vault is not supported"),
            ("a: !!binary '*'", "line 1: !!binary needs base64"),
            ("a: 1\nb: *none", "line 2: "),
            (deep.as_str(), "line 1: the keys are nested deeper"),
            ("", "expected a map"),
            ("A=1\nB=2", "expected a map"),
            ("- a", "expected a map"),
            (r#"[{"key": "a"}, {"key": "a"}]"#, "entry 2: the key duplicates entry 1"),
        ] {
            let error = keys(file.as_bytes()).expect_err(file).to_string();
            assert!(error.starts_with(expected), "{file}: {error}");
        }
        let error = keys(b"a: 1\nb: \xe9").expect_err("Latin-1").to_string();
        assert!(error.starts_with("line 2 is not text in UTF-8"), "{error}");
    }

    #[test]
    fn aliases_cannot_expand_without_a_bound() {
        let mut file = format!("a0: &a0 {{{}: []}}\n", "k".repeat(1000));
        for level in 1..30 {
            file += &format!("a{level}: &a{level} [*a{0}, *a{0}]\n", level - 1);
        }
        let error = keys(file.as_bytes()).expect_err("too large").to_string();
        assert!(error.contains("the keys exceed"), "{error}");
    }
}
