//! Signatures: every algorithm, keys in every form, and JWTs and key sets that are malformed.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};

use super::{NOW, Signer, assert_outcome, encode_message, merge, store, verify};
use crate::Config;
use crate::issuer::{Issuer, hide_credentials, parse_discovery, parse_key_set};
use crate::jwt::Jwt;
use crate::key::{Key, KeyError};

fn is_signed(jwt: &str, members: &[Value]) -> bool {
    let keys = parse_key_set(&json!({ "keys": members }).to_string()).unwrap();
    Jwt::parse(jwt, &Config::default()).unwrap().is_signed_by(&keys)
}

/// Checks that the key verifies the JWT as a public key, as a certificate and as a JWK, and that it
/// does not verify other claims.
fn check_forms(jwt: &str, pair: &KeyPair, jwk: Value) {
    let certificate = CertificateParams::default().self_signed(pair).unwrap().pem();
    let parts: Vec<&str> = jwt.split('.').collect();
    let claims = URL_SAFE_NO_PAD.encode(json!({ "iat": NOW, "sub": "root" }).to_string());
    let forged = [parts[0], claims.as_str(), parts[2]].join(".");
    let marked = format!("\u{feff}{}", certificate.replace('\n', "\r\n"));
    for pem in [pair.public_key_pem(), certificate, marked] {
        let config = store(json!({ "JWTValidationPubKeys": [pem] })).unwrap();
        assert_outcome(&verify(&config, jwt), "ok", jwt);
        assert_outcome(&verify(&config, &forged), "no known key", jwt);
    }
    assert!(is_signed(jwt, &[jwk]), "{jwt}");
}

#[test]
fn every_algorithm_verifies_with_every_form_of_key() {
    use Algorithm as A;
    let claims = json!({ "iat": NOW });
    let generate = |algorithm| KeyPair::generate_for(algorithm).unwrap();
    let rsa = generate(&rcgen::PKCS_RSA_SHA256);
    let p256 = generate(&rcgen::PKCS_ECDSA_P256_SHA256);
    let p384 = generate(&rcgen::PKCS_ECDSA_P384_SHA384);
    let by_rsa = [A::RS256, A::RS384, A::RS512, A::PS256, A::PS384, A::PS512].map(|a| (a, &rsa));
    for (algorithm, pair) in by_rsa.into_iter().chain([(A::ES256, &p256), (A::ES384, &p384)]) {
        let key = match algorithm {
            A::ES256 | A::ES384 => EncodingKey::from_ec_der(&pair.serialize_der()),
            _ => EncodingKey::from_rsa_pem(pair.serialize_pem().as_bytes()).unwrap(),
        };
        let jwt = encode(&Header::new(algorithm), &claims, &key).unwrap();
        check_forms(&jwt, pair, json!(Jwk::from_encoding_key(&key, algorithm).unwrap()));
    }

    let pair = generate(&rcgen::PKCS_ED25519);
    let key = EncodingKey::from_ed_der(&pair.serialize_der());
    let jwt = encode(&Header::new(A::EdDSA), &claims, &key).unwrap();
    let x = URL_SAFE_NO_PAD.encode(pair.public_key_raw());
    check_forms(&jwt, &pair, json!({ "kty": "OKP", "crv": "Ed25519", "x": x }));

    let pair = generate(&rcgen::PKCS_ECDSA_P521_SHA512);
    let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P521_SHA512_FIXED_SIGNING, &pair.serialize_der());
    let message = encode_message(&json!({ "alg": "ES512" }), &claims);
    let signature = key.unwrap().sign(&SystemRandom::new(), message.as_bytes()).unwrap();
    let jwt = format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature));
    let x = URL_SAFE_NO_PAD.encode(&pair.public_key_raw()[1..67]);
    let y = URL_SAFE_NO_PAD.encode(&pair.public_key_raw()[67..]);
    check_forms(&jwt, &pair, json!({ "kty": "EC", "crv": "P-521", "x": x, "y": y }));
}

#[test]
fn a_short_rsa_key_is_refused() {
    let pem = "\
-----BEGIN PUBLIC KEY-----
MIGfMA0GCSqGSIb3DQEBAQUAA4GNADCBiQKBgQDZ/HTDgOlpsvdzgTm7pSWydi1G
O67zzYH4aWALkEoyySrMLnb9Qo5P8ipAXbcRut4ScgDmzZuxtEotdQRxaaKSLTiS
aJMV8GxWB3QOTcJjhDf4cQ+A/UUQsgHoW4tHr1VXqt0GIXqCQzrwZqasWce1+dyZ
6u99lFaG/WQIWVenaQIDAQAB
-----END PUBLIC KEY-----";
    assert_eq!(Key::from_pem(pem), Err(KeyError::Size));
}

