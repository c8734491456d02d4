//! Maps the claims of a JWT to the fields that binding rules know.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value};

use remora_filter::{Datum, Fields, Kind, Row};
use remora_model::SortedMap;

use super::config::Config;
use super::jwt::JwtRejected;

/// From here on, several integers are read as the same floating-point number.
const MAX_EXACT_INTEGER: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// The fields that selectors can use.
pub(super) const FIELDS: Fields =
    &[("list", Kind::Map(&Kind::Texts)), ("value", Kind::Map(&Kind::Text))];

/// The claims as a JWT has them.
pub type RawClaims = Map<String, Value>;

/// The mapped claims of a JWT, which binding rules know as `value.NAME` and `list.NAME`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Claims {
    pub value: SortedMap<String>,
    pub list: BTreeMap<String, Vec<Arc<str>>>,
}

impl Claims {
    /// Maps claims as `config` says. Claims that the JWT does not have are left out.
    pub fn mapped(claims: &RawClaims, config: &Config) -> Result<Claims, JwtRejected> {
        let mut mapped = Claims::default();
        for (name, target) in &config.claim_mappings {
            let Some(found) = find(claims, name) else { continue };
            let text = text(found).map_err(|kind| JwtRejected::ClaimNotText(name.clone(), kind))?;
            mapped.value.insert(target.clone(), text);
        }
        for (name, target) in &config.list_claim_mappings {
            let items = match find(claims, name) {
                None => continue,
                Some(Value::Array(items)) => items.iter().collect(),
                Some(one) => vec![one],
            };
            let texts = items.into_iter().map(|item| text(item).map(Arc::from));
            let texts: Result<Vec<Arc<str>>, _> = texts.collect();
            let mut texts = texts.map_err(|kind| JwtRejected::ClaimNotText(name.clone(), kind))?;
            // As in Consul: `[""]` must not pass `is not empty`.
            texts.retain(|text| !text.is_empty());
            mapped.list.insert(target.clone(), texts);
        }
        Ok(mapped)
    }
}

/// Finds a claim by its name, or by a JSON pointer, which begins with a slash.
pub(super) fn find<'a>(claims: &'a RawClaims, name: &str) -> Option<&'a Value> {
    let found = match name.strip_prefix('/') {
        None => claims.get(name),
        Some(path) => {
            let (first, rest) = path.split_once('/').map_or((path, None), |(a, b)| (a, Some(b)));
            let first = claims.get(&first.replace("~1", "/").replace("~0", "~"))?;
            rest.map_or(Some(first), |rest| first.pointer(&format!("/{rest}")))
        }
    };
    found.filter(|value| !value.is_null())
}

/// Converts a claim to text. Different numbers never get the same text, because it grants rights.
fn text(value: &Value) -> Result<String, &'static str> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Bool(truth) => Ok(truth.to_string()),
        Value::Number(number) => match number.as_f64().filter(|_| number.is_f64()) {
            Some(real) if real.abs() >= MAX_EXACT_INTEGER => Err("a number with too many digits"),
            Some(real) => Ok(real.to_string()),
            None => Ok(number.to_string()),
        },
        Value::Null => Err("null"),
        Value::Array(_) => Err("a list"),
        Value::Object(_) => Err("an object"),
    }
}

impl Row for Claims {
    fn field(&self, name: &str) -> Datum<'_> {
        match name {
            "value" => Datum::TextMap(&self.value),
            "list" => Datum::Lists(&self.list),
            _ => Datum::Nothing,
        }
    }
}
