//! Writes strings and floats as Go's `encoding/json` does.

use std::io;

use serde::Serialize as _;
use serde_json::ser::{CompactFormatter, Formatter, Serializer};

use super::float;

/// Returns a string in quotes. `escapes_html` also escapes `<`, `>` and `&`, which is Go's default.
pub fn format_string(text: &str, escapes_html: bool) -> String {
    let mut out = Vec::with_capacity(text.len() + 2);
    let formatter = Escaping { inner: CompactFormatter, escapes_html };
    // Writing a string to a vector cannot fail, and the result is UTF-8.
    _ = text.serialize(&mut Serializer::with_formatter(&mut out, formatter));
    String::from_utf8(out).unwrap_or_default()
}

/// Returns a float as a JSON number, or `None` if it is not finite.
pub fn format_float(value: f64) -> Option<String> {
    let has_exponent = value != 0.0 && !(1e-6..1e21).contains(&value.abs());
    let verb = if has_exponent { 'e' } else { 'f' };
    value.is_finite().then(|| float::format(value, verb, None).replace("e-0", "e-"))
}

/// A formatter that adds Go's escape sequences to those of serde_json.
pub struct Escaping<F> {
    inner: F,
    escapes_html: bool,
}

impl<F> Escaping<F> {
    /// Returns a formatter that escapes for HTML, with the white space of `inner`.
    pub fn html(inner: F) -> Escaping<F> {
        Escaping { inner, escapes_html: true }
    }
}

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
                b'<' if self.escapes_html => (b"\\u003c", 1),
                b'>' if self.escapes_html => (b"\\u003e", 1),
                b'&' if self.escapes_html => (b"\\u0026", 1),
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
        self.inner.begin_array(writer)
    }

    fn end_array<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.inner.end_array(writer)
    }

    fn begin_array_value<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        first: bool,
    ) -> io::Result<()> {
        self.inner.begin_array_value(writer, first)
    }

    fn end_array_value<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.inner.end_array_value(writer)
    }

    fn begin_object<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.inner.begin_object(writer)
    }

    fn end_object<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.inner.end_object(writer)
    }

    fn begin_object_key<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        first: bool,
    ) -> io::Result<()> {
        self.inner.begin_object_key(writer, first)
    }

    fn begin_object_value<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.inner.begin_object_value(writer)
    }

    fn end_object_value<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.inner.end_object_value(writer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_escaped_as_in_go() {
        let text = "\"\\\x08\x0c\n\r\t\x1f\u{2028}\u{2029}é/";
        for escapes_html in [false, true] {
            let expected = r#""\"\\\b\f\n\r\t\u001f\u2028\u2029é/""#;
            assert_eq!(format_string(text, escapes_html), expected);
        }
        assert_eq!(format_string("<&>", false), r#""<&>""#);
        assert_eq!(format_string("<&>", true), r#""\u003c\u0026\u003e""#);
    }

    #[test]
    fn only_very_large_and_very_small_floats_have_an_exponent() {
        for (value, expected) in [
            (0.0, "0"),
            (-1.5, "-1.5"),
            (1e-6, "0.000001"),
            (1e-7, "1e-7"),
            (1e20, "100000000000000000000"),
            (1e21, "1e+21"),
        ] {
            assert_eq!(format_float(value).as_deref(), Some(expected));
        }
        assert_eq!(format_float(f64::NAN), None);
    }
}
