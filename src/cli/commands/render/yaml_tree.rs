//! Parses YAML, and so JSON, into a tree of bytes. A deserializer would turn `1.10` and `007` into
//! numbers and lose their text, so this reads the parser's events.

use std::collections::BTreeMap;
use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, StrInput, Tag};

use remora_model::limits;

/// A value. Aliases share it.
pub(super) enum Node {
    /// The text as written. Null is empty.
    Scalar(Vec<u8>),
    List(Vec<Entry>),
    Map(Vec<Entry>),
}

/// A member of a map, or an item of a list with its position as its name.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) name: Vec<u8>,
    pub(super) line: usize,
    pub(super) node: Rc<Node>,
    /// The levels of maps and lists in `node`.
    height: usize,
}

#[derive(Debug, thiserror::Error)]
#[error("line {line}: {what}")]
pub(super) struct SyntaxError {
    line: usize,
    what: String,
}

type Result<T> = std::result::Result<T, SyntaxError>;

fn fail<T>(line: usize, what: impl Into<String>) -> Result<T> {
    Err(SyntaxError { line, what: what.into() })
}

/// Returns the only document of a text, or `None` if it has none.
pub(super) fn parse(text: &str) -> Result<Option<Rc<Node>>> {
    let mut reader = Reader { events: Parser::new_from_str(text), anchors: BTreeMap::new() };
    let document = reader.read_value(0)?;
    while let Some(next) = reader.read_value(0)? {
        // A `---` at the end begins a document without content.
        if !matches!(&*next.node, Node::Scalar(text) if text.is_empty()) {
            return fail(next.line, "a second document: put all keys into one");
        }
    }
    Ok(document.map(|entry| entry.node))
}

struct Reader<'a> {
    events: Parser<'a, StrInput<'a>>,
    anchors: BTreeMap<usize, Entry>,
}

impl Reader<'_> {
    /// Reads the next value as an entry without a name. Returns `None` at the end of a map, of a
    /// list or of the text.
    fn read_value(&mut self, depth: usize) -> Result<Option<Entry>> {
        while let Some(event) = self.events.next() {
            let (event, span) =
                event.map_err(|e| SyntaxError { line: e.marker().line(), what: e.info() })?;
            let line = span.start.line();
            if let Some(tag) = event.tag().filter(|tag| !tag.is_yaml_core_schema())
                && !is_binary(tag)
            {
                return fail(line, format!("the tag {} is not supported", tag.original()));
            }
            let (node, anchor) = match event {
                Event::MappingStart { .. } | Event::SequenceStart { .. }
                    if depth > limits::NESTED_KEYS =>
                {
                    return fail_too_deep(line);
                }
                Event::MappingStart { anchor_id, .. } => {
                    (Node::Map(self.read_map(depth + 1)?), anchor_id)
                }
                Event::SequenceStart { anchor_id, .. } => {
                    (Node::List(self.read_list(depth + 1)?), anchor_id)
                }
                Event::Scalar { value, style, anchor_id, tag, .. } => {
                    (Node::Scalar(decode_scalar(&value, style, tag.as_deref(), line)?), anchor_id)
                }
                Event::Alias { anchor_id, .. } => {
                    return self.resolve_alias(anchor_id, depth, line).map(Some);
                }
                Event::MappingEnd { .. } | Event::SequenceEnd { .. } => break,
                _ => continue,
            };
            let height = match &node {
                Node::Scalar(_) => 0,
                Node::List(entries) | Node::Map(entries) => {
                    1 + entries.iter().map(|entry| entry.height).max().unwrap_or_default()
                }
            };
            let entry = Entry { name: Vec::new(), line, node: Rc::new(node), height };
            if anchor != 0 {
                self.anchors.insert(anchor, entry.clone());
            }
            return Ok(Some(entry));
        }
        Ok(None)
    }

    fn resolve_alias(&self, anchor: usize, depth: usize, line: usize) -> Result<Entry> {
        match self.anchors.get(&anchor) {
            None => fail(line, "an alias refers to the value that contains it"),
            Some(entry) if depth + entry.height > limits::NESTED_KEYS => fail_too_deep(line),
            Some(entry) => Ok(Entry { line, ..entry.clone() }),
        }
    }

    fn read_list(&mut self, depth: usize) -> Result<Vec<Entry>> {
        let mut items = Vec::new();
        while let Some(item) = self.read_value(depth)? {
            let name = items.len().to_string().into_bytes();
            items.push(Entry { name, ..item });
        }
        Ok(items)
    }

    fn read_map(&mut self, depth: usize) -> Result<Vec<Entry>> {
        let mut members: BTreeMap<Vec<u8>, Entry> = BTreeMap::new();
        let mut merged = Vec::new();
        while let Some((name, line)) = self.read_name()? {
            let Some(value) = self.read_value(depth)? else { break };
            if name == b"<<"
                && let Some(entries) = merge_source(&value.node)
            {
                merged.extend(entries);
                continue;
            }
            let entry = Entry { name: name.clone(), line, ..value };
            if let Some(first) = members.insert(name, entry) {
                let name = String::from_utf8_lossy(&first.name);
                return fail(line, format!("{name:?} is also on line {}", first.line));
            }
        }
        // A map's own members take precedence over merged ones, and earlier merges over later ones.
        for entry in merged {
            members.entry(entry.name.clone()).or_insert(entry);
        }
        Ok(members.into_values().collect())
    }

    /// Reads the name of a member and its line. Unlike in a value, `null` is a word here.
    fn read_name(&mut self) -> Result<Option<(Vec<u8>, usize)>> {
        for event in &mut self.events {
            let (event, span) =
                event.map_err(|e| SyntaxError { line: e.marker().line(), what: e.info() })?;
            let line = span.start.line();
            match event {
                Event::Scalar { value, .. } => {
                    return Ok(Some((value.into_owned().into_bytes(), line)));
                }
                Event::MappingEnd { .. } => break,
                event if event.is_node() => return fail(line, "the name of a key must be text"),
                _ => {}
            }
        }
        Ok(None)
    }
}

fn fail_too_deep<T>(line: usize) -> Result<T> {
    fail(line, format!("the keys are nested deeper than {} levels", limits::NESTED_KEYS))
}

/// Returns the members that `<<` merges from a map, or from a list of maps.
fn merge_source(node: &Node) -> Option<Vec<Entry>> {
    match node {
        Node::Scalar(_) => None,
        Node::Map(entries) => Some(entries.clone()),
        Node::List(items) => {
            let members = |item: &Entry| match &*item.node {
                Node::Map(entries) => Some(entries.clone()),
                _ => None,
            };
            let maps: Option<Vec<Vec<Entry>>> = items.iter().map(members).collect();
            maps.map(|maps| maps.concat())
        }
    }
}

fn is_binary(tag: &Tag) -> bool {
    tag.suffix_in_namespace("tag:yaml.org,2002:").as_deref() == Some("binary")
}

fn decode_scalar(
    text: &str,
    style: ScalarStyle,
    tag: Option<&Tag>,
    line: usize,
) -> Result<Vec<u8>> {
    if tag.is_some_and(is_binary) {
        let digits: String = text.split_ascii_whitespace().collect();
        return STANDARD.decode(digits).or_else(|_| fail(line, "!!binary needs base64"));
    }
    let is_null = matches!(style, ScalarStyle::Plain { .. })
        && ["~", "null", "Null", "NULL"].contains(&text)
        && tag.is_none_or(|tag| tag.is_yaml_core_schema_tag("null"));
    Ok(if is_null { Vec::new() } else { text.as_bytes().to_vec() })
}
