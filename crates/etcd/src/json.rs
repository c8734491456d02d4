//! JSON of the gateway's messages.

use erased_serde::Deserializer as Erased;
use prost::Message;
use serde::de::DeserializeOwned;
use serde_json::{Deserializer, Map, Value};
use serde_path_to_error::Track;

use super::error::{EtcdError, Result};

/// Most unknown enum names in a message. The message is parsed again for each of them.
const UNKNOWN_NAMES: usize = 8;

/// Parses the first object of a body; an empty body is an empty message. `most` limits its size in
/// protobuf encoding.
pub(super) fn read<M>(body: &[u8], most: usize) -> Result<M>
where
    M: Message + DeserializeOwned + Default,
{
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(M::default());
    }
    within_limit(first(body)?, most)
}

/// Returns the message, unless its protobuf encoding has more than `most` bytes.
pub(super) fn within_limit<M: Message>(message: M, most: usize) -> Result<M> {
    let len = message.encoded_len();
    if len > most { Err(EtcdError::message_too_long(len as u64, most)) } else { Ok(message) }
}

/// Finds the end of an object that arrives in pieces. A parser would have to start again with each.
#[derive(Default)]
pub(super) struct ObjectScanner {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl ObjectScanner {
    /// Scans the next piece. Returns how many of its bytes complete the object, if it ends there.
    pub(super) fn find_end(&mut self, piece: &[u8]) -> Option<usize> {
        piece.iter().position(|byte| self.ends_with(*byte)).map(|last| last + 1)
    }

    fn ends_with(&mut self, byte: u8) -> bool {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'"' => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => self.is_escaped = byte == b'\\',
            b'{' => self.depth += 1,
            b'}' => {
                self.depth = self.depth.saturating_sub(1);
                return self.depth == 0;
            }
            _ => {}
        }
        false
    }
}

/// Parses a message. JSON in etcd's own form is parsed directly. Other forms are normalized and
/// parsed a second time, with an erased deserializer: each further type of deserializer would add a
/// copy of the code of all messages to the binary.
pub(super) fn first<M: DeserializeOwned + Default>(body: &[u8]) -> Result<M> {
    let mut stream = Deserializer::from_slice(body);
    let strict = match M::deserialize(&mut stream) {
        Ok(message) => return Ok(message),
        Err(error) if error.is_eof() => return Err(EtcdError::invalid("unexpected EOF")),
        Err(error) => error,
    };
    let mut message = M::default();
    parse_normalized(body, &strict, &mut |from| {
        message = erased_serde::deserialize(from)?;
        Ok(())
    })?;
    Ok(message)
}

/// Parses a message and stores it, so that its callers are compiled once for all messages.
type Parse<'a> = dyn FnMut(&mut dyn Erased<'_>) -> erased_serde::Result<()> + 'a;

fn parse_normalized(body: &[u8], strict: &serde_json::Error, parse: &mut Parse<'_>) -> Result<()> {
    remora_model::check_json_tree(body).map_err(|error| EtcdError::invalid(error.to_string()))?;
    let mut values = Deserializer::from_slice(body).into_iter::<Value>();
    let Some(Ok(mut value)) = values.next() else { return Err(locate(body, strict, parse)) };
    // A `Value` keeps the last of two fields with the same name, which are an error in a message.
    if strict.to_string().contains("duplicate field") {
        return Err(locate(body, strict, parse));
    }
    normalize(&mut value);
    for _ in 0..=UNKNOWN_NAMES {
        let error = match parse(&mut <dyn Erased>::erase(&value)) {
            Ok(()) => return Ok(()),
            Err(error) => error.to_string(),
        };
        // Unknown enum names count as unset.
        let unknown = error.strip_prefix("unknown variant `").and_then(|rest| rest.split_once('`'));
        if !unknown.is_some_and(|(name, _)| remove_value(&mut value, name)) {
            break;
        }
    }
    Err(locate(body, strict, parse))
}

/// Returns the error with the path of its field. Finding the path takes another parse, so only
/// errors pay for it.
fn locate(body: &[u8], strict: &serde_json::Error, parse: &mut Parse<'_>) -> EtcdError {
    let mut stream = Deserializer::from_slice(body);
    let mut track = Track::new();
    let tracked = serde_path_to_error::Deserializer::new(&mut stream, &mut track);
    let is_invalid = parse(&mut <dyn Erased>::erase(tracked)).is_err();
    let why = match track.path() {
        path if is_invalid && path.iter().next().is_some() && strict.is_data() => {
            let (place, why) = (strict.line(), strict.to_string());
            let at = format!(" at line {place} column {}", strict.column());
            let why = why.strip_suffix(&at).unwrap_or(&why);
            let column = strict.column();
            format!("(line {place}:{column}): invalid value for field {path}: {why}")
        }
        _ => strict.to_string(),
    };
    EtcdError::invalid(format!("proto: {why}"))
}

