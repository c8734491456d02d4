//! Encodes responses as Go encodes JSON, within the size that a response may have.

use serde::Serialize;
use serde_json::Serializer;

use remora_go::json::GoFormatter;
use remora_http::{BodyWriter, NoMemory, encode_body, encode_read};

use super::error::ConsulError;

impl From<NoMemory> for ConsulError {
    fn from(error: NoMemory) -> ConsulError {
        match error {
            NoMemory::TooLarge { max } => ConsulError::internal(format!(
                "Response too large: this agent's memory allows at most {max} bytes. \
                 Narrow the query, for example with a filter or a longer prefix."
            )),
            NoMemory::Busy => ConsulError::busy(error.to_string()),
        }
    }
}

/// A list whose rows are made while it is encoded. All of them at once may take more memory than their
/// JSON, and no budget would count that.
pub struct Rows<F>(pub F);

impl<F: Fn() -> I, I: IntoIterator<Item: Serialize>> Serialize for Rows<F> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0())
    }
}

/// Encodes a value as JSON. Pretty JSON ends with a newline, compact JSON does not.
pub fn to_vec<T: Serialize>(value: &T, pretty: bool) -> Result<Vec<u8>, NoMemory> {
    encode_read(|out| write(out, value, pretty))
}

/// The same for the result of a write, which its client must get however short memory is.
pub fn result_to_vec<T: Serialize>(value: &T, pretty: bool) -> Vec<u8> {
    encode_body(|out| write(out, value, pretty))
}

fn write<T: Serialize>(out: &mut BodyWriter, value: &T, pretty: bool) {
    let mut serializer = Serializer::with_formatter(&mut *out, GoFormatter::html(pretty));
    // The writer fails only beyond its limit, which its owner reports.
    if let Err(error) = value.serialize(&mut serializer)
        && !error.is_io()
    {
        unreachable!("responses have string keys: {error}");
    }
    if pretty {
        out.put(b"\n");
    }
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
}
