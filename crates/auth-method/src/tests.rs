//! Login cases that the recording of a real Consul does not cover.

mod key_cache;
mod keys;
mod rules;
mod settings;

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::FutureExt as _;
use jsonwebtoken::{Algorithm, EncodingKey};
use serde_json::{Value, json};

use super::{Config, KeySets};

const NOW: i64 = 1_800_000_000;

/// An ES256 key of an issuer.
struct Signer {
    key: EncodingKey,
    public: String,
}

impl Signer {
    fn new() -> Signer {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let key = EncodingKey::from_ec_der(&pair.serialize_der());
        Signer { key, public: pair.public_key_pem() }
    }

    /// Returns the config of an auth method with this key and further settings.
    fn config(&self, more: &Value) -> Config {
        store(merge(json!({ "JWTValidationPubKeys": [self.public] }), more)).unwrap()
    }

    fn sign(&self, header: &Value, claims: &Value) -> String {
        let message = encode_message(&merge(json!({ "alg": "ES256" }), header), claims);
        let signature = jsonwebtoken::crypto::sign(message.as_bytes(), &self.key, Algorithm::ES256);
        format!("{message}.{}", signature.unwrap())
    }
}

fn merge(mut object: Value, more: &Value) -> Value {
    object.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    object
}

fn encode_message(header: &Value, claims: &Value) -> String {
    [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".")
}

/// Writes a config, and reads it as a login does.
fn store(config: Value) -> Result<Config, String> {
    let text = Config::validate(config.as_object().unwrap().clone());
    Ok(Config::kept(&text.map_err(|error| error.to_string())?).unwrap())
}

/// Verifies a JWT without a fetch. Returns the error, or `ok`.
fn verify(config: &Config, jwt: &str) -> String {
    let key_sets = KeySets::default();
    let verified = key_sets.verify(jwt, config, || Duration::from_secs(NOW.unsigned_abs()));
    let verified = verified.now_or_never().expect("no fetch");
    verified.map_or_else(|error| error.to_string(), |_| "ok".to_owned())
}

#[track_caller]
fn assert_outcome(outcome: &str, expected: &str, case: &str) {
    let is_expected = if expected == "ok" { outcome == "ok" } else { outcome.contains(expected) };
    assert!(is_expected, "{case}: {outcome:?}, expected {expected:?}");
}
