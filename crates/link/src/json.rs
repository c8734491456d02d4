//! Decodes untrusted JSON piece by piece, so that limits apply before memory is allocated. Pure.

use std::cell::Cell;
use std::{fmt, io};

use serde::de::{DeserializeOwned, Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use remora_model::{JsonSize, limits};

/// A list or map of a row. It is not decoded if it is larger than any that a row may have.
#[derive(Default)]
pub struct Bounded<T> {
    pub value: Option<T>,
    pub is_oversized: bool,
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Bounded<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <&RawValue>::deserialize(deserializer)?.get();
        // No list or map of a row may have more entries than its tags.
        if text.len() > limits::LINK_FIELD || JsonSize::of(text.as_bytes()).values > limits::TAGS {
            return Ok(Bounded { value: None, is_oversized: true });
        }
        let value = serde_json::from_str(text).map_err(D::Error::custom)?;
        Ok(Bounded { value, is_oversized: false })
    }
}

/// A reader that ends when its allowance is used up. The allowance can change while it is read.
pub struct Metered<'a> {
    pub source: &'a mut dyn io::Read,
    pub allowance: &'a Cell<usize>,
}

impl io::Read for Metered<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let max = buffer.len().min(self.allowance.get());
        let len = self.source.read(&mut buffer[..max])?;
        self.allowance.update(|left| left - len);
        Ok(len)
    }
}

/// Calls `visit` with each item of a list, until it fails.
pub fn for_each<'de, T: Deserialize<'de>, E: From<serde_json::Error>>(
    list: impl serde_json::de::Read<'de>,
    mut visit: impl FnMut(T) -> Result<(), E>,
) -> Result<(), E> {
    let mut failure = None;
    let mut deserializer = serde_json::Deserializer::new(list);
    let parsed = deserializer.deserialize_any(Items(&mut |item: T| {
        failure = visit(item).err();
        failure.is_none()
    }));
    match failure {
        Some(error) => Err(error),
        None => parsed.and_then(|()| deserializer.end()).map_err(E::from),
    }
}

/// Passes items to a function for as long as that returns true.
struct Items<'a, T>(&'a mut dyn FnMut(T) -> bool);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Items<'_, T> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    /// Go writes an empty list as `null`.
    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element()? {
            if !(self.0)(item) {
                break;
            }
        }
        Ok(())
    }
}
