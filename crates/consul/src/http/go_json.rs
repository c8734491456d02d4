//! Encodes JSON as Go does.

use std::io;

use serde::Serialize;
use serde_json::ser::{CompactFormatter, Formatter, PrettyFormatter, Serializer};

use remora_net::http::{BodyWriter, encode_body_within, max_response_size};

use super::error::Failure;

/// The JSON is larger than a response may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
#[error(
    "Response too large: this agent's memory allows at most {max} bytes. \
     Narrow the query, for example with a filter or a longer prefix."
)]
pub struct TooLarge {
    max: usize,
}

impl From<TooLarge> for Failure {
    fn from(error: TooLarge) -> Failure {
        Failure::internal(error.to_string())
    }
}

/// Encodes a value as JSON. Pretty JSON ends with a newline, compact JSON does not.
pub fn to_vec<T: Serialize>(value: &T, pretty: bool) -> Result<Vec<u8>, TooLarge> {
    to_vec_within(value, pretty, max_response_size())
}

fn to_vec_within<T: Serialize>(value: &T, pretty: bool, max: usize) -> Result<Vec<u8>, TooLarge> {
    let body = encode_body_within(max, |out| {
        if pretty {
            let indented = Escaping(PrettyFormatter::with_indent(b"    "));
            write(value, &mut Serializer::with_formatter(&mut *out, indented));
            out.put(b"\n");
        } else {
            write(value, &mut Serializer::with_formatter(&mut *out, Escaping(CompactFormatter)));
        }
    });
    body.ok_or(TooLarge { max })
}

fn write<T: Serialize, F: Formatter>(value: &T, into: &mut Serializer<&mut BodyWriter, F>) {
    // The writer fails only beyond its limit, which `encode_body_within` reports.
    if let Err(error) = value.serialize(into)
        && !error.is_io()
    {
        unreachable!("responses have string keys: {error}");
    }
}

/// A formatter that escapes strings for HTML, as Go's encoder does.
struct Escaping<F>(F);

impl<F: Formatter> Formatter for Escaping<F> {
    fn write_string_fragment<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        fragment: &str,
    ) -> io::Result<()> {
        let bytes = fragment.as_bytes();
        let mut from = 0;
        for (at, byte) in bytes.iter().enumerate() {
            let (escape, len): (&[u8], usize) = match byte {
                b'<' => (b"\\u003c", 1),
                b'>' => (b"\\u003e", 1),
                b'&' => (b"\\u0026", 1),
                0xe2 if bytes.get(at..at + 3) == Some(b"\xe2\x80\xa8") => (b"\\u2028", 3),
                0xe2 if bytes.get(at..at + 3) == Some(b"\xe2\x80\xa9") => (b"\\u2029", 3),
                _ => continue,
            };
            writer.write_all(bytes.get(from..at).unwrap_or_default())?;
            writer.write_all(escape)?;
            from = at + len;
        }
        writer.write_all(bytes.get(from..).unwrap_or_default())
    }

    fn begin_array<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.0.begin_array(writer)
    }

    fn end_array<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.0.end_array(writer)
    }

    fn begin_array_value<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        first: bool,
    ) -> io::Result<()> {
        self.0.begin_array_value(writer, first)
    }

    fn end_array_value<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.0.end_array_value(writer)
    }

    fn begin_object<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.0.begin_object(writer)
    }

    fn end_object<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.0.end_object(writer)
    }

    fn begin_object_key<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        first: bool,
    ) -> io::Result<()> {
        self.0.begin_object_key(writer, first)
    }

    fn begin_object_value<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.0.begin_object_value(writer)
    }

    fn end_object_value<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.0.end_object_value(writer)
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
