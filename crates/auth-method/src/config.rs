//! The configuration of an auth method of type `jwt`, with Consul's fields and error texts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};
use url::Url;

use super::key::{Key, is_supported};

/// The `Config` object of an auth method: key sources, bound claims and claim mappings.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Config {
    /// Empty: every algorithm that a key supports.
    #[serde(rename = "JWTSupportedAlgs", deserialize_with = "one_or_many")]
    pub algorithms: Vec<String>,
    /// PEM-encoded.
    #[serde(rename = "JWTValidationPubKeys", deserialize_with = "one_or_many")]
    pub public_keys: Vec<String>,
    #[serde(rename = "JWKSURL")]
    pub jwks_url: String,
    #[serde(rename = "JWKSCACert")]
    pub jwks_ca: String,
    /// True if the keys are those of the API server of the servers' pods.
    #[serde(rename = "JWKSUseServiceAccount")]
    pub use_service_account: bool,
    /// True if the method admits pods as edges, instead of creating ACL tokens.
    pub allow_join: bool,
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
    /// For all three leeways, `None` stands for the default.
    #[serde(deserialize_with = "leeway")]
    pub expiration_leeway: Option<Duration>,
    #[serde(deserialize_with = "leeway")]
    pub not_before_leeway: Option<Duration>,
    #[serde(deserialize_with = "leeway")]
    pub clock_skew_leeway: Option<Duration>,
}

const FIELDS: [&str; 15] = [
    "AllowJoin",
    "JWTSupportedAlgs",
    "JWTValidationPubKeys",
    "JWKSURL",
    "JWKSCACert",
    "JWKSUseServiceAccount",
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

/// The only `JWKSURL` with `JWKSUseServiceAccount`.
const KUBERNETES_JWKS_URL: &str = "https://kubernetes.default.svc/openid/v1/jwks";

/// A bare number below this is a leeway in seconds, as Consul's documentation says. Larger ones are
/// nanoseconds, as Go's clients send a duration.
const SECONDS_BELOW: u64 = 1_000_000;

/// Why the configuration of an auth method is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("error decoding config: 1 error(s) decoding:\n\n* '' has invalid keys: {0}")]
    Unknown(String),
    #[error("error decoding config: '{0}' has a value of the wrong type")]
    Type(String),
    #[error("error decoding config: '{0}' is given twice")]
    Duplicate(&'static str),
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
    #[error("'{field}' should not be set unless '{source_field}' is set")]
    UnusedAuthority { field: &'static str, source_field: &'static str },
    #[error("error checking {field}: {why}")]
    Url { field: &'static str, why: &'static str },
    #[error("'BoundIssuer' must be empty or equal to 'OIDCDiscoveryURL', which is the issuer")]
    OtherIssuer,
    #[error("'JWTSupportedAlgs' lists no algorithm of a key in 'JWTValidationPubKeys'")]
    NoUsableKey,
    #[error(
        "'JWKSUseServiceAccount' needs the 'JWKSURL' {KUBERNETES_JWKS_URL}, and no 'JWKSCACert'"
    )]
    ServiceAccount,
    #[error("'AllowJoin' needs 'BoundAudiences'")]
    JoinAudience,
}

impl Config {
    /// Validates the `Config` of a request, and returns the text to store. Consul ignores the case
    /// of its keys. They are stored in their usual spelling, because earlier releases would skip
    /// another one, and with it a restriction.
    pub fn validate(given: Map<String, Value>) -> Result<String, ConfigError> {
        let mut fields = Map::new();
        let mut unknown = Vec::new();
        for (key, value) in given {
            let Some(field) = FIELDS.into_iter().find(|field| field.eq_ignore_ascii_case(&key))
            else {
                unknown.push(key);
                continue;
            };
            if fields.insert(field.to_owned(), value).is_some() {
                return Err(ConfigError::Duplicate(field));
            }
        }
        if !unknown.is_empty() {
            return Err(ConfigError::Unknown(unknown.join(", ")));
        }
        Config::decode(fields.clone())?.check()?;
        Ok(Value::Object(fields).to_string())
    }

    /// Parses a stored configuration. It is not validated again: an earlier release may have
    /// accepted more.
    pub fn kept(text: &str) -> Result<Config, ConfigError> {
        Config::decode(serde_json::from_str(text).map_err(|_| ConfigError::Unreadable)?)
    }

    fn decode(mut fields: Map<String, Value>) -> Result<Config, ConfigError> {
        // Go treats null as unset.
        fields.retain(|_, value| !value.is_null());
        let read = |fields| serde_json::from_value::<Config>(Value::Object(fields)).ok();
        read(fields.clone()).ok_or_else(|| {
            let mut fields = fields.into_iter();
            let wrong = fields.find(|field| read(Map::from_iter([field.clone()])).is_none());
            ConfigError::Type(wrong.map(|(name, _)| name).unwrap_or_default())
        })
    }

