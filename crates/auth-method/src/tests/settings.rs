//! Every setting of an auth method has its meaning, or is refused when it is written.

use std::time::Duration;

use serde_json::{Value, json};

use super::{NOW, Signer, assert_outcome, merge, store, verify};
use crate::jwt::Jwt;
use crate::{Claims, Config};

/// Checks rows of settings, claims and the outcome of a login.
fn check_logins(table: &[(Value, Value, &str)]) {
    let signer = Signer::new();
    for (settings, claims, expected) in table {
        let outcome = verify(&signer.config(settings), &signer.sign(&json!({}), claims));
        assert_outcome(&outcome, expected, &format!("{settings} {claims}"));
    }
}

#[test]
fn the_service_account_is_only_for_the_keys_of_the_api_server() {
    let keys = "https://kubernetes.default.svc/openid/v1/jwks";
    let with_account = |more: Value| store(merge(json!({ "JWKSUseServiceAccount": true }), &more));
    assert!(with_account(json!({ "JWKSURL": keys })).unwrap().use_service_account);
    for other in [
        json!({ "JWKSURL": "https://issuer.example/openid/v1/jwks" }),
        json!({ "JWKSURL": "https://kubernetes.default.svc@issuer.example/openid/v1/jwks" }),
        json!({ "JWKSURL": "https://kubernetes.default.svc/api/v1/secrets" }),
        json!({ "JWKSURL": "http://kubernetes.default.svc/openid/v1/jwks" }),
        json!({ "JWKSURL": keys, "JWKSCACert": "another authority" }),
        json!({ "OIDCDiscoveryURL": "https://kubernetes.default.svc" }),
        json!({ "JWTValidationPubKeys": [Signer::new().public] }),
    ] {
        let error = with_account(other.clone()).unwrap_err();
        assert!(error.starts_with("'JWKSUseServiceAccount' needs"), "{other}: {error}");
    }
}

#[test]
fn missing_times_are_derived_and_malformed_ones_are_rejected() {
    let table = [
        (json!({ "exp": NOW + 10 }), "ok"),
        (json!({ "exp": NOW - 59 }), "ok"),
        (json!({ "exp": NOW - 61 }), "expired"),
        (json!({ "iat": NOW - 200 }), "ok"),
        (json!({ "iat": NOW - 211 }), "expired"),
        (json!({ "exp": NOW + 211 }), "not valid yet"),
        (json!({ "nbf": NOW + 61, "exp": NOW + 100 }), "not valid yet"),
        (json!({ "nbf": NOW, "iat": NOW + 61 }), "in the future"),
        (json!({ "sub": "x" }), "no issue time"),
        (json!({ "iat": NOW, "exp": 0 }), "expired"),
        (json!({ "iat": NOW, "exp": 0.5 }), "expired"),
        (json!({ "iat": NOW, "exp": -1 }), "expired"),
        (json!({ "iat": NOW, "nbf": 1e300 }), "not valid yet"),
    ];
    check_logins(&table.map(|(claims, expected)| (json!({}), claims, expected)));
    for claim in ["exp", "nbf", "iat"] {
        for wrong in [json!(NOW.to_string()), json!(null), json!(true), json!([NOW]), json!({})] {
            let claims = merge(json!({ "iat": NOW, "exp": NOW }), &json!({ claim: wrong }));
            let expected = format!("{claim} must be a number");
            check_logins(&[(json!({}), claims, expected.as_str())]);
        }
    }
}

