//! Limits what the merge keys (`<<`) of a YAML text copy. The parser buffers a merged map once for
//! each merge around it, outside its own budget.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_saphyr::{MergeKeyPolicy, Options};

use remora_model::limits;

/// Parses the text without merging, and fails if merging would take too much memory.
pub(crate) fn check(text: &str, options: &Options) -> Result<(), serde_saphyr::Error> {
    // With a tag, the key may be written with escapes.
    let may_merge = text.contains("<<") || text.contains('!') && text.contains('\\');
    if !may_merge {
        return Ok(());
    }
    let mut options = options.clone();
    options.merge_keys = MergeKeyPolicy::AsOrdinary;
    // A map may have several merges.
    options.duplicate_keys = serde_saphyr::DuplicateKeyPolicy::LastWins;
    serde_saphyr::from_multiple_with_options(text, options).map(|_: Vec<Size>| ())
}

/// The nodes below one node, and the copies of them that merges hold at the same time.
#[derive(Default)]
struct Size {
    nodes: usize,
    copies: usize,
    is_merge_key: bool,
}

impl Size {
    fn add(&mut self, child: &Size) {
        self.nodes += 1 + child.nodes;
        self.copies = self.copies.max(child.copies);
    }
}

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Size, D::Error> {
        deserializer.deserialize_any(Size::default())
    }
}

impl<'de> Visitor<'de> for Size {
    type Value = Size;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Size, E> {
        Ok(self)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Size, E> {
        Ok(self)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Size, E> {
        Ok(self)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Size, E> {
        Ok(self)
    }

    fn visit_i128<E>(self, _: i128) -> Result<Size, E> {
        Ok(self)
    }

    fn visit_u128<E>(self, _: u128) -> Result<Size, E> {
        Ok(self)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Size, E> {
        Ok(self)
    }

    fn visit_str<E>(self, text: &str) -> Result<Size, E> {
        Ok(Size { is_merge_key: text == "<<", ..self })
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Size, A::Error> {
        while let Some(item) = items.next_element()? {
            self.add(&item);
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Size, A::Error> {
        let mut merged = 0;
        while let Some((key, value)) = entries.next_entry::<Size, Size>()? {
            self.add(&key);
            self.add(&value);
            merged += if key.is_merge_key { value.nodes } else { 0 };
        }
        self.copies += merged;
        let max = limits::YAML_ANCHOR_EVENTS;
        if self.copies > max {
            return Err(Error::custom(format!("merge keys copy more than {max} items")));
        }
        Ok(self)
    }
}
