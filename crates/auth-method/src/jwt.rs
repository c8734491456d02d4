//! Parses a JWT, and checks its signature, times, issuer and audience.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use remora_model::limits;

use super::config::Config;
use super::key::{Key, is_supported};

/// The default of the time from which a missing `exp` or `nbf` is derived.
const LEEWAY: Duration = Duration::from_secs(150);
/// The default of the clock skew that is allowed between the issuer and this machine.
const SKEW: Duration = Duration::from_secs(60);

/// The reason why a JWT is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JwtRejected {
    #[error("missing jwt")]
    Missing,
    #[error("error parsing token: it has more than {} bytes", limits::JWT)]
    TooLong,
    #[error("error parsing token: {0}")]
    Malformed(&'static str),
    #[error("the token is signed with {0}, which JWTSupportedAlgs does not list")]
    Algorithm(String),
    #[error("fetching keys: {0}")]
    Fetch(String),
    #[error("no known key successfully validated the token signature")]
    Signature,
    #[error("no issue time, notbefore, or expiration time encoded in token")]
    NoTimes,
    #[error("error validating claims: {claim} must be {expected}")]
    ClaimType { claim: &'static str, expected: &'static str },
    #[error("error validating claims: {0}")]
    Claims(&'static str),
    #[error("error converting claim '{0}' to string: it is {1}")]
    ClaimNotText(String, &'static str),
    #[error("{0}")]
    Interpolation(String),
    #[error("computed {kind:?} bind name for bind target is invalid: {name:?}")]
    BindName { kind: &'static str, name: String },
    #[error("the JWT is not bound to a pod: use a projected service account token")]
    NoPod,
    #[error("the JWT never expires: use a projected service account token")]
    NoExpiry,
    #[error("the JWT was issued over 10 minutes ago: set expirationSeconds to 600")]
    TooOld,
    #[error("the JWT is for the node {expected}, not for {node}")]
    OtherNode { expected: String, node: String },
    #[error("no binding rule matches the service account {account}")]
    NoRule { account: String },
    #[error("no binding rule of type service grants {service:?} to the service account {account}")]
    ServiceDenied { service: String, account: String },
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// The extensions that a recipient must understand (RFC 7515, 4.1.11). None is supported.
    crit: Option<Value>,
}

/// A well-formed JWT. Nothing in it is verified yet.
pub(super) struct Jwt<'a> {
    header: Header,
    pub claims: Map<String, Value>,
    /// The text that the signature covers.
    message: &'a str,
    signature: Vec<u8>,
}

impl<'a> Jwt<'a> {
    /// Parses a JWT whose algorithm the auth method allows. White space around it is ignored,
    /// because a JWT usually comes from a file.
    pub fn parse(text: &'a str, config: &Config) -> Result<Jwt<'a>, JwtRejected> {
        use JwtRejected::Malformed;
        let text = text.trim();
        if text.is_empty() {
            return Err(JwtRejected::Missing);
        }
        if text.len() > limits::JWT {
            return Err(JwtRejected::TooLong);
        }
        let not_three = || Malformed("a JWT has three parts");
        let (message, signature) = text.rsplit_once('.').ok_or_else(not_three)?;
        let parts = message.split_once('.').filter(|(_, claims)| !claims.contains('.'));
        let (header, claims) = parts.ok_or_else(not_three)?;
        let header = decode_json::<Header>(header).filter(|header| is_supported(&header.alg));
        let header = header
            .ok_or(Malformed("its header cannot be read, or specifies an unknown algorithm"))?;
        if header.crit.is_some() {
            return Err(Malformed("its header has critical extensions (crit)"));
        }
        if !config.algorithms.is_empty() && !config.algorithms.contains(&header.alg) {
            return Err(JwtRejected::Algorithm(header.alg));
        }
        let claims = decode_json(claims).ok_or(Malformed("its claims are not a JSON object"))?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok().filter(|bytes| !bytes.is_empty());
        let signature = signature.ok_or(Malformed("its signature is missing or not base64url"))?;
        Ok(Jwt { header, claims, message, signature })
    }

    pub fn is_signed_by(&self, keys: &[Key]) -> bool {
        let id = self.header.kid.as_deref().filter(|id| !id.is_empty());
        keys.iter()
            .filter(|key| id.is_none() || key.id.is_none() || key.id.as_deref() == id)
            .any(|key| key.verifies(&self.header.alg, self.message.as_bytes(), &self.signature))
    }

    /// Checks issuer, times and audience. `now` is the time since 1970.
    pub fn check_claims(&self, config: &Config, now: Duration) -> Result<(), JwtRejected> {
        self.check_issuer(config)?;
        self.check_times(config, now.as_secs_f64())?;
        self.check_audience(config)
    }

    fn check_issuer(&self, config: &Config) -> Result<(), JwtRejected> {
        let issuer = match self.claims.get("iss") {
            None | Some(Value::Null) => "",
            Some(Value::String(issuer)) => issuer.as_str(),
            Some(_) => return Err(JwtRejected::ClaimType { claim: "iss", expected: "a string" }),
        };
        // With OIDC discovery, the provider signs with its discovery URL as the issuer.
        let bound =
            [&config.bound_issuer, &config.discovery_url].into_iter().find(|s| !s.is_empty());
        if bound.is_some_and(|bound| bound != issuer) {
            return Err(JwtRejected::Claims("invalid issuer claim (iss)"));
        }
        Ok(())
    }

    /// Returns a time claim in seconds since 1970, or `None` if the JWT does not have it.
    fn time(&self, claim: &'static str) -> Result<Option<f64>, JwtRejected> {
        let wrong = JwtRejected::ClaimType { claim, expected: "a number" };
        self.claims.get(claim).map(|value| value.as_f64().ok_or(wrong)).transpose()
    }

    /// Checks the times by Consul's rules: a missing time is derived from the others.
    fn check_times(&self, config: &Config, now: f64) -> Result<(), JwtRejected> {
        let seconds = |given: Option<Duration>, default| given.unwrap_or(default).as_secs_f64();
        // Consul reads 0 as unset. For `exp`, that would accept a JWT that has expired.
        let issued = self.time("iat")?.filter(|time| *time != 0.0);
        let not_before = self.time("nbf")?.filter(|time| *time != 0.0);
        let is_oidc = !config.discovery_url.is_empty();
        let start = issued.into_iter().chain(not_before).reduce(f64::max);
        let expires = match (self.time("exp")?, start) {
            (Some(expires), _) => expires,
            (None, None) => return Err(JwtRejected::NoTimes),
            (None, Some(_)) if is_oidc => {
                return Err(JwtRejected::Claims("OIDC requires an expiration time (exp)"));
            }
            (None, Some(start)) => start + seconds(config.expiration_leeway, LEEWAY),
        };
        let derived = (!is_oidc).then_some(expires - seconds(config.not_before_leeway, LEEWAY));
        let skew = seconds(config.clock_skew_leeway, SKEW);
        let is_ahead = |time: Option<f64>| time.is_some_and(|time| now + skew < time);
        if is_ahead(not_before.or(issued).or(derived)) {
            return Err(JwtRejected::Claims("token not valid yet (nbf)"));
        }
        if now - skew > expires {
            return Err(JwtRejected::Claims("token is expired (exp)"));
        }
        if is_ahead(issued) {
            return Err(JwtRejected::Claims("token issued in the future (iat)"));
        }
        Ok(())
    }

    fn check_audience(&self, config: &Config) -> Result<(), JwtRejected> {
        let audiences: Option<Vec<&str>> = match self.claims.get("aud") {
            None => Some(Vec::new()),
            Some(Value::Array(many)) => many.iter().map(Value::as_str).collect(),
            Some(one) => one.as_str().map(|one| vec![one]),
        };
        let expected = "a string or a list of strings";
        let audiences = audiences.ok_or(JwtRejected::ClaimType { claim: "aud", expected })?;
        let bound = &config.bound_audiences;
        match (bound.is_empty(), audiences.is_empty()) {
            (true, true) => Ok(()),
            (true, false) => {
                Err(JwtRejected::Claims("audience claim found in JWT but no audiences are bound"))
            }
            _ if bound.iter().any(|bound| audiences.contains(&bound.as_str())) => Ok(()),
            _ => Err(JwtRejected::Claims("aud claim does not match any bound audience")),
        }
    }
}

/// Decodes a part of a JWT, which must be a JSON object.
fn decode_json<T: DeserializeOwned>(part: &str) -> Option<T> {
    let json = URL_SAFE_NO_PAD.decode(part).ok()?;
    let object: Map<String, Value> = serde_json::from_slice(&json).ok()?;
    serde_json::from_value(Value::Object(object)).ok()
}
