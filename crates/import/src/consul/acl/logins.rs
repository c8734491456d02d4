//! Finds the auth methods whose logins would gain a right.
//!
//! A login gains if its rules grant more in Remora, as for a token, or if it lacks a binding that
//! restricts it in Consul. One rule decides about a name on each side, so it is enough to try each
//! pair of a kept and a lost binding. The claims are unknown: any two selectors may match together,
//! unless an absent claim excludes that.

use std::collections::BTreeSet;

use remora_access::{Grants, Resource, Template};
use remora_filter::{Expression, Match, Operator, parse};

use super::super::items::{Item, Kind, text_at};
use super::gains::{Policies, Texts, Translation};

const LOST: &str = "in Remora, it applies neither without its claims nor to a name in another case";

/// Whether a binding rule applies to the logins that lack one claim.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Applies {
    Never,
    /// Depending on other claims, alike on both sides.
    Sometimes,
    /// To some logins only in Consul.
    Unequally,
    Always,
}

/// Returns why a login by `method` could do more than in Consul. `copied` has its binding rules, and
/// `local` what was created in Remora.
pub(super) fn find_gain(
    method: &Item,
    copied: &[Item],
    local: &[&Item],
    policies: &Policies<'_>,
    translation: &Translation<'_>,
) -> Option<String> {
    let rules = copied.iter().filter(|it| it.kind == Kind::Rule);
    let rules: Vec<_> = rules.filter(|rule| rule.text("AuthMethod") == method.id).collect();
    let all: Texts = rules.iter().flat_map(|rule| policies.of(rule)).collect();
    // An identity can differ only on a name that a policy mentions, or that has capital letters.
    let cased = translation.names.iter().filter(|(_, name)| name.to_ascii_lowercase() != *name);
    let names: Vec<_> = Grants::in_consul(&all, false).names().chain(cased.cloned()).collect();
    let mut bindings = Vec::new();
    for rule in rules {
        if let Some(item) = local.iter().find(|it| may_bind(rule, it.kind, it.text("Name"))) {
            return Some(format!("a login would gain {}, which only Remora has", item.label()));
        }
        for item in policies.bound_by(rule) {
            bindings.push((rule, item.text("Name") == rule.text("BindName"), policies.of(item)));
        }
        bindings.extend(bind_identities(rule, &names).unwrap_or_default());
    }
    let mut sets = bindings.iter().map(|(_, _, texts)| texts).chain([&all]);
    // Consul ignores the case of the config's keys.
    let config = method.body.get("Config").and_then(|it| it.as_object()).into_iter().flatten();
    let mappings = config.filter(|(key, _)| key.to_lowercase().ends_with("claimmappings"));
    let claims = mappings.filter_map(|(_, map)| map.as_object()).flat_map(|map| map.values());
    let mut absent = claims.filter_map(|claim| claim.as_str()).chain([""]);
    let gain = sets.find_map(|texts| translation.compare(texts)[0].clone());
    let gain = gain.or_else(|| absent.find_map(|it| find_lost(&bindings, it, translation.allows)));
    gain.map(|right| format!("a login would gain {right}"))
}

/// A binding rule, whether it spells out the name of what it binds, and the rules of that.
type Binding<'a> = (&'a Item, bool, Texts);

/// Returns the identities or templated policies that a rule can bind, for `names` and one other name.
fn bind_identities<'a>(rule: &'a Item, names: &[(Resource, Vec<u8>)]) -> Option<Vec<Binding<'a>>> {
    let variable = rule.body.get("BindVars").map_or("", |vars| text_at(vars, "/name"));
    let (template, pattern) = match rule.text("BindType") {
        "templated-policy" => (Template::named(rule.text("BindName"))?, variable),
        other => (Template::named(&format!("builtin/{other}"))?, rule.text("BindName")),
    };
    let names = names.iter().map(|(_, name)| String::from_utf8_lossy(name).to_lowercase());
    let names = names.chain([pattern.replace(['$', '{', '.', ' ', '}'], "")]);
    let names: BTreeSet<_> = names.filter(|it| fits(pattern, it) && template.accepts(it)).collect();
    Some(names.iter().map(|name| (rule, name == pattern, [template.text(name)].into())).collect())
}

