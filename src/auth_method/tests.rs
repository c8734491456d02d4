//! Login cases that the recording of a real Consul does not cover: times, pointers, names, keys.

use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use serde_json::{Map, Value, json};

use crate::access::{Acl, BindType, BindingRule};
use crate::model::{AclId, Index};

use super::{Claims, Config, JwtRejected, Key, rule_error, verify};

const NOW: i64 = 1_800_000_000;

struct Issuer {
    signs: EncodingKey,
    public: String,
}

impl Issuer {
    fn new() -> Issuer {
        let pair = rcgen::KeyPair::generate().unwrap();
        let signs = EncodingKey::from_ec_der(&pair.serialize_der());
        Issuer { signs, public: pair.public_key_pem() }
    }

    fn config(&self, more: Value) -> Config {
        let mut config = json!({ "JWTValidationPubKeys": [self.public] });
        config.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        Config::read(config.as_object().unwrap()).unwrap()
    }

    fn verified(&self, config: &Config, claims: Value) -> Result<Map<String, Value>, JwtRejected> {
        let jwt = encode(&Header::new(Algorithm::ES256), &claims, &self.signs).unwrap();
        verify(&jwt, config, &config.keys().unwrap(), NOW)
    }
}

#[test]
fn missing_times_are_derived_from_the_others() {
    let issuer = Issuer::new();
    let config = issuer.config(json!({}));
    let good = |claims| issuer.verified(&config, claims).is_ok();
    assert!(good(json!({ "exp": NOW + 10 })));
    assert!(good(json!({ "exp": NOW - 59 })), "clocks differ");
    assert!(!good(json!({ "exp": NOW - 61 })));
    assert!(good(json!({ "iat": NOW - 200 })), "150 s, and the clocks' difference");
    assert!(!good(json!({ "iat": NOW - 211 })));
    assert!(!good(json!({ "exp": NOW + 211 })), "it began 150 s before its end");
    assert!(!good(json!({ "nbf": NOW + 61, "exp": NOW + 100 })));
    assert_eq!(issuer.verified(&config, json!({ "sub": "x" })), Err(JwtRejected::NoTimes));
    let strict = json!({ "ClockSkewLeeway": "-1s", "ExpirationLeeway": "10s" });
    let config = issuer.config(strict);
    assert!(issuer.verified(&config, json!({ "exp": NOW - 1 })).is_err());
    assert!(issuer.verified(&config, json!({ "iat": NOW - 9 })).is_ok());
    assert!(issuer.verified(&config, json!({ "iat": NOW - 11 })).is_err());
}

#[test]
fn only_a_known_key_and_an_allowed_algorithm_verify() {
    let (issuer, other) = (Issuer::new(), Issuer::new());
    let config = issuer.config(json!({}));
    let claims = json!({ "exp": NOW + 10 });
    assert_eq!(other.verified(&config, claims.clone()), Err(JwtRejected::Signature));
    // The public key must not be accepted as an HMAC secret.
    let secret = EncodingKey::from_secret(issuer.public.as_bytes()).unwrap();
    let forged = encode(&Header::new(Algorithm::HS256), &claims, &secret).unwrap();
    let keys = config.keys().unwrap();
    assert_eq!(verify(&forged, &config, &keys, NOW), Err(JwtRejected::Signature));
    let config = issuer.config(json!({ "JWTSupportedAlgs": ["RS256"] }));
    assert_eq!(issuer.verified(&config, claims), Err(JwtRejected::Signature));
    assert!(Key::of_pem("-----BEGIN PUBLIC KEY-----").is_err());
}

#[test]
fn claims_are_found_by_name_or_by_pointer() {
    let config = Issuer::new().config(json!({
        "ClaimMappings": { "a/b": "plain", "/a~1b": "same", "/deep/0/x": "deep", "none": "none" },
        "ListClaimMappings": { "many": "many", "one": "one" },
    }));
    let claims = json!({ "a/b": 1.9, "deep": [{ "x": true }], "many": ["a", 2], "one": "b" });
    let mapped = Claims::mapped(claims.as_object().unwrap(), &config).unwrap();
    let value: Vec<_> = mapped.value.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
    assert_eq!(value, [("deep", "true"), ("plain", "1"), ("same", "1")]);
    assert_eq!(mapped.list["many"], ["a".into(), "2".into()]);
    assert_eq!(mapped.list["one"], ["b".into()]);
    let claims = json!({ "many": [["a"]] });
    let why = Claims::mapped(claims.as_object().unwrap(), &config).unwrap_err();
    assert_eq!(why, "error converting claim 'many' to string: it is a list");
}

#[test]
fn configurations_say_what_is_wrong_with_them() {
    let wrong = |config: Value| Config::read(config.as_object().unwrap()).unwrap_err().to_string();
    let text = wrong(json!({ "JWKSURL": "http://a", "BoundIssuer": 1, "BoundAudiences": null }));
    assert_eq!(text, "error decoding config: 'BoundIssuer' has a value of the wrong type");
    assert!(wrong(json!({ "JWKSURL": "http://a", "ClockSkewLeeway": "soon" })).contains("Clock"));
    assert!(wrong(json!({ "JWKSURL": "http://a", "JWTSupportedAlgs": ["HS256"] })).contains("HS"));
}

#[test]
fn bind_names_must_be_valid_whatever_the_claims_are() {
    let config = Issuer::new().config(json!({ "ClaimMappings": { "team": "team" } }));
    let flaw_of = |bind_type, bind_name: &str| {
        let rule = BindingRule {
            id: AclId(1),
            description: String::new(),
            method: "m".into(),
            selector: String::new(),
            bind_type,
            bind_name: bind_name.to_owned(),
            create: Index::default(),
            modified: Index::default(),
        };
        rule_error(&rule, &config)
    };
    assert_eq!(flaw_of(BindType::Role, "Team-${value.team}"), None);
    assert!(flaw_of(BindType::Service, "Team-${value.team}").is_some(), "services are lower case");
    assert!(flaw_of(BindType::Role, "${value.team} x").is_some());
    assert!(flaw_of(BindType::Role, "${value.other}").unwrap().contains("unknown variable"));
    assert_eq!(super::bind(&Acl::default(), "m", &Claims::default(), "dc1"), Ok(None));
}