#[test]
fn a_leeway_is_a_duration_or_seconds_with_0_for_the_default_and_minus_1_for_none() {
    let forms = [
        (json!(0), None),
        (json!("0s"), None),
        (json!(null), None),
        (json!(-1), Some(0)),
        (json!("-1"), Some(0)),
        (json!("-1s"), Some(0)),
        (json!("-1ns"), Some(0)),
        (json!("500ms"), Some(0)),
        (json!(30), Some(30)),
        (json!(3600), Some(3600)),
        (json!("1m30s"), Some(90)),
        (json!(20_000_000_000_u64), Some(20)),
    ];
    for (form, seconds) in forms {
        let skew = json!({ "ClockSkewLeeway": form });
        let expiration = json!({ "ExpirationLeeway": form, "ClockSkewLeeway": -1 });
        let not_before = json!({ "NotBeforeLeeway": form, "ClockSkewLeeway": -1 });
        let skew_seconds: i64 = seconds.unwrap_or(60);
        let leeway: i64 = seconds.unwrap_or(150);
        check_logins(&[
            (skew.clone(), json!({ "exp": NOW - skew_seconds }), "ok"),
            (skew, json!({ "exp": NOW - skew_seconds - 1 }), "expired"),
            (expiration.clone(), json!({ "iat": NOW - leeway }), "ok"),
            (expiration, json!({ "iat": NOW - leeway - 1 }), "expired"),
            (not_before.clone(), json!({ "exp": NOW + leeway }), "ok"),
            (not_before, json!({ "exp": NOW + leeway + 1 }), "not valid yet"),
        ]);
    }
}

#[test]
fn issuer_audiences_and_algorithms_restrict_logins() {
    let table = [
        (json!({ "BoundIssuer": "a" }), json!({ "iss": "a" }), "ok"),
        (json!({ "BoundIssuer": "a" }), json!({ "iss": "A" }), "invalid issuer"),
        (json!({ "BoundIssuer": "a" }), json!({}), "invalid issuer"),
        (json!({ "boundissuer": "a" }), json!({ "iss": "b" }), "invalid issuer"),
        (json!({}), json!({ "iss": ["a"] }), "iss must be a string"),
        (json!({ "BoundAudiences": ["a", "b"] }), json!({ "aud": ["c", "b"] }), "ok"),
        (json!({ "BOUNDAUDIENCES": "a" }), json!({ "aud": "a" }), "ok"),
        (json!({ "BoundAudiences": "a" }), json!({ "aud": [] }), "does not match"),
        (json!({ "BoundAudiences": "a" }), json!({}), "does not match"),
        (json!({ "BoundAudiences": "a" }), json!({ "aud": ["a", 1] }), "aud must be"),
        (json!({ "BoundAudiences": null }), json!({ "aud": "a" }), "no audiences are bound"),
        (json!({}), json!({ "aud": 1 }), "aud must be"),
        (json!({}), json!({ "aud": { "a": 1 } }), "aud must be"),
        (json!({ "JWTSupportedAlgs": ["ES512", "ES256"] }), json!({}), "ok"),
        (json!({ "JWTSupportedAlgs": "ES256" }), json!({}), "ok"),
    ];
    check_logins(&table.map(|(settings, claims, expected)| {
        (settings, merge(claims, &json!({ "iat": NOW })), expected)
    }));
}

#[test]
fn discovery_requires_its_issuer_and_an_expiration_time() {
    let config = store(json!({ "OIDCDiscoveryURL": "https://a.test" })).unwrap();
    let signer = Signer::new();
    for (claims, expected) in [
        (json!({ "iss": "https://a.test", "exp": NOW + 3600 }), "ok"),
        (json!({ "iss": "https://b.test", "exp": NOW }), "invalid issuer"),
        (json!({ "iss": "https://a.test", "iat": NOW }), "requires an expiration time"),
    ] {
        let text = signer.sign(&json!({}), &claims);
        let now = Duration::from_secs(NOW.unsigned_abs());
        let checked = Jwt::parse(&text, &config).unwrap().check_claims(&config, now);
        let outcome = checked.map_or_else(|error| error.to_string(), |()| "ok".to_owned());
        assert_outcome(&outcome, expected, &claims.to_string());
    }
}

