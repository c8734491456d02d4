//! Decodes JSON bodies with Go's rules and error texts. Definition files are decoded in the same
//! way, with errors that name the line and the key.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize as _;
use serde_json::{Map, Number, Value};

use remora_go::base64::STANDARD;
use remora_go::duration::{self, DurationError};
use remora_model::{SortedMap, check_json_tree, has_byte_order_mark};

/// An error in a body, with Go's text, or in a file, with a text for the person who wrote it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}{}", .value.as_ref().map(|value| format!(", not {value}")).unwrap_or_default())]
pub struct DecodeError {
    pub text: String,
    /// The value in a file that has the wrong type. It may be a secret, so `text` omits it.
    pub value: Option<String>,
    /// The line in a file, if it is known.
    pub line: Option<usize>,
    /// The member of a body or file that no decoder took, if that is the error.
    pub unknown_field: Option<String>,
}

impl DecodeError {
    pub fn new(text: impl Into<String>) -> DecodeError {
        DecodeError::on_line(text.into(), None)
    }

    pub fn on_line(text: String, line: Option<usize>) -> DecodeError {
        DecodeError { text, value: None, line, unknown_field: None }
    }
}

/// The error text for an unknown key in a file.
pub const UNKNOWN_KEY: &str = "unknown key";

/// The line of each member of a file by its path, such as `service.checks[0].interval`.
pub type Lines = BTreeMap<String, usize>;

/// Returns the path of a member in a file.
pub fn member_path(parent: &str, name: &str) -> String {
    if parent.is_empty() { name.to_owned() } else { format!("{parent}.{name}") }
}

/// Returns the path of an item in a list. The first item has the path of the list, because a file
/// may give a single item without a list.
pub fn item_path(list: &str, at: usize) -> String {
    if at == 0 { list.to_owned() } else { format!("{list}[{at}]") }
}

/// The part of a member that is decoded.
#[derive(Clone, Copy)]
enum Part<'a> {
    Whole,
    Item(usize),
    Named(&'a str),
}

/// Go's types of numbers. An error about one of them includes the number.
const NUMBERS: [&str; 3] = ["int", "uint64", "time.Duration"];

type Result<T> = std::result::Result<T, DecodeError>;

/// Decodes the first JSON value of a body, which must be an object. `null` counts as an empty one.
pub fn object(body: &[u8], of: &'static str) -> Result<Fields> {
    object_of_type(body, of, of)
}

/// Like [`object`], for types with two names in Go's error texts: `whole` for the entire value, and
/// `of` in front of its fields.
pub fn object_of_type(body: &[u8], of: &'static str, whole: &str) -> Result<Fields> {
    Fields::of(value(body)?, of, String::new(), &format!("value of type {whole}"))?.check_scope()
}

/// Decodes a list of objects. Error texts call the list `whole`. `null` counts as an empty list,
/// and in the list as an empty object.
pub fn objects(body: &[u8], of: &'static str, whole: &str) -> Result<Vec<Fields>> {
    let target = format!("value of type {of}");
    match value(body)? {
        Value::Null => Ok(Vec::new()),
        Value::Array(items) => items
            .into_iter()
            .map(|item| Fields::of(item, of, String::new(), &target)?.check_scope())
            .collect(),
        other => Err(unmarshal_error(&other, &format!("value of type {whole}"))),
    }
}

/// Parses the first JSON value of a body, and ignores what follows it.
fn value(body: &[u8]) -> Result<Value> {
    check_json_tree(body).map_err(|error| DecodeError::new(error.to_string()))?;
    let mut stream = serde_json::Deserializer::from_slice(body);
    Value::deserialize(&mut stream).map_err(|error| syntax(body, &error))
}

fn syntax(body: &[u8], error: &serde_json::Error) -> DecodeError {
    let text = if body.iter().all(u8::is_ascii_whitespace) {
        "EOF".to_owned()
    } else if has_byte_order_mark(body) {
        "the body begins with a byte order mark: send UTF-8 without one".to_owned()
    } else if error.is_eof() {
        "unexpected EOF".to_owned()
    } else {
        format!("json: {error}")
    };
    DecodeError::new(text)
}

/// Returns Go's error for a value whose type does not fit `target`.
fn unmarshal_error(value: &Value, target: &str) -> DecodeError {
    DecodeError::new(format!("json: cannot unmarshal {} into Go {target}", kind(value)))
}