#[test]
fn a_malformed_jwt_is_rejected_without_a_fetch() {
    let signer = Signer::new();
    let claims = json!({ "iat": NOW });
    let good = signer.sign(&json!({}), &claims);
    assert_eq!(verify(&signer.config(&json!({})), &format!(" {good}\r\n")), "ok");
    let config = store(json!({ "JWKSURL": "https://a.test", "JWTSupportedAlgs": "ES256" }));
    let config = config.unwrap();
    // The public key must not be accepted as an HMAC secret.
    let secret = EncodingKey::from_secret(signer.public.as_bytes()).unwrap();
    for (jwt, expected) in [
        ("\n".to_owned(), "missing jwt"),
        ("not a JWT".to_owned(), "three parts"),
        (format!("{good}.x"), "three parts"),
        ("a".repeat(300_000), "more than"),
        (format!("{}.", encode_message(&json!({ "alg": "ES256" }), &claims)), "signature is"),
        (encode(&Header::new(Algorithm::HS256), &claims, &secret).unwrap(), "unknown algorithm"),
        (signer.sign(&json!({ "alg": "none" }), &claims), "unknown algorithm"),
        (signer.sign(&json!({ "alg": "RS256" }), &claims), "JWTSupportedAlgs"),
        (signer.sign(&json!({ "kid": 1 }), &claims), "header cannot be read"),
        (signer.sign(&json!({ "crit": ["b64"], "b64": false }), &claims), "critical"),
        (signer.sign(&json!({}), &json!([NOW])), "not a JSON object"),
    ] {
        assert_outcome(&verify(&config, &jwt), expected, expected);
    }
}

#[test]
fn a_key_set_yields_only_the_keys_that_are_meant_for_the_jwt() {
    let signer = Signer::new();
    let jwk = json!(Jwk::from_encoding_key(&signer.key, Algorithm::ES256).unwrap());
    let jwt = signer.sign(&json!({ "kid": "a" }), &json!({}));
    for (more, expected) in [
        (json!({ "kid": "a", "use": "sig", "alg": "ES256", "key_ops": ["verify"] }), true),
        (json!({ "kid": null, "alg": null }), true),
        (json!({ "kid": "b" }), false),
        (json!({ "use": "enc" }), false),
        (json!({ "key_ops": ["encrypt"] }), false),
        (json!({ "alg": "ES384" }), false),
        (json!({ "crv": "secp256k1" }), false),
        (json!({ "d": "AQAB" }), false),
    ] {
        assert_eq!(is_signed(&jwt, &[merge(jwk.clone(), &more)]), expected, "{more}");
    }
    let others = [json!(1), json!({ "kty": "new" }), json!({ "kty": "RSA", "n": "!", "e": "" })];
    assert!(is_signed(&jwt, &[others.to_vec(), vec![jwk]].concat()));
    assert_eq!(parse_key_set(r#"{"keys":[{"kty":"oct","k":"AQAB"}]}"#).unwrap(), Vec::new());
    let nested = format!(r#"{{"keys":[[{}0]]}}"#, r#"{"":0},"#.repeat(60_000));
    assert!(parse_key_set(&nested).unwrap_err().to_string().contains("once it is decoded"));
    assert!(parse_key_set(r#"{"error":"down"}"#).is_err());
    assert!(parse_key_set(&json!({ "keys": vec![0; 1001] }).to_string()).is_err());
}

#[test]
fn keys_come_only_from_a_source_that_the_auth_method_trusts() {
    let discover = |issuer: &str, keys: &str| {
        let document = json!({ "issuer": issuer, "jwks_uri": keys });
        parse_discovery(&document.to_string(), "https://a.test")
    };
    assert_eq!(discover("https://a.test", "https://k.test").unwrap(), "https://k.test");
    assert!(discover("https://b.test", "https://k.test").is_err());
    assert!(discover("https://a.test", "http://k.test").is_err());
    let system = Config { jwks_url: "https://a.test".to_owned(), ..Config::default() };
    let private = Config { jwks_ca: "another authority".to_owned(), ..system.clone() };
    assert_ne!(Issuer::of(&system), Issuer::of(&private));
    let error = "Get https://user:secret@a.test/keys?key=secret failed";
    assert_eq!(hide_credentials(error), "Get https://a.test/keys failed");
}