/// Removes the fields with that value. Returns whether there were any.
fn remove_value(value: &mut Value, name: &str) -> bool {
    match value {
        Value::Object(fields) => {
            let before = fields.len();
            fields.retain(|_, value| value.as_str() != Some(name));
            let inside =
                fields.values_mut().fold(false, |any, value| remove_value(value, name) | any);
            inside || fields.len() < before
        }
        Value::Array(items) => {
            let before = items.len();
            items.retain(|item| item.as_str() != Some(name));
            let inside = items.iter_mut().fold(false, |any, item| remove_value(item, name) | any);
            inside || items.len() < before
        }
        _ => false,
    }
}

/// Removes null fields, and converts whole numbers that are written as `1.0` or `"1e1"`.
fn normalize(value: &mut Value) {
    let number = match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            unknown_numbers(fields);
            return fields.values_mut().for_each(normalize);
        }
        Value::Array(items) => return items.iter_mut().for_each(normalize),
        Value::Number(number) if number.is_f64() => number.as_f64(),
        Value::String(text) if text.contains(['.', 'e', 'E']) => text.parse().ok(),
        _ => None,
    };
    if let Some(whole) = number.and_then(whole) {
        *value = whole.into();
    }
}

/// Removes unknown enum numbers. An unknown sort order means unsorted. A comparison with an unknown
/// result always holds, so it is replaced by one that does: a version above -1.
fn unknown_numbers(fields: &mut Map<String, Value>) {
    let unknown = |value: &Value, most| value.as_i64().is_some_and(|n| !(0..=most).contains(&n));
    fields.retain(|name, value| {
        !(["sort_order", "sortOrder"].contains(&name.as_str()) && unknown(value, 2))
    });
    if fields.get("result").is_some_and(|result| unknown(result, 3)) {
        fields.retain(|name, _| ["key", "range_end", "rangeEnd"].contains(&name.as_str()));
        let holds = [("target", "VERSION"), ("result", "GREATER"), ("version", "-1")];
        fields.extend(holds.map(|(name, value)| (name.to_owned(), value.into())));
    }
    if let Some(Value::Array(filters)) = fields.get_mut("filters") {
        filters.retain(|filter| !unknown(filter, 1));
    }
}

fn whole(number: f64) -> Option<i64> {
    let fits = number.fract() == 0.0 && number.abs() < 9.2e18;
    fits.then_some(number as i64)
}

#[cfg(test)]
mod tests {
    use remora_etcd_proto::{RangeRequest, TxnRequest};

    use super::*;

    fn refused<M: Message + DeserializeOwned + Default>(body: &str) -> String {
        read::<M>(body.as_bytes(), usize::MAX).err().expect(body).message
    }

    #[test]
    fn a_few_unknown_enum_names_count_as_unset() {
        let txn = |names: usize| {
            let compare: Vec<String> =
                (0..names).map(|n| format!(r#"{{"key":"YQ==","result":"X{n}"}}"#)).collect();
            format!(r#"{{"compare":[{}]}}"#, compare.join(","))
        };
        let read = read::<TxnRequest>(txn(UNKNOWN_NAMES).as_bytes(), usize::MAX);
        assert_eq!(read.unwrap().compare.len(), UNKNOWN_NAMES);
        assert!(refused::<TxnRequest>(&txn(UNKNOWN_NAMES + 1)).contains("compare[0].result"));
    }

    #[test]
    fn parse_errors_name_the_field_and_position() {
        assert_eq!(
            refused::<RangeRequest>(r#"{"key":"YQ==","limit":"abc"}"#),
            "proto: (line 1:28): invalid value for field limit: invalid digit found in string"
        );
        let txn = "{\"success\":[{},\n{\"request_put\":{\"key\":5}}]}";
        assert_eq!(
            refused::<TxnRequest>(txn),
            "proto: (line 2:23): invalid value for field success[1].request_put.key: invalid \
             type: integer `5`, expected a base64 string"
        );
        assert_eq!(refused::<RangeRequest>("{"), "unexpected EOF");
        let comma = refused::<RangeRequest>(r#"{"key":"YQ==",}"#);
        assert_eq!(comma, "proto: trailing comma at line 1 column 15");
    }
}
