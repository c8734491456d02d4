//! Reads JSON and YAML into values.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::granit_parser::{Event, Parser};
use serde_saphyr::{DuplicateKeyPolicy, NonFiniteFloatPolicy};

use remora_model::limits;

use super::machine::Stop;
use super::types::{ANY_MAP, DICT, Type};
use super::value::{Key, Value};

const RADIX_PREFIXES: [(&str, u32); 3] = [("0x", 16), ("0o", 8), ("0b", 2)];

/// A document of either format. Go reads every number of JSON as a float, and maps of YAML with
/// keys of any type.
struct Document<const IS_JSON: bool>(Value);

pub(super) fn json(text: &str) -> Result<Value, Stop> {
    serde_json::from_str(text).map(|Document::<true>(value)| value).map_err(Stop::from)
}

/// Reads the first document of the text.
pub(super) fn yaml(text: &str) -> Result<Value, Stop> {
    let options = serde_saphyr::options! {
        legacy_octal_numbers: true,
        // As in Go, keys such as `y` and `on` are booleans too.
        no_schema: true,
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        with_snippet: false,
        budget: serde_saphyr::budget! { max_recorded_anchor_events: limits::YAML_ANCHOR_EVENTS },
    };
    let text = &quote_wide_integers(text.trim_start_matches('\u{feff}'));
    crate::yaml_merges::check(text, &options)?;
    let documents: Vec<Document<false>> = serde_saphyr::from_multiple_with_options(text, options)?;
    Ok(documents.into_iter().next().map_or(Value::Nil, |Document(value)| value))
}

/// Puts quotes around the integers that [`is_wide`] selects. Go keeps their text, and a visitor
/// would get only the number.
fn quote_wide_integers(text: &str) -> String {
    // Few documents have such a prefix, and the others need no further parse.
    if !RADIX_PREFIXES.iter().any(|(prefix, _)| text.contains(prefix)) {
        return text.to_owned();
    }
    let mut quoted = String::with_capacity(text.len());
    let mut copied = 0;
    // The deserializer reports an error of the syntax.
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        if let Event::Scalar { value, style, tag: None, .. } = event
            && style.is_plain()
            && is_wide(&value)
            && let Some(range) = span.byte_range()
        {
            quoted.extend([&text[copied..range.start], "\"", &value, "\""]);
            copied = range.end;
        }
    }
    quoted + &text[copied..]
}

/// Returns whether a text is an integer of 65 to 128 bits that is not decimal, such as a secret key.
fn is_wide(text: &str) -> bool {
    RADIX_PREFIXES.into_iter().any(|(prefix, radix)| {
        let digits = text.trim_start_matches(['+', '-']).strip_prefix(prefix);
        let number = digits.and_then(|it| u128::from_str_radix(&it.replace('_', ""), radix).ok());
        number.is_some_and(|number| u64::try_from(number).is_err())
    })
}

impl<'de, const IS_JSON: bool> Deserialize<'de> for Document<IS_JSON> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Reader)
    }
}

struct Reader<const IS_JSON: bool>;

impl<'de, const IS_JSON: bool> Visitor<'de> for Reader<IS_JSON> {
    type Value = Document<IS_JSON>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(Document(Value::Nil))
    }

    fn visit_bool<E>(self, yes: bool) -> Result<Self::Value, E> {
        Ok(Document(Value::Bool(yes)))
    }

    fn visit_i64<E>(self, n: i64) -> Result<Self::Value, E> {
        Ok(Document(if IS_JSON { Value::Float(n as f64) } else { Value::Int(n) }))
    }

    fn visit_u64<E>(self, n: u64) -> Result<Self::Value, E> {
        Ok(Document(match i64::try_from(n) {
            _ if IS_JSON => Value::Float(n as f64),
            Ok(n) => Value::Int(n),
            Err(_) => Value::Uint64(n),
        }))
    }

    // Go reads a decimal integer of more than 64 bits as a float.
    fn visit_i128<E: serde::de::Error>(self, number: i128) -> Result<Self::Value, E> {
        self.visit_f64(number as f64)
    }

    fn visit_u128<E: serde::de::Error>(self, number: u128) -> Result<Self::Value, E> {
        self.visit_f64(number as f64)
    }

    fn visit_f64<E>(self, n: f64) -> Result<Self::Value, E> {
        Ok(Document(Value::Float(n)))
    }

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Document(Value::text(text)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let mut list = Vec::new();
        while let Some(Document::<IS_JSON>(item)) = items.next_element()? {
            list.push(item);
        }
        Ok(Document(Value::list(list)))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut map = BTreeMap::new();
        while let Some((Document::<IS_JSON>(key), Document::<IS_JSON>(value))) =
            entries.next_entry()?
        {
            let key = Key::of(&key).ok_or_else(|| {
                serde::de::Error::custom("the key of a map must be a string, number or boolean")
            })?;
            map.insert(key, value);
        }
        let kind: Type = if IS_JSON { DICT } else { ANY_MAP };
        Ok(Document(Value::map_of(kind, map)))
    }
}
