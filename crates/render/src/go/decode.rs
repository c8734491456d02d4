//! Reads JSON and YAML into values.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::{DuplicateKeyPolicy, NonFiniteFloatPolicy};

use remora_model::limits;

use super::machine::Stop;
use super::types::{ANY_MAP, DICT, Type};
use super::value::{Key, Value};
use crate::yaml_scalars;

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
    let text = &*yaml_scalars::rewrite(text, respell);
    crate::yaml_merges::check(text, &options)?;
    let documents: Vec<Document<false>> = serde_saphyr::from_multiple_with_options(text, options)?;
    Ok(documents.into_iter().next().map_or(Value::Nil, |Document(value)| value))
}

/// Returns a spelling that the deserializer reads as Go reads this one, if they differ.
fn respell(scalar: &str) -> Option<String> {
    let digits = scalar.strip_prefix(['+', '-']).unwrap_or(scalar);
    // Go falls back to a decimal float if digits such as `089` are no octal integer.
    if digits.starts_with('0')
        && digits.bytes().all(|byte| byte.is_ascii_digit())
        && u64::from_str_radix(digits, 8).is_err()
    {
        return Some(format!("{scalar}.0"));
    }
    // A float that overflows, such as the commit `81e4567`, stays text.
    if digits.starts_with(|c: char| c.is_ascii_digit())
        && digits.parse().is_ok_and(f64::is_infinite)
    {
        return Some(format!("\"{scalar}\""));
    }
    yaml_scalars::quote_wide_integer(scalar)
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
