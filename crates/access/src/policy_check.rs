//! Refuses a new policy if the parser would ignore a part of it that restricts access.
//!
//! The parser itself cannot refuse more: it runs when the log is applied, also on stored policies.

use std::collections::{BTreeMap, BTreeSet};

use remora_model::limits;

use super::hcl::{self, Grammar, Item, Value};
use super::policy::{BACKUP, RulesError, is_backup_rule, misspelt, named};
use super::rule::Resource;

/// Checks the rules of a policy that is about to be written. Syntax errors are left to the parser.
pub fn check_rules(text: &str) -> Result<(), RulesError> {
    if text.len() > limits::ACL_RULES {
        return Err(RulesError::TooLong { len: text.len(), max: limits::ACL_RULES });
    }
    misspelt(text).map_or(Ok(()), Err)?;
    if let Some(syntax) = hcl::document(text).err().filter(|it| it.what == hcl::LONE_CR) {
        return Err(error(syntax.line, hcl::LONE_CR));
    }
    let items = hcl::read(text, Grammar::Policies).unwrap_or_default();
    let writes = items.iter().filter(|item| has_level(&item.value, "write"));
    let writable: BTreeSet<String> = writes.filter_map(resource_of).collect();
    let mut levels: BTreeMap<Resource, &Value> = BTreeMap::new();
    for item in &items {
        let Some((first, rest)) = item.names.split_first() else { continue };
        let word = resource_word(first);
        match Resource::ALL.into_iter().find(|known| known.name() == word) {
            Some(resource) if resource.is_whole() => {
                let earlier = levels.insert(resource, &item.value);
                if earlier.is_some_and(|level| *level != item.value) {
                    return Err(error(item.line, &format!("`{first}` is given two levels")));
                }
            }
            Some(_) => named(rest, &item.value, &mut |name, body| check_body(item, name, body))?,
            None if word == BACKUP && !is_backup_rule(rest, &item.value) => {
                return Err(error(item.line, "the only rule for backups is `backup = \"read\"`"));
            }
            // Identities belong to the service mesh, so there is nothing to deny.
            None if word != "identity" && restricts(&item.value, &writable) => {
                let why =
                    format!("`{first}` is not supported, so its rules would restrict nothing");
                return Err(error(item.line, &why));
            }
            None => {}
        }
    }
    Ok(())
}

/// Checks the fields of one rule. A misplaced brace makes the next rule a field of this one.
fn check_body(rule: &Item, name: &str, body: &[Item]) -> Result<(), RulesError> {
    let mut policy = None;
    for field in body {
        let line = field.line.max(rule.line);
        match field.names.join(" ").as_str() {
            "policy" if **policy.get_or_insert(&field.value) != field.value => {
                return Err(error(line, &format!("the rule for {name:?} is given two levels")));
            }
            "policy" | "intentions" => {}
            other => {
                let why = format!("the rule for {name:?} has an unknown field `{other}`");
                return Err(error(line, &why));
            }
        }
    }
    Ok(())
}

/// Returns the resource of a rule such as `Key_Prefix`.
fn resource_word(name: &str) -> String {
    let lower = name.to_ascii_lowercase();
    lower.strip_suffix("_prefix").unwrap_or(&lower).to_owned()
}

fn resource_of(item: &Item) -> Option<String> {
    item.names.first().map(|name| resource_word(name))
}

/// Returns whether an ignored block denies, or would lower the level of a `writable` resource.
fn restricts(block: &Value, writable: &BTreeSet<String>) -> bool {
    let lowers = |inner: &Item| {
        resource_of(inner).is_some_and(|resource| writable.contains(&resource))
            && ["read", "list"].iter().any(|level| has_level(&inner.value, level))
    };
    match block {
        Value::Object(items) => {
            items.iter().any(|item| lowers(item) || restricts(&item.value, writable))
        }
        Value::List(values) => values.iter().any(|value| restricts(value, writable)),
        word => has_level(word, "deny"),
    }
}

fn has_level(value: &Value, level: &str) -> bool {
    match value {
        Value::Text(word) | Value::Other(word) => word.eq_ignore_ascii_case(level),
        Value::List(values) => values.iter().any(|value| has_level(value, level)),
        Value::Object(items) => items.iter().any(|item| has_level(&item.value, level)),
    }
}

fn error(line: usize, why: &str) -> RulesError {
    RulesError::Shape(format!("line {line}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restriction_is_never_ignored() {
        for (text, expected) in [
            (r#"key "a" { policy = "write" policy = "deny" }"#, "is given two levels"),
            (r#"{"key":{"a":{"policy":"write","policy":"read"}}}"#, "is given two levels"),
            ("acl = \"write\"\nacl = \"read\"", "line 2: `acl` is given two levels"),
            (r#"key "a" { policy = "write" Policy = "deny" }"#, "unknown field `Policy`"),
            (r#"key_prefix "" { policy = "write" key "a" { policy = "deny" } }"#, "field `key a`"),
            (r#"key "a" { policy = "write" sentinel { code = "x" } }"#, "field `sentinel`"),
            (r#"namespace "default" { key "a" { policy = "deny" } }"#, "`namespace` is not"),
            (
                r#"key "a" { policy = "write" } partition { key "a" { policy = "read" } }"#,
                "`partition` is not",
            ),
            (r#"secrets "a" { policy = "deny" }"#, "`secrets` is not supported"),
            (r#"keys "a" { policy = "deny" }"#, "write `key`"),
            (r#"backup = "deny""#, "the only rule for backups"),
        ] {
            let error = check_rules(text).expect_err(text).to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
        for text in [
            r#"service "a" { policy = "write" intentions = "deny" }"#,
            r#"key "a" { policy = "write" } key "a" { policy = "deny" }"#,
            r#"operator = "read" acl = "write" operator = "read""#,
            r#"namespace_prefix "" { key "a" { policy = "read" } }"#,
            r#"identity_prefix "" { policy = "deny" }"#,
            r#"{"key_prefix":[{"a":[{"policy":"read"}]},{"b":{"policy":"deny"}}]}"#,
        ] {
            assert_eq!(check_rules(text), Ok(()), "{text}");
        }
    }

    #[test]
    fn the_size_is_checked_before_the_rules() {
        let max = limits::ACL_RULES;
        let rule = r#"keys "a" { policy = "deny" }"#;
        let text = format!("{rule}{}", " ".repeat(max - rule.len()));
        assert!(matches!(check_rules(&text), Err(RulesError::Misspelt { .. })));
        assert_eq!(
            check_rules(&format!("{text} ")),
            Err(RulesError::TooLong { len: max + 1, max })
        );
    }
}