/// The members of an object. They are taken one by one, and those left at the end are unknown.
#[derive(Debug, Default)]
pub struct Fields {
    members: Vec<(String, Value)>,
    /// The type that error texts put in front of a field's name. Empty for many types.
    owner: &'static str,
    /// The path to the object: each name is followed by a dot.
    path: String,
    source: Source,
    /// The name of the member that was taken last, as it is written in the file.
    taken: String,
}

/// The source of the members, which determines the accepted spellings.
#[derive(Debug, Clone, Default)]
enum Source {
    /// A request body, decoded as in Consul.
    #[default]
    Body,
    /// A registration, which may use `TaggedAddresses` or `tagged_addresses`.
    Registration,
    /// A file that a person wrote. A single value may stand for a list of one, and text for a
    /// number.
    File(Arc<Lines>),
}

impl Source {
    fn names(&self, written: &str, name: &str) -> bool {
        fn normalized(text: &str) -> impl Iterator<Item = u8> {
            text.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
        }
        match self {
            Source::Body => written.eq_ignore_ascii_case(name),
            Source::Registration | Source::File(_) => normalized(written).eq(normalized(name)),
        }
    }

    fn is_file(&self) -> bool {
        matches!(self, Source::File(_))
    }
}

impl Fields {
    /// Returns the members of a file that was parsed already.
    pub fn of_file(root: Map<String, Value>, lines: Lines) -> Fields {
        Fields {
            members: root.into_iter().collect(),
            source: Source::File(Arc::new(lines)),
            ..Fields::default()
        }
    }

    /// Accepts `snake_case` for all names, too.
    pub fn in_either_spelling(self) -> Fields {
        Fields { source: Source::Registration, ..self }
    }

    /// Decodes an object. `of` is Go's name of the type with its package.
    fn of(value: Value, of: &'static str, path: String, target: &str) -> Result<Fields> {
        let members = match value {
            Value::Object(members) => members,
            Value::Null => Map::new(),
            other => return Err(unmarshal_error(&other, target)),
        };
        let owner = of.split_once('.').map_or(of, |(_, name)| name);
        Ok(Fields { members: members.into_iter().collect(), owner, path, ..Fields::default() })
    }

    /// Returns the name of a member for error texts.
    fn field(&self, name: &str) -> String {
        format!("struct field {}.{}{name}", self.owner, self.path)
    }

    /// Decodes an object inside a member.
    fn inner(&self, value: Value, name: &str, of: &'static str, part: Part<'_>) -> Result<Fields> {
        let mut path = format!("{}{name}", self.path);
        if self.source.is_file() {
            path = format!("{}{}", self.path, self.taken);
            match part {
                Part::Whole => {}
                Part::Item(at) => path = item_path(&path, at),
                Part::Named(key) => path = member_path(&path, key),
            }
            if !matches!(value, Value::Object(_) | Value::Null) {
                return Err(self.at(&path, "must be a block of its own"));
            }
        }
        path.push('.');
        let target = format!("{} of type {of}", self.field(name));
        Fields { source: self.source.clone(), ..Fields::of(value, of, path, &target)? }
            .check_scope()
    }

    /// In a file, such a member is an unknown key, which is reported with its line.
    fn check_scope(self) -> Result<Fields> {
        if !self.source.is_file() {
            self.members
                .iter()
                .try_for_each(|(name, value)| super::scope::check_field(name, value))?;
        }
        Ok(self)
    }

    /// Returns an error about a position in a file.
    fn at(&self, path: &str, what: &str) -> DecodeError {
        let line = match &self.source {
            Source::File(lines) => lines.get(path).copied(),
            _ => None,
        };
        DecodeError::on_line(format!("{path}: {what}"), line)
    }

    /// Returns the line on which the object begins.
    pub fn line(&self) -> Option<usize> {
        let Source::File(lines) = &self.source else { return None };
        lines.get(self.path.trim_end_matches('.')).copied()
    }

    /// Takes a member by any of these names, and ignores case. `null` counts as missing.
    pub fn take(&mut self, names: &[&str]) -> Option<Value> {
        let mut found = None;
        while let Some(at) = self
            .members
            .iter()
            .position(|(known, _)| names.iter().any(|name| self.source.names(known, name)))
        {
            let (written, value) = self.members.swap_remove(at);
            found = Some(value);
            if self.source.is_file() {
                self.taken = written;
            }
        }
        found.filter(|value| !value.is_null())
    }

    /// Like [`Self::take`]. In a file, also converts a similar value to that shape.
    fn take_as(&mut self, names: &[&str], shape: Shape) -> Option<Value> {
        let value = self.take(names)?;
        Some(if self.source.is_file() { shape.of(value) } else { value })
    }

