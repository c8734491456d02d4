//! Builds Go strings, which may hold any bytes.

use super::value::Value;
use crate::binary::Origin;

/// The origin of bytes that were in the template's text, or in one of its literals.
pub(super) const TEMPLATE_TEXT: Origin = Origin::unnamed("the template's own text");

/// A string that grows. It keeps the origin of its first part that is not UTF-8.
#[derive(Default)]
pub(super) struct Builder {
    bytes: Vec<u8>,
    origin: Option<Origin>,
}

impl Builder {
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn push(&mut self, c: char) {
        self.push_str(c.encode_utf8(&mut [0; 4]));
    }

    pub(super) fn push_str(&mut self, text: &str) {
        self.push_bytes(text.as_bytes());
    }

    pub(super) fn push_bytes(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Appends a string.
    pub(super) fn push_value(&mut self, value: &Value) {
        self.record_origin(value);
        self.push_bytes(value.as_bytes().unwrap_or_default());
    }

    /// Records that bytes of a value are appended.
    pub(super) fn record_origin(&mut self, value: &Value) {
        if self.origin.is_none() {
            self.origin = value.origin();
        }
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    pub(super) fn into_value(self) -> Value {
        Value::string(self.bytes, || self.origin.unwrap_or(TEMPLATE_TEXT))
    }
}
