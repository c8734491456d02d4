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

/// Checks the number of objects and values in a text, which need not be valid JSON.
pub fn check_json_size(text: &[u8]) -> Result<(), JsonTooLarge> {
    if text.len() <= limits::JSON_OBJECTS {
        return Ok(());
    }
    let mut objects = 0;
    let mut values = 0;
    let mut in_string = false;
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => in_string = !in_string,
            b'\\' if in_string => _ = bytes.next(),
            b'{' | b'[' | b',' if !in_string => {
                objects += usize::from(*byte == b'{');
                values += 1;
            }
            _ => {}
        }
    }
    if objects > limits::JSON_OBJECTS {
        return Err(JsonTooLarge { what: "objects", max: limits::JSON_OBJECTS });
    }
    if values > limits::JSON_VALUES {
        return Err(JsonTooLarge { what: "values", max: limits::JSON_VALUES });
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
}
