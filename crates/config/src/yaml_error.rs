//! Translates errors of the YAML parser into messages for the author of the file.

use serde_saphyr::Error;

use remora_consul::UNKNOWN_KEY;

/// Returns the message for a parser error. `text` is the whole file.
pub(super) fn explain(error: &Error, text: &str) -> String {
    let line =
        error.location().and_then(|at| text.lines().nth(usize::try_from(at.line()).ok()? - 1));
    let line = line.unwrap_or_default();
    match error {
        _ if line.trim_start().starts_with("//") => {
            "`//` does not begin a comment: write `#`".to_owned()
        }
        Error::Message { msg, .. } => msg.clone(),
        Error::SerdeUnknownField { field, expected, .. } => unknown(field, expected),
        Error::SerdeMissingField { field, .. } => format!("`{field}` is missing"),
        Error::SerdeUnknownVariant { variant, expected, .. } => {
            format!("{variant:?} is none of {}", expected.join(", "))
        }
        Error::DuplicateMappingKey { key: Some(key), .. } => format!("duplicate key `{key}`"),
        Error::DuplicateMappingKey { .. } => "duplicate key".to_owned(),
        Error::MultipleDocuments { .. } => {
            "a second document begins here: leave out the line `---` before it".to_owned()
        }
        Error::NullIntoString { .. } => "has no value".to_owned(),
        Error::InvalidScalar { ty, .. } => format!("must be {}", describe_type(ty)),
        _ if line.contains('\u{a0}') => {
            "has a no-break space: replace it with a normal space".to_owned()
        }
        Error::Unexpected { expected, .. } => format!("must be {}", describe_type(expected)),
        Error::SerdeInvalidType { unexpected, expected, .. }
        | Error::SerdeInvalidValue { unexpected, expected, .. } => {
            format!("must be {}, not {unexpected}", describe_type(expected))
        }
        _ if line.chars().take_while(|c| c.is_whitespace()).any(|c| c == '\t') => {
            "is indented by a tab: YAML allows only spaces".to_owned()
        }
        _ => "is not YAML: look here and above for a colon, quote or bracket that is missing, \
              or for another indentation"
            .to_owned(),
    }
}

fn unknown(field: &str, known: &[&str]) -> String {
    let near = known.iter().map(|known| (strsim::osa_distance(field, known), *known)).min();
    match near.filter(|(distance, known)| *distance <= known.len().div_ceil(3)) {
        Some((_, meant)) => format!("{UNKNOWN_KEY} `{field}`: write `{meant}`"),
        None => format!("{UNKNOWN_KEY} `{field}`: there are {}", known.join(", ")),
    }
}

/// Translates the deserializer's name of a type for the author of the file.
fn describe_type(expected: &str) -> &str {
    match expected {
        "sequence start" | "a sequence" => "a list",
        "mapping start" | "a map" => "a block of keys and values",
        "u16" => "a number from 0 to 65535",
        "u32" | "u64" | "usize" | "i64" => "a whole number",
        "boolean" | "bool" | "a boolean" => "true or false",
        "a string" | "scalar" | "string scalar" => "text",
        expected if expected.starts_with("struct ") => "a block of keys and values",
        other => other,
    }
}
