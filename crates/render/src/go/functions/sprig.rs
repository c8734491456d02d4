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

use super::{Function, function};
use crate::go::machine::Stop;
use crate::go::print::{PrintContext, to_text};
use crate::go::types::Type;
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
const KEYS: &str = "templates make no keys and certificates";

static MISSING: &[Function] = &[
    missing("randAlphaNum", RANDOM),
    missing("randAlpha", RANDOM),
    missing("randAscii", RANDOM),
    missing("randNumeric", RANDOM),
    missing("randBytes", RANDOM),
    missing("randInt", RANDOM),
    missing("shuffle", RANDOM),
    missing("uuidv4", RANDOM),
    missing("bcrypt", RANDOM),
    missing("htpasswd", RANDOM),
    missing("encryptAES", RANDOM),
    missing("decryptAES", KEYS),
    missing("derivePassword", KEYS),
    missing("genPrivateKey", KEYS),
    missing("buildCustomCert", KEYS),
    missing("genCA", KEYS),
    missing("genCAWithKey", KEYS),
    missing("genSelfSignedCert", KEYS),
    missing("genSelfSignedCertWithKey", KEYS),
    missing("genSignedCert", KEYS),
    missing("genSignedCertWithKey", KEYS),
];

const fn missing(name: &'static str, reason: &'static str) -> Function {
    function(name, &[], |_, _| Ok(Value::Nil)).missing(reason).and(Type::Any)
}

/// Returns a value as text: texts as they are, others as `%v` writes them.
fn text_of(value: &Value) -> Result<String, Stop> {
    match value {
        Value::Text(text) => Ok(text.to_string()),
        other => to_text(other, PrintContext::Argument),
    }
}
