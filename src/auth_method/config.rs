//! The configuration of an auth method of type `jwt`, with Consul's fields and error texts.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use super::jwt::Key;

/// The `Config` object of an auth method: key sources, bound claims and claim mappings.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Config {
    #[serde(rename = "JWTSupportedAlgs")]
    pub algorithms: Vec<String>,
    /// PEM-encoded.
    #[serde(rename = "JWTValidationPubKeys")]
    pub public_keys: Vec<String>,
    #[serde(rename = "JWKSURL")]
    pub jwks_url: String,
    #[serde(rename = "JWKSCACert")]
    pub jwks_ca: String,
    #[serde(rename = "OIDCDiscoveryURL")]
    pub discovery_url: String,
    #[serde(rename = "OIDCDiscoveryCACert")]
    pub discovery_ca: String,
    #[serde(deserialize_with = "one_or_many")]
    pub bound_audiences: Vec<String>,
    pub bound_issuer: String,
    /// Maps the name of a claim, or the JSON pointer to it, to the name that rules use.
    pub claim_mappings: BTreeMap<String, String>,
    pub list_claim_mappings: BTreeMap<String, String>,
    #[serde(deserialize_with = "duration")]
    pub expiration_leeway: Option<Leeway>,
    #[serde(deserialize_with = "duration")]
    pub not_before_leeway: Option<Leeway>,
    #[serde(deserialize_with = "duration")]
    pub clock_skew_leeway: Option<Leeway>,
}

const FIELDS: [&str; 13] = [
    "JWTSupportedAlgs",
    "JWTValidationPubKeys",
    "JWKSURL",
    "JWKSCACert",
    "OIDCDiscoveryURL",
    "OIDCDiscoveryCACert",
    "BoundAudiences",
    "BoundIssuer",
    "ClaimMappings",
    "ListClaimMappings",
    "ExpirationLeeway",
    "NotBeforeLeeway",
    "ClockSkewLeeway",
];

/// The supported signature algorithms. All are asymmetric: a key that verifies cannot sign.
const ALGORITHMS: [&str; 9] =
    ["RS256", "RS384", "RS512", "ES256", "ES384", "PS256", "PS384", "PS512", "EdDSA"];

/// A tolerance in seconds. A negative value counts as 0.
pub type Leeway = i64;

/// Why the configuration of an auth method is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("error decoding config: 1 error(s) decoding:\n\n* '' has invalid keys: {0}")]
    Unknown(String),
    #[error("error decoding config: '{0}' has a value of the wrong type")]
    Type(String),
    #[error("cannot read the stored config of the auth method")]
    Unreadable,
    #[error(
        "exactly one of 'JWTValidationPubKeys', 'JWKSURL', or 'OIDCDiscoveryURL' must be set for \
         type \"jwt\""
    )]
    Sources,
    #[error("Invalid supported algorithm: {0}")]
    Algorithm(String),
    #[error("{mappings} contains multiple mappings for key {name:?}")]
    Twice { mappings: &'static str, name: String },
    #[error("error parsing public key JWTValidationPubKeys[{at}]: {why}")]
    Key { at: usize, why: String },
    #[error("error checking {field}: could not parse CA PEM value successfully")]
    Authority { field: &'static str },
}

impl Config {
    pub fn read(given: &Map<String, Value>) -> Result<Config, ConfigError> {
        let unknown: Vec<&str> =
            given.keys().map(String::as_str).filter(|key| !FIELDS.contains(key)).collect();
        if !unknown.is_empty() {
            return Err(ConfigError::Unknown(unknown.join(", ")));
        }
        // Go treats null as unset.
        let set = given.iter().filter(|(_, value)| !value.is_null());
        let set: Map<String, Value> =
            set.map(|(key, value)| (key.clone(), value.clone())).collect();
        let read = |fields| serde_json::from_value::<Config>(Value::Object(fields)).ok();
        let config = read(set.clone()).ok_or_else(|| {
            let mut fields = set.into_iter();
            let wrong = fields.find(|field| read(Map::from_iter([field.clone()])).is_none());
            ConfigError::Type(wrong.map(|(name, _)| name).unwrap_or_default())
        })?;
        config.check()?;
        Ok(config)
    }

    /// Parses a stored configuration, which was validated before it was stored.
    pub fn kept(text: &str) -> Result<Config, ConfigError> {
        serde_json::from_str(text).map_err(|_| ConfigError::Unreadable)
    }

    fn check(&self) -> Result<(), ConfigError> {
        let sources =
            [self.public_keys.is_empty(), self.jwks_url.is_empty(), self.discovery_url.is_empty()];
        if sources.iter().filter(|empty| !**empty).count() != 1 {
            return Err(ConfigError::Sources);
        }
        if let Some(other) = self.algorithms.iter().find(|one| !ALGORITHMS.contains(&one.as_str()))
        {
            return Err(ConfigError::Algorithm(other.clone()));
        }
        self.keys()?;
        for (field, text) in
            [("JWKSCACert", &self.jwks_ca), ("OIDCDiscoveryCACert", &self.discovery_ca)]
        {
            if !text.is_empty() && crate::net::client_tls(crate::net::Trust::Only(text)).is_err() {
                return Err(ConfigError::Authority { field });
            }
        }
        for (mappings, all) in [
            ("ClaimMappings", &self.claim_mappings),
            ("ListClaimMappings", &self.list_claim_mappings),
        ] {
            let mut names: Vec<&String> = all.values().collect();
            names.sort();
            if let Some([name, _]) = names.windows(2).find(|pair| pair.first() == pair.get(1)) {
                return Err(ConfigError::Twice { mappings, name: (*name).clone() });
            }
        }
        Ok(())
    }

    /// Parses the public keys that the configuration itself contains.
    pub fn keys(&self) -> Result<Vec<Key>, ConfigError> {
        let keys = self.public_keys.iter().enumerate();
        let read = keys.map(|(at, pem)| {
            Key::of_pem(pem).map_err(|error| ConfigError::Key { at, why: error.to_string() })
        });
        read.collect()
    }
}

/// Deserializes a list of texts, or a single text as a list of one.
fn one_or_many<'de, D: Deserializer<'de>>(given: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum OneOrMany {
        One(String),
        Many(Vec<String>),
    }
    Ok(match OneOrMany::deserialize(given)? {
        OneOrMany::One(one) => vec![one],
        OneOrMany::Many(many) => many,
    })
}

/// Deserializes a duration to seconds, from a text such as `30s` or from a number of nanoseconds. 0
/// counts as unset.
fn duration<'de, D: Deserializer<'de>>(given: D) -> Result<Option<Leeway>, D::Error> {
    const SECOND: i64 = 1_000_000_000;
    let seconds = match Value::deserialize(given)? {
        Value::Number(number) => number.as_i64().map(|nanoseconds| nanoseconds / SECOND),
        Value::String(text) => {
            let (negative, text) =
                text.strip_prefix('-').map_or((false, &*text), |rest| (true, rest));
            let parsed = humantime::parse_duration(text).map(|span: Duration| span.as_secs());
            let seconds = parsed.ok().and_then(|seconds| i64::try_from(seconds).ok());
            seconds.map(|seconds| if negative { -seconds } else { seconds })
        }
        _ => None,
    };
    let seconds = seconds.ok_or_else(|| D::Error::custom("invalid duration"))?;
    Ok((seconds != 0).then_some(seconds))
}
