//! Reads YAML, with errors that name the file, the line, the column and the key.

use std::borrow::Cow;
use std::fs;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde_saphyr::Error;

use remora_model::read_text;

use super::error::{ConfigError, Result};
use super::yaml_error::explain;

/// Maximum size of a config file, far more than any real one has. It keeps a wrong path from
/// filling the memory.
const MAX_SIZE: u64 = 4 * 1024 * 1024;

/// Reads the text of a file.
pub(super) fn read(file: &Path) -> Result<String> {
    let failed = |source| ConfigError::Read { file: file.to_owned(), source };
    let size = fs::metadata(file).map_err(failed)?.len();
    if size > MAX_SIZE {
        return Err(ConfigError::Large { file: file.to_owned(), size, max: MAX_SIZE });
    }
    decode(file, &fs::read(file).map_err(failed)?)
}

/// Decodes text in the encodings that editors use. Errors name `file`.
pub fn decode(file: &Path, bytes: &[u8]) -> Result<String> {
    read_text(bytes).map(Cow::into_owned).map_err(|error| ConfigError::Invalid {
        file: file.to_owned(),
        place: String::new(),
        key: String::new(),
        message: error.to_string(),
        is_unknown_key: false,
    })
}

/// Parses one section of a config. Errors name `file`.
pub fn parse_as<T: DeserializeOwned>(file: &Path, text: &str) -> Result<T> {
    let mut key = String::new();
    let parsed = serde_saphyr::with_deserializer_from_str(text, |yaml| {
        serde_path_to_error::deserialize(yaml).map_err(|error| {
            key = error.path().to_string();
            error.into_inner()
        })
    });
    parsed.map_err(|error| invalid(file, text, &key, &error))
}

fn invalid(file: &Path, text: &str, key: &str, error: &Error) -> ConfigError {
    let place = match error.location() {
        Some(at) if at.line() > 0 => format!(":{}:{}", at.line(), at.column()),
        _ => String::new(),
    };
    // The last part of the path is unknown if the key itself is wrong.
    let key = key.trim_end_matches(['?', '.']);
    let key = if key.is_empty() { String::new() } else { format!("{key}: ") };
    let message = explain(error.without_snippet(), text);
    let is_unknown_key = matches!(error.without_snippet(), Error::SerdeUnknownField { .. });
    ConfigError::Invalid { file: file.to_owned(), place, key, message, is_unknown_key }
}
