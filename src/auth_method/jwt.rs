//! Verifies a JWT: signature, times, issuer and audience.

use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Validation, decode, decode_header};
use serde_json::{Map, Value};

use super::config::{Config, Leeway};

/// Default number of seconds from which a missing `exp` or `nbf` is derived.
const LEEWAY: Leeway = 150;
/// Default clock skew in seconds that is allowed between the issuer and this machine.
const SKEW: Leeway = 60;

/// A public key, with the key ID that JWTs refer to it by, if it has one.
#[derive(Clone)]
pub struct Key {
    name: Option<String>,
    key: DecodingKey,
}

/// A PEM text contains no supported public key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("data does not contain any valid RSA, ECDSA, or ED25519 public keys")]
pub struct KeyError;

impl Key {
    pub fn of_pem(pem: &str) -> Result<Key, KeyError> {
        let kinds = [DecodingKey::from_rsa_pem, DecodingKey::from_ec_pem, DecodingKey::from_ed_pem];
        let key = kinds.into_iter().find_map(|read| read(pem.as_bytes()).ok());
        key.map(|key| Key { name: None, key }).ok_or(KeyError)
    }

    /// Converts a key of a key set. Returns `None` if its kind is unsupported, or if it is a shared
    /// secret, which must never verify a JWT.
    pub fn of_set(jwk: &Jwk) -> Option<Key> {
        let key = DecodingKey::from_jwk(jwk).ok()?;
        let is_public = key.family() != AlgorithmFamily::Hmac;
        is_public.then(|| Key { name: jwk.common.key_id.clone(), key })
    }
}

/// The reason why a JWT is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JwtRejected {
    #[error("missing jwt")]
    Missing,
    #[error("error parsing token: {0}")]
    Malformed(&'static str),
    #[error("no known key successfully validated the token signature")]
    Signature,
    #[error("no issue time, notbefore, or expiration time encoded in token")]
    NoTimes,
    #[error("error validating claims: {0}")]
    Claims(&'static str),
}

/// Verifies a JWT against the keys and returns its claims. `now` is in seconds since 1970.
pub fn verify(
    token: &str,
    config: &Config,
    keys: &[Key],
    now: i64,
) -> Result<Map<String, Value>, JwtRejected> {
    if token.is_empty() {
        return Err(JwtRejected::Missing);
    }
    if token.split('.').count() != 3 {
        return Err(JwtRejected::Malformed("a JWT has three parts"));
    }
    let header = decode_header(token).map_err(|_| {
        JwtRejected::Malformed("its header cannot be read, or names an unknown algorithm")
    })?;
    if !is_allowed(header.alg, config) {
        return Err(JwtRejected::Signature);
    }
    let mut validation = Validation::new(header.alg);
    validation.required_spec_claims.clear();
    (validation.validate_exp, validation.validate_aud) = (false, false);
    let named = |key: &&Key| key.name.is_none() || header.kid.is_none() || key.name == header.kid;
    let signed = keys.iter().filter(named).find_map(|key| {
        decode::<Map<String, Value>>(token, &key.key, &validation).ok().map(|data| data.claims)
    });
    let claims = signed.ok_or(JwtRejected::Signature)?;
    check_issuer(&claims, config)?;
    check_times(&claims, config, now)?;
    check_audience(&claims, config)?;
    Ok(claims)
}

/// Returns whether an algorithm is accepted. By default, any algorithm is accepted for keys from
/// the configuration, and only RS256 for fetched keys.
fn is_allowed(algorithm: Algorithm, config: &Config) -> bool {
    let name = format!("{algorithm:?}");
    match config.algorithms.is_empty() {
        true => !config.public_keys.is_empty() || algorithm == Algorithm::RS256,
        false => config.algorithms.contains(&name),
    }
}

fn check_issuer(claims: &Map<String, Value>, config: &Config) -> Result<(), JwtRejected> {
    // With OIDC discovery, the provider signs with its discovery URL as the issuer.
    let bound = [&config.bound_issuer, &config.discovery_url].into_iter().find(|s| !s.is_empty());
    let issuer = claims.get("iss").and_then(Value::as_str).unwrap_or_default();
    match bound {
        Some(bound) if bound != issuer => Err(JwtRejected::Claims("invalid issuer claim (iss)")),
        _ => Ok(()),
    }
}

/// Checks the times by Consul's rules: a missing time is derived from the others.
fn check_times(claims: &Map<String, Value>, config: &Config, now: i64) -> Result<(), JwtRejected> {
    let time = |name: &str| {
        let number = claims.get(name).and_then(Value::as_f64).unwrap_or_default();
        number as i64
    };
    let leeway = |given: Option<Leeway>, usual: Leeway| given.unwrap_or(usual).max(0);
    let (issued, begins, ends) = (time("iat"), time("nbf"), time("exp"));
    if (issued, begins, ends) == (0, 0, 0) {
        return Err(JwtRejected::NoTimes);
    }
    let until = match ends {
        0 => issued.max(begins).saturating_add(leeway(config.expiration_leeway, LEEWAY)),
        ends => ends,
    };
    let from = match (begins, issued) {
        (0, 0) => until.saturating_sub(leeway(config.not_before_leeway, LEEWAY)),
        (0, issued) => issued,
        (begins, _) => begins,
    };
    let skew = leeway(config.clock_skew_leeway, SKEW);
    if now.saturating_add(skew) < from {
        return Err(JwtRejected::Claims("token not valid yet (nbf)"));
    }
    if now.saturating_sub(skew) > until {
        return Err(JwtRejected::Claims("token is expired (exp)"));
    }
    if now.saturating_add(skew) < issued {
        return Err(JwtRejected::Claims("token issued in the future (iat)"));
    }
    Ok(())
}

fn check_audience(claims: &Map<String, Value>, config: &Config) -> Result<(), JwtRejected> {
    let named: Vec<&str> = match claims.get("aud") {
        Some(Value::Array(many)) => many.iter().filter_map(Value::as_str).collect(),
        Some(Value::String(one)) => vec![one],
        _ => Vec::new(),
    };
    let bound = &config.bound_audiences;
    match (bound.is_empty(), named.is_empty()) {
        (true, true) => Ok(()),
        (true, false) => {
            Err(JwtRejected::Claims("audience claim found in JWT but no audiences are bound"))
        }
        _ if named.iter().any(|name| bound.iter().any(|bound| bound == name)) => Ok(()),
        _ => Err(JwtRejected::Claims("aud claim does not match any bound audience")),
    }
}