    fn check(&self) -> Result<(), ConfigError> {
        let sources =
            [self.public_keys.is_empty(), self.jwks_url.is_empty(), self.discovery_url.is_empty()];
        if sources.iter().filter(|empty| !**empty).count() != 1 {
            return Err(ConfigError::Sources);
        }
        if let Some(other) = self.algorithms.iter().find(|name| !is_supported(name)) {
            return Err(ConfigError::Algorithm(other.clone()));
        }
        let is_api_server = self.jwks_url == KUBERNETES_JWKS_URL && self.jwks_ca.is_empty();
        if self.use_service_account && !is_api_server {
            return Err(ConfigError::ServiceAccount);
        }
        if self.allow_join && self.bound_audiences.is_empty() {
            return Err(ConfigError::JoinAudience);
        }
        self.check_keys()?;
        check_url("JWKSURL", &self.jwks_url, "JWKSCACert", &self.jwks_ca)?;
        let url = &self.discovery_url;
        check_url("OIDCDiscoveryURL", url, "OIDCDiscoveryCACert", &self.discovery_ca)?;
        if url.contains("/.well-known/openid-configuration") || url.contains(['?', '#']) {
            let why = "it must be the issuer's base URL, without /.well-known/ or a query";
            return Err(ConfigError::Url { field: "OIDCDiscoveryURL", why });
        }
        if !url.is_empty() && !self.bound_issuer.is_empty() && self.bound_issuer != *url {
            return Err(ConfigError::OtherIssuer);
        }
        for (mappings, all) in [
            ("ClaimMappings", &self.claim_mappings),
            ("ListClaimMappings", &self.list_claim_mappings),
        ] {
            let mut seen = BTreeSet::new();
            if let Some(name) = all.values().filter(|name| !seen.insert(*name)).min() {
                return Err(ConfigError::Twice { mappings, name: name.clone() });
            }
        }
        Ok(())
    }

    fn check_keys(&self) -> Result<(), ConfigError> {
        let mut is_usable = self.public_keys.is_empty() || self.algorithms.is_empty();
        for (at, pem) in self.public_keys.iter().enumerate() {
            let key = Key::from_pem(pem);
            let key = key.map_err(|error| ConfigError::Key { at, why: error.to_string() })?;
            is_usable |= self.algorithms.iter().any(|algorithm| key.supports(algorithm));
        }
        if is_usable { Ok(()) } else { Err(ConfigError::NoUsableKey) }
    }
}

/// Checks a URL that keys are fetched from, and its certificate authorities. Both may be empty.
fn check_url(
    url_field: &'static str,
    url: &str,
    ca_field: &'static str,
    ca: &str,
) -> Result<(), ConfigError> {
    if !ca.is_empty() && url.is_empty() {
        return Err(ConfigError::UnusedAuthority { field: ca_field, source_field: url_field });
    }
    // Everybody who may read ACLs can read the configuration.
    if ca.contains("PRIVATE KEY") {
        return Err(ConfigError::Url { field: ca_field, why: "it contains a private key" });
    }
    if !ca.is_empty() && remora_tls::client_tls(remora_tls::Trust::Only(ca)).is_err() {
        return Err(ConfigError::Authority { field: ca_field });
    }
    let scheme = url.split_once("://").map_or("", |(scheme, _)| scheme);
    let is_http = ["http", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known));
    if url.is_empty() || (is_http && Url::parse(url).is_ok()) {
        return Ok(());
    }
    Err(ConfigError::Url { field: url_field, why: "it is not an http:// or https:// URL" })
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

/// Deserializes a leeway from a duration such as `30s`, or from a number. Zero stands for the
/// default, and a negative value, usually -1, for no leeway.
fn leeway<'de, D: Deserializer<'de>>(given: D) -> Result<Option<Duration>, D::Error> {
    let invalid = || D::Error::custom("invalid duration");
    let text = match Value::deserialize(given)? {
        Value::Number(number) => number.to_string(),
        Value::String(text) => text,
        _ => return Err(invalid()),
    };
    let magnitude = text.strip_prefix('-').unwrap_or(&text);
    let duration = match magnitude.parse::<u64>() {
        Ok(seconds) if seconds < SECONDS_BELOW => Duration::from_secs(seconds),
        Ok(nanoseconds) => Duration::from_nanos(nanoseconds),
        Err(_) => humantime::parse_duration(magnitude).map_err(|_| invalid())?,
    };
    let leeway = if text.starts_with('-') { Duration::ZERO } else { duration };
    Ok((!duration.is_zero()).then_some(leeway))
}
