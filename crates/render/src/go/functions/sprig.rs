//! The functions of the library Sprig, which consul-template has with the prefix `sprig_`.

mod dates;
mod dicts;
mod digests;
mod lists;
mod numbers;

mod strings;
mod urls;
mod values;
mod versions;
mod words;

use super::{Function, missing};
use crate::go::machine::Stop;
use crate::go::print::string_of;
use crate::go::value::Value;

pub(super) static TABLES: &[&[Function]] = &[
    strings::FUNCTIONS,
    lists::FUNCTIONS,
    dicts::FUNCTIONS,
    numbers::FUNCTIONS,
    values::FUNCTIONS,
    super::paths::FUNCTIONS,
    dates::FUNCTIONS,
    digests::FUNCTIONS,
    urls::FUNCTIONS,
    versions::FUNCTIONS,
    MISSING,
];

const RANDOM: &str = "its result is random, so the file would change with each rendering";
const KEYS: &str = "templates cannot generate keys or certificates";

static MISSING: &[Function] = &[
    missing(
        "randAlphaNum randAlpha randAscii randNumeric randBytes randInt shuffle uuidv4 bcrypt \
         htpasswd encryptAES",
        RANDOM,
    ),
    missing(
        "decryptAES derivePassword genPrivateKey buildCustomCert genCA genCAWithKey \
         genSelfSignedCert genSelfSignedCertWithKey genSignedCert genSignedCertWithKey",
        KEYS,
    ),
];

/// Like [`string_of`], for a result that must be UTF-8.
fn text_of(value: &Value) -> Result<String, Stop> {
    let string = string_of(value)?;
    string.require_utf8()?;
    Ok(string.as_text().map_or_else(String::new, ToString::to_string))
}