#[test]
fn a_setting_that_cannot_work_is_refused() {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let public = pair.public_key_pem();
    let private = pair.serialize_pem();
    let url = "https://a.test";
    let well_known = "https://a.test/.well-known/openid-configuration";
    for (config, expected) in [
        (json!({ "JWKSUrl": url }), "ok"),
        (json!({ "JWKSUrl": url, "JWKSURL": url }), "'JWKSURL' is given twice"),
        (json!({ "JWKSURL": url, "OIDCClientID": "a" }), "invalid keys: OIDCClientID"),
        (json!({ "JWKSURL": url, "BoundIssuer": 1 }), "'BoundIssuer' has a value of the wrong"),
        (json!({ "JWKSURL": url, "ClockSkewLeeway": "soon" }), "'ClockSkewLeeway' has a value"),
        (json!({ "JWKSURL": url, "ClaimMappings": ["a"] }), "'ClaimMappings' has a value"),
        (json!({ "JWKSURL": url, "JWTSupportedAlgs": ["HS256"] }), "algorithm: HS256"),
        (json!({ "JWKSURL": url, "JWTSupportedAlgs": ["none"] }), "algorithm: none"),
        (json!({ "JWKSURL": "not a url" }), "checking JWKSURL"),
        (json!({ "JWKSURL": "ftp://a.test" }), "checking JWKSURL"),
        (json!({ "JWKSURL": "https://" }), "checking JWKSURL"),
        (json!({ "JWKSURL": url, "JWKSCACert": public }), "checking JWKSCACert"),
        (json!({ "JWKSURL": url, "JWKSCACert": private }), "contains a private key"),
        (json!({ "JWKSURL": url, "OIDCDiscoveryCACert": "x" }), "should not be set unless"),
        (json!({ "OIDCDiscoveryURL": url, "JWKSCACert": "x" }), "should not be set unless"),
        (json!({ "OIDCDiscoveryURL": "a.test" }), "checking OIDCDiscoveryURL"),
        (json!({ "OIDCDiscoveryURL": well_known }), "base URL"),
        (json!({ "OIDCDiscoveryURL": url, "BoundIssuer": url }), "ok"),
        (json!({ "OIDCDiscoveryURL": url, "BoundIssuer": "b" }), "'BoundIssuer' must be"),
        (json!({ "JWTValidationPubKeys": [public, private] }), "[1]: it is a private key"),
        (json!({ "JWTValidationPubKeys": format!("{public}{private}") }), "a private key"),
        (json!({ "JWTValidationPubKeys": "-----BEGIN PUBLIC KEY-----" }), "does not contain"),
        (json!({ "JWTValidationPubKeys": public, "JWTSupportedAlgs": "RS256" }), "no algorithm"),
    ] {
        let outcome = store(config.clone()).err().unwrap_or_else(|| "ok".to_owned());
        assert_outcome(&outcome, expected, &config.to_string());
    }
}

#[test]
fn a_stored_config_loads_even_if_it_would_be_refused_now() {
    let signer = Signer::new();
    let private =
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
    let stored = json!({ "JWTValidationPubKeys": [private, signer.public], "BoundIssuer": null });
    let config = Config::kept(&stored.to_string()).unwrap();
    assert_eq!(verify(&config, &signer.sign(&json!({}), &json!({ "iat": NOW }))), "ok");
    assert!(Config::kept(r#"{"JWKSURL":"not a url"}"#).is_ok());
}

#[test]
fn claims_are_found_by_name_or_by_pointer() {
    let config = Signer::new().config(&json!({
        "ClaimMappings": { "a/b": "plain", "/a~1b": "same", "/deep/0/x": "deep", "none": "none" },
        "ListClaimMappings": { "many": "many", "one": "one" },
    }));
    let claims = json!({ "a/b": 1.9, "deep": [{ "x": true }], "many": ["a", "", 2], "one": "b" });
    let mapped = Claims::mapped(claims.as_object().unwrap(), &config).unwrap();
    let value: Vec<_> = mapped.value.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
    assert_eq!(value, [("deep", "true"), ("plain", "1.9"), ("same", "1.9")]);
    assert_eq!(mapped.list["many"], ["a".into(), "2".into()]);
    assert_eq!(mapped.list["one"], ["b".into()]);
    let claims = json!({ "many": [["a"]] });
    let why = Claims::mapped(claims.as_object().unwrap(), &config).unwrap_err();
    assert_eq!(why.to_string(), "error converting claim 'many' to string: it is a list");
}
