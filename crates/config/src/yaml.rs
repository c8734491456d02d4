//! Reads YAML, with errors that name the file, the line, the column and the key.

use std::borrow::Cow;
use std::fs;
use std::path::Path;

use serde::de::{DeserializeOwned, DeserializeSeed as _};
use serde_path_to_error::Track;
use serde_saphyr::Error;

use remora_model::read_text;

use super::erased::Seed;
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
    let mut value = None;
    parse(file, text, Seed(&mut |from| T::deserialize(from).map(|read| value = Some(read))))?;
    Ok(value.unwrap_or_else(|| unreachable!("the seed has succeeded")))
}

fn parse(file: &Path, text: &str, seed: Seed<'_>) -> Result<()> {
    // YAML allows CR alone as a line end, but the parser takes it for the rest of a comment.
    let text = &text.replace("\r\n", "\n").replace('\r', "\n");
    let mut track = Track::new();
    let parsed = serde_saphyr::with_deserializer_from_str_with_options(text, options(), |yaml| {
        seed.deserialize(serde_path_to_error::Deserializer::new(yaml, &mut track))
    });
    parsed.map_err(|error| invalid(file, text, &track.path().to_string(), &error))
}

fn options() -> serde_saphyr::Options {
    serde_saphyr::options! {
        // Generators of configs often quote numbers, as in `port: "8080"`.
        coerce_quoted_scalars: true,
        // Hundreds of services may share one anchor. The other budgets bound what aliases expand to.
        budget: serde_saphyr::budget! { enforce_alias_anchor_ratio: false },
    }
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;
    use crate::schema::{DefaultSetting, ForwardSetting, ReloadSetting};
    use crate::value_types::{Period, given, texts};

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "compared by `Debug`")]
    struct Block {
        port: u16,
        #[serde(default, deserialize_with = "given")]
        on: bool,
        #[serde(default, deserialize_with = "texts")]
        tags: Vec<String>,
    }

    fn parse_directly<T: DeserializeOwned>(file: &Path, text: &str) -> Result<T> {
        let mut track = Track::new();
        let parsed =
            serde_saphyr::with_deserializer_from_str_with_options(text, options(), |yaml| {
                T::deserialize(serde_path_to_error::Deserializer::new(yaml, &mut track))
            });
        parsed.map_err(|error| invalid(file, text, &track.path().to_string(), &error))
    }

    #[test]
    fn every_kind_of_line_end_gives_the_same_values() {
        for end in ["\n", "\r\n", "\r"] {
            let text = ["# why", "port: 1", "tags: [a]", ""].join(end);
            let block = parse_as::<Block>(Path::new("a.yaml"), &text).unwrap();
            assert_eq!((block.port, block.tags), (1, vec!["a".to_owned()]), "{end:?}");
        }
    }

    #[test]
    fn many_entries_may_share_one_anchor() {
        let text = format!("- &base {{ port: 1 }}\n{}", "- <<: *base\n".repeat(1000));
        assert_eq!(parse_as::<Vec<Block>>(Path::new("a.yaml"), &text).unwrap().len(), 1001);
    }

    #[test]
    fn a_number_may_be_quoted() {
        assert_eq!(parse_as::<Block>(Path::new("a.yaml"), "port: \"80\"").unwrap().port, 80);
    }

    #[test]
    fn a_comment_with_slashes_is_named() {
        for text in ["// why\n{\"port\": 1}", "{\n  // why\n  \"port\": 1\n}"] {
            let error = parse_as::<Block>(Path::new("a.json"), text).unwrap_err().to_string();
            assert!(error.contains("`//` does not begin a comment"), "{error}");
        }
    }

    /// Compares each value at the top, in a list, behind an alias and in a merged block.
    fn compare<T: DeserializeOwned + std::fmt::Debug>() {
        let values = "|~|''|yes|off|0|007|-1|70000|1.50|.inf|99999999999999999999|5s|0s|deny|!deny|{deny: 1}|\
            !!str 1|!!binary aGk=|\"a\\n\"|[]|[a, 1]|[[a]]|[a|{}|{port: 1}|{port: x}|{prot: 1}|{on: ~}|\
            {port: 1, port: 2}|{port: 1, tags: 1}|{port: 1, on: ~, tags: a}|{[a]: 1}|*missing";
        let file = Path::new("a.yaml");
        for value in values.split('|') {
            let (erased, direct) = (parse_as::<T>(file, value), parse_directly::<T>(file, value));
            assert_eq!(format!("{erased:?}"), format!("{direct:?}"), "{value}");
            for form in ["a:\n  - VALUE", "a: [&x VALUE, *x]", "<<: {a: [VALUE]}"] {
                let text = form.replace("VALUE", value);
                let erased = parse_as::<BTreeMap<String, Vec<T>>>(file, &text);
                let direct = parse_directly::<BTreeMap<String, Vec<T>>>(file, &text);
                assert_eq!(format!("{erased:?}"), format!("{direct:?}"), "{text}");
            }
        }
    }

    #[test]
    fn erasure_changes_no_value_and_no_error() {
        compare::<Block>();
        compare::<Option<String>>();
        compare::<i64>();
        compare::<f64>();
        compare::<Period>();
        compare::<DefaultSetting>();
        compare::<ForwardSetting>();
        compare::<ReloadSetting>();
        compare::<serde_json::Value>();
    }
}