/// Returns a right that a login without the claim `absent` gains by a binding that only Consul makes.
fn find_lost(bindings: &[Binding<'_>], absent: &str, allows: [bool; 2]) -> Option<String> {
    let (mut possible, mut certain) = (Vec::new(), Texts::new());
    for (rule, is_exact, texts) in bindings {
        // The rehearsal has refused all invalid selectors, so only an empty one fails here.
        let selector = parse(rule.text("Selector"));
        match selector.map_or(Applies::Always, |tree| evaluate(&tree, true, absent)) {
            Applies::Never => {}
            Applies::Always if *is_exact => certain.extend(texts.clone()),
            applies => possible.push((rule, texts, !is_exact || applies == Applies::Unequally)),
        }
    }
    for (rule, lost, _) in possible.iter().filter(|(_, _, may_be_lost)| *may_be_lost) {
        let others = possible.iter().filter(|(other, _, _)| other.id != rule.id);
        // A login without any binding fails.
        let alone = (!certain.is_empty()).then(|| certain.clone());
        for kept in others.map(|(_, texts, _)| *texts | &certain).chain(alone) {
            let source = [Grants::in_consul(&(&kept | *lost), allows[0])];
            let gain = Grants::in_remora(&kept, allows[1]).excess(&source, source[0].names());
            if let Some(right) = gain {
                return Some(format!("{right} without {}: {LOST}", rule.label()));
            }
        }
    }
    None
}

/// Returns for which logins without the claim `absent` a selector has the `expected` result.
fn evaluate(tree: &Expression, expected: bool, absent: &str) -> Applies {
    let Match { selector, operator, value } = match tree {
        Expression::Match(test) => test,
        Expression::Not(inner) => return evaluate(inner, !expected, absent),
        Expression::Any(parts) | Expression::All(parts) => {
            let parts: Vec<_> = parts.iter().map(|it| evaluate(it, expected, absent)).collect();
            if matches!(tree, Expression::Any(_)) == expected {
                return parts.into_iter().max().unwrap_or(Applies::Never);
            }
            let precedence = [Applies::Never, Applies::Unequally, Applies::Sometimes];
            return precedence.into_iter().find(|it| parts.contains(it)).unwrap_or(Applies::Always);
        }
    };
    // Consul's result for an absent claim. In Remora, only a test for presence has a result.
    let result = !matches!(operator, Operator::Equal | Operator::In | Operator::IsNotEmpty);
    let (claim, applies) = match (selector.get(1), operator) {
        (Some(claim), _) => (claim.as_str(), Applies::Unequally),
        (None, Operator::In | Operator::NotIn) => (value.as_str(), Applies::Always),
        // `value is empty` is about all claims.
        (None, _) => return Applies::Unequally,
    };
    if claim != absent {
        return Applies::Sometimes;
    }
    if result == expected { applies } else { Applies::Never }
}

/// Returns whether a binding rule can give this role or policy to a login in Consul.
pub(super) fn may_bind(rule: &Item, kind: Kind, name: &str) -> bool {
    rule.text("BindType") == kind.words().0 && fits(rule.text("BindName"), name)
}

/// Returns whether some claims may turn the pattern into the name, whose case Consul ignores.
fn fits(pattern: &str, name: &str) -> bool {
    let (pattern, name) = (pattern.to_lowercase(), name.to_lowercase());
    match pattern.split_once("${").zip(pattern.rsplit_once('}')) {
        Some(((prefix, _), (_, suffix))) => name.starts_with(prefix) && name.ends_with(suffix),
        None => name == pattern,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each rule is a selector, a bind type and a name. The catalog has `billing`, `Vault` and `Db`.
    fn gain(rules: &[(&str, &str, &str)]) -> Option<String> {
        let mut items = Vec::new();
        for (name, text) in [
            ("writer", r#"key_prefix "" { policy = "write" }"#),
            ("no-secrets", r#"key_prefix "secret/" { policy = "deny" }"#),
            ("frozen", r#"key "a" { policy = "read" }"#),
            ("hidden", r#"service "web" { policy = "deny" }"#),
            ("cased", r#"service "Billing" { policy = "write" }"#),
            ("backups", r#"backup = "read""#),
        ] {
            let links = json!([{ "Name": name }]);
            items.push(Item::new(Kind::Policy, json!({ "ID": text, "Name": name, "Rules": text })));
            items.push(Item::new(
                Kind::Role,
                json!({ "ID": text, "Name": name, "Policies": links }),
            ));
        }
        for (id, (selector, kind, name)) in rules.iter().copied().enumerate() {
            let (name, variable) = name.split_once(':').unwrap_or((name, ""));
            let fields = json!({
                "ID": id.to_string(), "AuthMethod": "m", "Selector": selector, "BindType": kind,
                "BindName": name, "BindVars": { "Name": variable },
            });
            items.push(Item::new(Kind::Rule, fields));
        }
        let config = json!({
            "ClaimMappings": { "t": "team", "s": "sub" }, "listclaimmappings": { "g": "groups" },
        });
        let method = Item::new(Kind::Method, json!({ "Name": "m", "Config": config }));
        let local = Item::new(Kind::Role, json!({ "Name": "local" }));
        let names = BTreeSet::from([
            (Resource::Service, b"billing".to_vec()),
            (Resource::Service, b"Vault".to_vec()),
            (Resource::Node, b"Db".to_vec()),
        ]);
        let translation = Translation { names: &names, allows: [false; 2] };
        find_gain(&method, &items, &[&local], &Policies::new(&items), &translation)
    }

    #[test]
    fn every_bind_type_is_compared() {
        for (kind, harmless, gaining) in [
            ("role", "writer", ["cased", "ca${value.team}"]),
            ("role", "${value.team}-secrets", ["local", "l${value.team}"]),
            ("policy", "writer", ["cased", "backups"]),
            ("service", "app-${value.team}", ["vault", "${value.team}"]),
            ("node", "vault", ["db", "${value.team}"]),
            (
                "templated-policy",
                "builtin/dns",
                ["builtin/node:db", "builtin/service:${value.sub}"],
            ),
        ] {
            assert_eq!(gain(&[("", kind, harmless)]), None, "{kind} {harmless}");
            for name in gaining {
                assert!(gain(&[("", kind, name)]).is_some(), "{kind} {name}");
            }
        }
    }

    #[test]
    fn a_restriction_that_only_consul_binds_is_a_gain() {
        for (selector, name, gains) in [
            ("", "no-secrets", false),
            ("", "No-Secrets", true),
            ("", "no-secrets${value.team}", true),
            ("value.team == dev", "no-secrets", false),
            ("dev in list.groups", "no-secrets", false),
            ("team not in value", "no-secrets", false),
            ("value.team != ops", "no-secrets", true),
            ("value.team != ops", "frozen", true),
            ("value.team != ops", "writer", false),
            ("value.team matches dev", "no-secrets", true),
            ("ops not in list.groups", "no-secrets", true),
            ("list.groups is empty", "no-secrets", true),
            ("not (value.team == ops or value.sub == a)", "no-secrets", true),
            ("value.sub == a and value.team != ops", "no-secrets", true),
            ("team not in value or value.team != ops", "no-secrets", false),
            ("team in value and value.team != ops", "no-secrets", false),
        ] {
            for kind in ["role", "policy"] {
                let found = gain(&[("", "role", "writer"), (selector, kind, name)]);
                assert_eq!(found.is_some(), gains, "{selector}: {name}: {found:?}");
            }
        }
        let denial = ("value.team != ops", "role", "no-secrets");
        assert_eq!(gain(&[denial]), None);
        assert_eq!(gain(&[("value.team == ops", "role", "writer"), denial]), None);
        assert!(gain(&[("value.sub == a", "role", "writer"), denial]).is_some());
        assert!(
            gain(&[("", "service", "${value.sub}-app"), (denial.0, "role", "hidden")]).is_some()
        );
    }
}