    fn mismatch(&self, value: &Value, name: &str, target: &str) -> DecodeError {
        if self.source.is_file() {
            let wanted = match target {
                "string" => "text",
                "int" | "uint64" => "a whole number",
                "bool" => "true or false",
                "time.Duration" => "a duration like 10s",
                "[]string" => "a list of strings",
                _ => "a block of its own",
            };
            let path = format!("{}{}", self.path, self.taken);
            let error = self.at(&path, &format!("must be {wanted}"));
            return DecodeError { value: Some(value.to_string()), ..error };
        }
        let value = match value {
            Value::Number(number) if NUMBERS.contains(&target) => format!("number {number}"),
            other => kind(other).to_owned(),
        };
        let field = self.field(name);
        DecodeError::new(format!("json: cannot unmarshal {value} into Go {field} of type {target}"))
    }

    pub fn string(&mut self, names: &[&str]) -> Result<String> {
        Ok(self.string_if_given(names)?.unwrap_or_default())
    }

    pub fn string_if_given(&mut self, names: &[&str]) -> Result<Option<String>> {
        let Some(value) = self.take(names) else { return Ok(None) };
        self.text(value, first(names)).map(Some)
    }

    /// Like [`Self::strings_if_given`], but `null` counts as an empty list.
    pub fn strings_if_named(&mut self, name: &str) -> Result<Option<Vec<String>>> {
        let is_named = self.members.iter().any(|(known, _)| known.eq_ignore_ascii_case(name));
        let given = self.strings_if_given(&[name])?;
        Ok(given.or_else(|| is_named.then(Vec::new)))
    }

    /// Takes a text whose type has its own name in Go.
    pub fn text_of(&mut self, names: &[&str], of: &str) -> Result<String> {
        match self.take(names) {
            None => Ok(String::new()),
            Some(Value::String(text)) => Ok(text),
            Some(other) => Err(self.mismatch(&other, first(names), of)),
        }
    }

    pub fn boolean(&mut self, names: &[&str]) -> Result<bool> {
        Ok(self.boolean_if_given(names)?.unwrap_or_default())
    }

    pub fn boolean_if_given(&mut self, names: &[&str]) -> Result<Option<bool>> {
        let Some(value) = self.take_as(names, Shape::Bool) else { return Ok(None) };
        value.as_bool().map(Some).ok_or_else(|| self.mismatch(&value, first(names), "bool"))
    }

    /// Returns `None` if the field is missing.
    pub fn integer(&mut self, names: &[&str]) -> Result<Option<i64>> {
        let Some(value) = self.take_as(names, Shape::Number) else { return Ok(None) };
        value.as_i64().map(Some).ok_or_else(|| self.mismatch(&value, first(names), "int"))
    }

    /// Returns zero if the field is missing.
    pub fn unsigned(&mut self, names: &[&str]) -> Result<u64> {
        let Some(value) = self.take(names) else { return Ok(0) };
        value.as_u64().ok_or_else(|| self.mismatch(&value, first(names), "uint64"))
    }

    /// Takes a text and decodes it from base64.
    pub fn bytes(&mut self, names: &[&str]) -> Result<Vec<u8>> {
        let text = self.text_of(names, "[]uint8")?;
        STANDARD.decode(&text).map_err(|error| DecodeError::new(error.to_string()))
    }

    pub fn strings(&mut self, names: &[&str]) -> Result<Vec<String>> {
        Ok(self.strings_if_given(names)?.unwrap_or_default())
    }

    pub fn strings_if_given(&mut self, names: &[&str]) -> Result<Option<Vec<String>>> {
        let Some(value) = self.take(names) else { return Ok(None) };
        self.texts(value, first(names)).map(Some)
    }

    pub fn map(&mut self, names: &[&str]) -> Result<SortedMap<String>> {
        Ok(self.map_if_given(names)?.unwrap_or_default().into())
    }

    pub fn map_if_given(&mut self, names: &[&str]) -> Result<Option<BTreeMap<String, String>>> {
        let Some(value) = self.take_as(names, Shape::Block) else { return Ok(None) };
        let Value::Object(members) = value else {
            return Err(self.mismatch(&value, first(names), "map[string]string"));
        };
        let text = |(key, value)| Ok((key, self.text(value, first(names))?));
        members.into_iter().map(text).collect::<Result<_>>().map(Some)
    }

    pub fn map_of_lists(&mut self, names: &[&str]) -> Result<BTreeMap<String, Vec<String>>> {
        let members = self.members_of(names, "map[string][]string")?;
        let list = |(key, value)| Ok((key, self.texts(value, first(names))?));
        members.into_iter().map(list).collect()
    }

