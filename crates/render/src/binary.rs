//! Strings that are not UTF-8, and their origin. A template writes them as they are, or fails with
//! an error that names the origin.
//!
//! minijinja's strings are UTF-8, and its conversions to text cannot fail. So other bytes are an
//! object, and a thread-local records where one was converted.

pub(super) mod source;
pub(super) mod tracker;

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use minijinja::value::{DynObject, Enumerator, Object, ObjectRepr};
use minijinja::{Environment, Error, ErrorKind, Value};

/// A string that is not UTF-8.
#[derive(Debug, Clone)]
pub(super) struct Binary {
    pub(super) bytes: Bytes,
    pub(super) origin: Origin,
}

/// Where a string comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Origin {
    kind: &'static str,
    /// The key that it was read from, or the name of another origin.
    pub(super) name: Bytes,
}

impl Origin {
    /// Returns an origin without a name. The line in the error has to locate it.
    pub(super) const fn unnamed(kind: &'static str) -> Origin {
        Origin { kind, name: Bytes::new() }
    }

    pub(super) fn key(key: &Bytes) -> Origin {
        Origin { kind: "the value of key", name: key.clone() }
    }

    pub(super) fn file(path: &str) -> Origin {
        Origin { kind: "the file", name: Bytes::copy_from_slice(path.as_bytes()) }
    }

    pub(super) fn program(name: &str) -> Origin {
        Origin { kind: "the output of", name: Bytes::copy_from_slice(name.as_bytes()) }
    }

    /// Returns the error for a function that needs UTF-8.
    pub(super) fn refusal(&self) -> String {
        if self.name.is_empty() {
            return format!("{} is not UTF-8", self.kind);
        }
        format!("{} {:?} is not UTF-8", self.kind, String::from_utf8_lossy(&self.name))
    }
}

/// Each use as a text or as a list fails the rendering. A plain object would not notice `in`.
impl Object for Binary {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Iterable
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        tracker::refuse(self);
        Enumerator::Empty
    }

    fn enumerator_len(self: &Arc<Self>) -> Option<usize> {
        Some(self.bytes.len())
    }

    fn custom_cmp(self: &Arc<Self>, other: &DynObject) -> Option<Ordering> {
        Some(self.bytes.cmp(&other.downcast_ref::<Binary>()?.bytes))
    }

    fn render(self: &Arc<Self>, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        // An error here would make `format!` panic.
        tracker::refuse(self);
        Ok(())
    }
}

pub(super) fn install(engine: &mut Environment<'static>) {
    engine.add_test("string", |value: &Value| bytes_of(value).is_ok());
    source::install(engine);
}

/// Converts the value of a key for Jinja.
pub(super) fn key_value(key: &Bytes, value: &Bytes) -> Value {
    string(value.clone(), || Origin::key(key))
}

/// Converts any bytes for Jinja.
pub(super) fn string(bytes: impl Into<Bytes>, origin: impl FnOnce() -> Origin) -> Value {
    let bytes = bytes.into();
    if let Ok(text) = str::from_utf8(&bytes) {
        // The engine would keep a short text on the stack, which is not wiped.
        return Value::from(Arc::<str>::from(text));
    }
    let binary = Binary { bytes, origin: origin() };
    tracker::record_read(&binary);
    Value::from_object(binary)
}

/// Returns the bytes of a filter's argument, which must be a string.
pub(super) fn bytes_of(value: &Value) -> Result<&[u8], Error> {
    if let Some(binary) = value.downcast_object_ref::<Binary>() {
        return Ok(&binary.bytes);
    }
    if value.is_undefined() {
        return Err(ErrorKind::UndefinedError.into());
    }
    let text = value.as_str().map(str::as_bytes);
    text.ok_or_else(|| Error::new(ErrorKind::InvalidOperation, "value is not a string"))
}
