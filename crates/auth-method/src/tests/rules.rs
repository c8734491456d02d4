//! Binding rules: an absent or odd claim never grants a right.

use std::sync::Arc;

use serde_json::{Value, json};

use remora_access::{Acl, AclChange, AuthMethodChange, BindType, BindingRule};
use remora_model::{AclId, Index};

use super::{assert_outcome, store};
use crate::{Claims, Config, JwtRejected, bind, rule_error};

fn config() -> Config {
    let config = json!({
        "JWKSURL": "https://a.test",
        "ClaimMappings": { "team": "team", "sub": "sub" },
        "ListClaimMappings": { "groups": "groups" },
    });
    store(config).unwrap()
}

fn rule(selector: &str, bind_type: BindType, bind_name: &str) -> BindingRule {
    BindingRule {
        id: AclId(1),
        description: String::new(),
        method: "m".into(),
        selector: selector.to_owned(),
        bind_type,
        bind_name: bind_name.to_owned(),
        create: Index::default(),
        modified: Index::default(),
    }
}

/// Returns the service identity that a stored rule grants to a login with these claims.
fn bound(selector: &str, bind_name: &str, claims: &Value) -> Result<Option<String>, JwtRejected> {
    let rule = Arc::new(rule(selector, BindType::Service, bind_name));
    let mut acl = Acl::default();
    acl.apply_change(&AclChange::AuthMethod(AuthMethodChange::Rule(rule.id, Some(rule))));
    let claims = Claims::mapped(claims.as_object().unwrap(), &config())?;
    let binding = bind(&acl, "m", &config(), &claims, "dc1")?;
    Ok(binding.map(|binding| binding.links.services[0].name.to_string()))
}

fn is_match(selector: &str, claims: &Value) -> bool {
    bound(selector, "web", claims).is_ok_and(|name| name.is_some())
}

#[test]
fn a_test_of_an_absent_claim_matches_under_no_operator_and_no_negation() {
    let present = json!({ "sub": "x", "team": "ops", "groups": ["ops"] });
    let absent = [
        json!({ "sub": "x" }),
        json!({ "sub": "x", "team": null, "groups": null }),
        json!({ "sub": "x", "team": ["ops"], "groups": { "ops": true } }),
    ];
    for (test, expected) in [
        ("value.team == ops", true),
        ("value.team == \"\"", false),
        ("value.team != ops", false),
        ("op in value.team", true),
        ("op not in value.team", false),
        ("value.team matches \"^ops$\"", true),
        ("value.team not matches \"^ops$\"", false),
        ("value[\"team\"] != dev", true),
        ("ops in list.groups", true),
        ("ops not in list.groups", false),
        ("list.groups is empty", false),
        ("list.groups is not empty", true),
        ("list is empty", false),
    ] {
        for (selector, expected) in [
            (test.to_owned(), expected),
            (format!("not ({test})"), !expected),
            (format!("not (not ({test}))"), expected),
            (format!("value.sub == x and not ({test})"), !expected),
            (format!("not (value.sub == y or {test})"), !expected),
            (format!("not (value.sub == x and {test})"), !expected),
            (format!("{test} or not ({test})"), true),
        ] {
            assert_eq!(rule_error(&rule(&selector, BindType::Role, "a"), &config()), None);
            assert_eq!(is_match(&selector, &present), expected, "{selector}");
            for claims in &absent {
                assert!(!is_match(&selector, claims), "{selector} for {claims}");
            }
        }
        // These are true whatever the absent claim would be.
        assert!(is_match(&format!("value.sub == x or {test}"), &absent[0]), "{test}");
        assert!(is_match(&format!("not (value.sub == y and {test})"), &absent[0]), "{test}");
    }
    // Nomad's rule for tasks asks for absence.
    assert!(is_match("team not in value", &absent[0]));
    assert!(!is_match("team not in value", &present));
}

#[test]
fn a_selector_with_an_unmapped_name_is_refused_and_a_stored_one_matches_nobody() {
    for selector in [
        "value.taem matches \"^ops$\"",
        "value.sub == x and not (value.Team == ops)",
        "taem not in value",
        "team not in list",
        "value.groups != ops",
        "list.team is empty",
    ] {
        let error = rule_error(&rule(selector, BindType::Role, "a"), &config());
        assert_outcome(&error.unwrap_or_default(), "maps no claim to", selector);
        assert!(!is_match(selector, &json!({ "sub": "x", "team": "ops" })), "{selector}");
    }
}

#[test]
fn a_bind_name_needs_each_of_its_claims() {
    let name = |team: Value| bound("", "${value.team}admin", &json!({ "team": team }));
    assert_eq!(name(json!("web-")), Ok(Some("web-admin".to_owned())));
    assert_eq!(name(json!("")), Ok(None));
    assert_eq!(name(json!(null)), Ok(None));
    for odd in ["Web", "a b", "*", "a/", "${value.sub}", "\u{212a}"] {
        assert!(name(json!(odd)).is_err(), "{odd}");
    }
}

#[test]
fn bind_names_must_be_valid_whatever_the_claims_are() {
    let error = |bind_type, bind_name: &str| rule_error(&rule("", bind_type, bind_name), &config());
    assert_eq!(error(BindType::Role, "Team-${value.team}"), None);
    assert!(error(BindType::Service, "Team-${value.team}").is_some(), "services are lower case");
    assert!(error(BindType::Role, "${value.team} x").is_some());
    assert!(error(BindType::Role, "${value.other}").unwrap().contains("unknown variable"));
}

#[test]
fn a_numeric_claim_matches_only_its_own_value() {
    let claims = |number: &str| serde_json::from_str(&format!(r#"{{"team": {number}}}"#)).unwrap();
    for (number, expected) in [("42", true), ("42.0", true), ("4.2e1", true), ("42.9", false)] {
        assert_eq!(is_match(r#"value.team == "42""#, &claims(number)), expected, "{number}");
    }
    let name = |number| bound("", "u${value.team}", &claims(number));
    assert_eq!(name("18446744073709551615"), Ok(Some("u18446744073709551615".to_owned())));
    assert!(name("100000000000000000001").is_err());
}
