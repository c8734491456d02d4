//! Encodes responses as Go encodes JSON, within the size that a response may have.

use serde::Serialize;
use serde_json::Serializer;

use remora_go::json::GoFormatter;
use remora_http::{BodyWriter, encode_body_within, max_response_size};

use super::error::ConsulError;

/// The JSON is larger than a response may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
#[error(
    "Response too large: this agent's memory allows at most {max} bytes. \
     Narrow the query, for example with a filter or a longer prefix."
)]
pub struct TooLarge {
    max: usize,
}

impl From<TooLarge> for ConsulError {
    fn from(error: TooLarge) -> ConsulError {
        ConsulError::internal(error.to_string())
    }
}

/// Encodes a value as JSON. Pretty JSON ends with a newline, compact JSON does not.
pub fn to_vec<T: Serialize>(value: &T, pretty: bool) -> Result<Vec<u8>, TooLarge> {
    to_vec_within(value, pretty, max_response_size())
}

fn to_vec_within<T: Serialize>(value: &T, pretty: bool, max: usize) -> Result<Vec<u8>, TooLarge> {
    // A trait object, so that `encode_body_within` is not compiled again for each type.
    let encode: &dyn Fn(&mut BodyWriter) = &|out: &mut BodyWriter| {
        let mut serializer = Serializer::with_formatter(&mut *out, GoFormatter::html(pretty));
        // The writer fails only beyond its limit, which `encode_body_within` reports.
        if let Err(error) = value.serialize(&mut serializer)
            && !error.is_io()
        {
            unreachable!("responses have string keys: {error}");
        }
        if pretty {
            out.put(b"\n");
        }
    };
    encode_body_within(max, encode).ok_or(TooLarge { max })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn strings_are_escaped_as_go_escapes_them() {
        let text = String::from_utf8(to_vec(&"<&>\u{2028}é\n\"", false).unwrap());
        assert_eq!(text.as_deref(), Ok("\"\\u003c\\u0026\\u003e\\u2028é\\n\\\"\""));
    }

    #[test]
    fn pretty_json_has_four_spaces_and_a_newline() {
        let rows = [BTreeMap::from([("Key", "pp")])];
        let text = String::from_utf8(to_vec(&rows, true).unwrap());
        assert_eq!(text.as_deref(), Ok("[\n    {\n        \"Key\": \"pp\"\n    }\n]\n"));
        assert_eq!(to_vec::<[u8; 0]>(&[], true).unwrap(), b"[]\n");
    }

    #[test]
    fn json_is_complete_or_refused_at_every_limit() {
        let rows = ["a<b", "c"];
        for pretty in [false, true] {
            let whole = to_vec(&rows, pretty).unwrap();
            for max in 0..whole.len() + 2 {
                let expected =
                    if max < whole.len() { Err(TooLarge { max }) } else { Ok(whole.clone()) };
                assert_eq!(to_vec_within(&rows, pretty, max), expected);
            }
        }
    }
}