    /// Returns the members of an object whose names the client chooses.
    pub fn objects_by_name(
        &mut self,
        names: &[&str],
        of: &'static str,
    ) -> Result<Vec<(String, Fields)>> {
        let members = self.members_of(names, &format!("map[string]{of}"))?;
        let object = |(key, value): (String, Value)| {
            let fields = self.inner(value, first(names), of, Part::Named(&key))?;
            Ok((key, fields))
        };
        members.into_iter().map(object).collect()
    }

    pub fn object(&mut self, names: &[&str], of: &'static str) -> Result<Option<Fields>> {
        let Some(value) = self.take_as(names, Shape::Block) else { return Ok(None) };
        self.inner(value, first(names), of, Part::Whole).map(Some)
    }

    /// Like [`Fields::object`], but a missing object has no members, as Go's zero value.
    pub fn object_or_empty(&mut self, names: &[&str], of: &'static str) -> Result<Fields> {
        Ok(self.object(names, of)?.unwrap_or_default())
    }

    /// Returns one object. A file may have several blocks of it.
    pub fn object_or_blocks(&mut self, names: &[&str], of: &'static str) -> Result<Vec<Fields>> {
        match self.source {
            Source::File(_) => self.objects(names, of),
            _ => Ok(self.object(names, of)?.into_iter().collect()),
        }
    }

    pub fn objects(&mut self, names: &[&str], of: &'static str) -> Result<Vec<Fields>> {
        Ok(self.objects_if_given(names, of)?.unwrap_or_default())
    }

    pub fn objects_if_given(
        &mut self,
        names: &[&str],
        of: &'static str,
    ) -> Result<Option<Vec<Fields>>> {
        let items = match self.take_as(names, Shape::List) {
            None => return Ok(None),
            Some(Value::Array(items)) => items,
            Some(other) => return Err(self.mismatch(&other, first(names), &format!("[]{of}"))),
        };
        let object = |(place, item)| self.inner(item, first(names), of, Part::Item(place));
        items.into_iter().enumerate().map(object).collect::<Result<_>>().map(Some)
    }

    /// Returns a duration in nanoseconds, which is given as a number or as Go's text. Zero if the
    /// field is missing.
    pub fn nanoseconds(&mut self, names: &[&str]) -> Result<i64> {
        let (text, parsed) = match self.take(names) {
            None => return Ok(0),
            Some(Value::String(text)) if text.is_empty() => return Ok(0),
            Some(Value::String(text)) => {
                let parsed = duration::parse(&text);
                (text, parsed)
            }
            Some(Value::Number(number)) => (number.to_string(), number_to_nanoseconds(&number)),
            Some(other) => return Err(self.mismatch(&other, first(names), "time.Duration")),
        };
        parsed.map_err(|error| match self.source {
            Source::File(_) => {
                let path = format!("{}{}", self.path, self.taken);
                self.at(&path, &format!("{text:?} is not a duration: write it like 10s or 1m30s"))
            }
            _ => DecodeError::new(error.to_string()),
        })
    }

    /// Returns `None` if the field is missing or not above zero.
    pub fn duration(&mut self, names: &[&str]) -> Result<Option<Duration>> {
        Ok(duration::positive(self.nanoseconds(names)?))
    }

