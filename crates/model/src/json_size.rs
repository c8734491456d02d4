//! Limits the structure of a JSON body before it is decoded. Two bytes of `{}` become hundreds in
//! memory, so a limit on the length alone is not enough.

use super::limits;

/// A JSON text has too many objects or values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the JSON body has more than {max} {what}")]
pub struct JsonTooLarge {
    what: &'static str,
    max: usize,
}

/// The memory of a tree's parts: a B-tree node, a vector's first allocation, and a further value.
const OBJECT_BYTES: usize = 640;
const ARRAY_BYTES: usize = 128;
const VALUE_BYTES: usize = 64;

/// The structure of a text, which need not be valid JSON.
#[derive(Debug, Default)]
pub struct JsonSize {
    objects: usize,
    pub values: usize,
    /// In bytes, without the backslashes of escapes.
    pub longest_string: usize,
    /// The estimated memory as a `serde_json::Value`, without the text of strings.
    pub tree_bytes: usize,
}

impl JsonSize {
    pub fn of(text: &[u8]) -> JsonSize {
        let mut size = JsonSize::default();
        let mut bytes = text.iter();
        while let Some(byte) = bytes.next() {
            size.tree_bytes += match (*byte, bytes.as_slice().first().copied()) {
                (b'"', _) => {
                    size.longest_string = size.longest_string.max(skip_string(&mut bytes));
                    continue;
                }
                (b'{', Some(b'}')) | (b'[', Some(b']')) => 0,
                (b'{', _) => OBJECT_BYTES,
                (b'[', _) => ARRAY_BYTES,
                (b',', _) => VALUE_BYTES,
                _ => continue,
            };
            size.objects += usize::from(*byte == b'{');
            size.values += 1;
        }
        size
    }
}

/// Advances past the closing quote, and returns the string's length.
fn skip_string(bytes: &mut std::slice::Iter<'_, u8>) -> usize {
    let mut len = 0;
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => break,
            b'\\' => _ = bytes.next(),
            _ => {}
        }
        len += 1;
    }
    len
}

/// Checks the number of objects and values in a text that is decoded into structs.
pub fn check_json_size(text: &[u8]) -> Result<(), JsonTooLarge> {
    check(text, usize::MAX)
}

/// Like [`check_json_size`], for a text that is decoded into a generic tree, which takes far more.
pub fn check_json_tree(text: &[u8]) -> Result<(), JsonTooLarge> {
    check(text, limits::JSON_TREE)
}

fn check(text: &[u8], max_tree_bytes: usize) -> Result<(), JsonTooLarge> {
    if text.len() <= limits::JSON_OBJECTS {
        return Ok(());
    }
    let size = JsonSize::of(text);
    for (what, count, max) in [
        ("objects", size.objects, limits::JSON_OBJECTS),
        ("values", size.values, limits::JSON_VALUES),
        ("bytes once it is decoded", size.tree_bytes, max_tree_bytes),
    ] {
        if count > max {
            return Err(JsonTooLarge { what, max });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_punctuation_outside_strings_counts() {
        let many = "{},".repeat(limits::JSON_OBJECTS + 1);
        assert!(check_json_size(format!(r#"["\"{many}"]"#).as_bytes()).is_ok());
        assert!(check_json_size(format!(r#"["\\",{many}0]"#).as_bytes()).is_err());
    }

    #[test]
    fn a_tree_is_limited_by_its_memory() {
        for (item, count, fits) in [
            ("{},", 65_000, true),
            ("0,", 260_000, true),
            (r#"{"KV":{"Verb":"cas","Key":"a","Value":"","Index":1}},"#, limits::TXN_OPS_MAX, true),
            (r#"{"":0},"#, 65_000, false),
            ("[[[[[[[[[0]]]]]]]]],", 26_000, false),
        ] {
            let text = format!("[{}0]", item.repeat(count));
            assert_eq!(check_json_size(text.as_bytes()), Ok(()), "{item}");
            assert_eq!(check_json_tree(text.as_bytes()).is_ok(), fits, "{item}");
        }
    }
}