    /// Discards fields that are known and have no meaning here.
    pub fn skip(&mut self, names: &[&str]) {
        let source = &self.source;
        self.members.retain(|(known, _)| !names.iter().any(|name| source.names(known, name)));
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns whether every member has Go's zero value, so that Consul cannot tell the object from
    /// a missing one. `durations` are the members whose zero may be written as `"0s"`.
    pub fn is_blank(&self, durations: &[&str]) -> bool {
        self.members.iter().all(|(written, value)| {
            let is_duration = durations.iter().any(|name| self.source.names(written, name));
            let is_zero_duration = |text| duration::parse(text).is_ok_and(|nanos| nanos == 0);
            is_zero(value) || (is_duration && value.as_str().is_some_and(is_zero_duration))
        })
    }

    /// Returns an error if a member is left, because it is unknown. A registration may have unknown
    /// members without a value: clients for .NET and Java write out every field that they know.
    pub fn finish(mut self) -> Result<()> {
        if matches!(self.source, Source::Registration) {
            self.members.retain(|(_, value)| !is_zero(value));
        }
        self.finish_exactly()
    }

    /// Returns an error if any member is left, also a blank one.
    pub fn finish_exactly(self) -> Result<()> {
        // Any other partition than the default one has been refused already.
        let is_known =
            |name: &str| !self.source.is_file() && name.eq_ignore_ascii_case("Partition");
        let mut names = self.members.iter().map(|(name, _)| name);
        let Some(name) = names.find(|name| !is_known(name)) else { return Ok(()) };
        let error = if self.source.is_file() {
            self.at(&format!("{}{name}", self.path), UNKNOWN_KEY)
        } else {
            DecodeError::new(format!("json: unknown field {name:?}"))
        };
        Err(DecodeError { unknown_field: Some(name.clone()), ..error })
    }

    fn members_of(&mut self, names: &[&str], target: &str) -> Result<Map<String, Value>> {
        match self.take_as(names, Shape::Block) {
            None => Ok(Map::new()),
            Some(Value::Object(members)) => Ok(members),
            Some(other) => Err(self.mismatch(&other, first(names), target)),
        }
    }

    fn text(&self, value: Value, name: &str) -> Result<String> {
        match if self.source.is_file() { Shape::Text.of(value) } else { value } {
            Value::String(text) => Ok(text),
            Value::Null => Ok(String::new()),
            other => Err(self.mismatch(&other, name, "string")),
        }
    }

    fn texts(&self, value: Value, name: &str) -> Result<Vec<String>> {
        match if self.source.is_file() { Shape::List.of(value) } else { value } {
            Value::Array(items) => items.into_iter().map(|item| self.text(item, name)).collect(),
            Value::Null => Ok(Vec::new()),
            other => Err(self.mismatch(&other, name, "[]string")),
        }
    }
}

/// The shape that a value must have.
#[derive(Debug, Clone, Copy)]
enum Shape {
    Text,
    Number,
    Bool,
    List,
    Block,
}

impl Shape {
    /// Coerces a value in a file to this shape, if the conversion is unambiguous.
    fn of(self, value: Value) -> Value {
        match (self, value) {
            (Shape::Text, value @ (Value::Number(_) | Value::Bool(_))) => value.to_string().into(),
            (Shape::Number, Value::String(text)) => match text.trim().parse::<i64>() {
                Ok(number) => number.into(),
                Err(_) => Value::String(text),
            },
            (Shape::Bool, Value::String(text)) => match text.trim() {
                "true" => true.into(),
                "false" => false.into(),
                _ => Value::String(text),
            },
            (Shape::List, Value::Array(items)) => Value::Array(items),
            (Shape::List, value) => Value::Array(vec![value]),
            (Shape::Block, Value::Array(mut items)) if items.len() == 1 => {
                items.pop().unwrap_or_default()
            }
            (_, value) => value,
        }
    }
}

/// Converts a bare number, which clients mean as Go's nanoseconds or as seconds.
fn number_to_nanoseconds(number: &Number) -> std::result::Result<i64, DurationError> {
    match number.as_i64().or_else(|| number.as_f64().map(|number| number as i64)) {
        // No client means so few nanoseconds.
        Some(seconds @ 1..1_000) => Ok(seconds * 1_000_000_000),
        Some(1_000..1_000_000) | None => Err(DurationError::MissingUnit(number.to_string())),
        Some(nanoseconds) => Ok(nanoseconds),
    }
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
    }
}

fn first<'a>(names: &[&'a str]) -> &'a str {
    names.first().copied().unwrap_or_default()
}

fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_number_is_one_of_seconds_where_it_is_too_small_for_nanoseconds() {
        for (number, nanoseconds) in [
            (0_i64, Some(0)),
            (90, Some(90_000_000_000)),
            (5_000, None),
            (10_000_000_000, Some(10_000_000_000)),
            (-1, Some(-1)),
        ] {
            assert_eq!(number_to_nanoseconds(&number.into()).ok(), nanoseconds, "{number}");
        }
    }

    #[test]
    fn type_errors_name_the_full_path() {
        let body = br#"{"Service":{"Weights":{"Passing":"x"},"Tags":5}}"#;
        let mut root = object(body, "structs.RegisterRequest").unwrap();
        let mut service = root.object(&["Service"], "structs.NodeService").unwrap().unwrap();
        let mut weights = service.object(&["Weights"], "structs.Weights").unwrap().unwrap();
        let cannot = "json: cannot unmarshal";
        let passing = format!(
            "{cannot} string into Go struct field Weights.Service.Weights.Passing of type int"
        );
        assert_eq!(weights.integer(&["Passing"]), Err(DecodeError::new(passing)));
        let tags = format!(
            "{cannot} number into Go struct field NodeService.Service.Tags of type []string"
        );
        assert_eq!(service.strings(&["Tags"]), Err(DecodeError::new(tags)));
    }
}
