//! Parses the text of an ACL policy into rules.

use super::hcl::{self, Grammar, Item, SyntaxError, Value};
use super::rule::{Level, Resource, Rules};

/// Why a text cannot be parsed into rules.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RulesError {
    #[error("Failed to parse ACL rules: {0}")]
    Syntax(#[from] SyntaxError),
    #[error("Invalid {resource} policy: {name:?} is given {word:?}, not one of {known}")]
    Level { resource: String, name: String, word: String, known: &'static str },
    #[error("Failed to parse ACL rules: {0}")]
    Shape(String),
    #[error("Failed to parse ACL rules: line {line}: there is no `{written}`: write `{meant}`")]
    Misspelt { line: usize, written: String, meant: String },
    #[error("Rules of {len} is too long: at most {max}")]
    TooLong { len: usize, max: usize },
}

/// Parses the rules in a text. Unknown resources are ignored, as in Consul: they may come from a
/// later version.
pub fn parse(text: &str) -> Result<Rules, RulesError> {
    parse_into(Rules::default(), text)
}

pub(super) fn parse_into(mut rules: Rules, text: &str) -> Result<Rules, RulesError> {
    for Item { names, value, .. } in hcl::read(text, Grammar::Policies)? {
        let Some((first, rest)) = names.split_first() else { continue };
        let first = first.to_ascii_lowercase();
        // Other values are ignored, as by releases without this rule, which apply the same log.
        rules.reads_backups |= first == BACKUP && is_backup_rule(rest, &value);
        let (word, prefix) = match first.strip_suffix("_prefix") {
            Some(word) => (word, true),
            None => (first.as_str(), false),
        };
        let Some(resource) = Resource::ALL.into_iter().find(|known| known.name() == word) else {
            continue;
        };
        match resource.is_whole() {
            true if prefix => {}
            true => whole(&mut rules, resource, rest, &value)?,
            false => named(rest, &value, &mut |name, body| {
                rule(&mut rules, resource, prefix, name, body)
            })?,
        }
    }
    Ok(rules)
}

pub(super) const BACKUP: &str = "backup";

pub(super) fn is_backup_rule(names: &[String], value: &Value) -> bool {
    names.is_empty() && matches!(value, Value::Text(word) if word == "read")
}

/// Resources of other Consul editions or of its service mesh, which Remora does not have.
const FOREIGN: [&str; 3] = ["identity", "namespace", "partition"];

/// Returns the first name in a policy that is probably a misspelt resource, with the correct name.
/// Without this check, a misspelt rule that denies access would leave it allowed. Other unknown
/// names may come from a later version.
pub(super) fn misspelt(text: &str) -> Option<RulesError> {
    let items = hcl::read(text, Grammar::Policies).ok()?;
    items.into_iter().find_map(|Item { names, line, .. }| {
        let written = names.into_iter().next()?;
        let meant = meant(&written)?;
        Some(RulesError::Misspelt { line, written, meant })
    })
}

fn meant(written: &str) -> Option<String> {
    let word = written.to_ascii_lowercase();
    let prefix = |name: &str| format!("{name}_prefix");
    if FOREIGN.iter().any(|name| word == *name || word == prefix(name)) {
        return None;
    }
    let names = Resource::ALL.into_iter().flat_map(|resource| {
        let named = (!resource.is_whole()).then(|| prefix(resource.name()));
        [Some(resource.name().to_owned()), named].into_iter().flatten()
    });
    let names: Vec<String> = names.collect();
    if names.contains(&word) {
        return None;
    }
    if let Some(whole) =
        word.strip_suffix("_prefix").filter(|whole| names.iter().any(|n| n == whole))
    {
        return Some(whole.to_owned());
    }
    let joined = |name: &str| name.replace(['_', '-'], "");
    let word = joined(&word);
    // Most other software calls the key-value store `kv`.
    let word = word.strip_prefix("kv").map_or(word.clone(), |rest| format!("key{rest}"));
    let near = names.into_iter().filter_map(|name| {
        let known = joined(&name);
        let distance = strsim::osa_distance(&word, &known);
        let most = if known.len() > 4 { 2 } else { 1 };
        (distance <= most).then_some((distance, name))
    });
    near.min().map(|(_, name)| name)
}

/// Parses a rule such as `operator = "read"`.
fn whole(
    rules: &mut Rules,
    resource: Resource,
    names: &[String],
    value: &Value,
) -> Result<(), RulesError> {
    match value {
        Value::Text(word) if names.is_empty() => {
            let level = level(resource, "", word)?;
            rules.add_prefix(resource, "", level);
            Ok(())
        }
        _ => {
            let name = resource.name();
            Err(RulesError::Shape(format!("{name} is given by one word: {name} = \"read\"")))
        }
    }
}

/// Calls `take` with each name and its rule body, however the two are nested.
pub(super) fn named(
    names: &[String],
    value: &Value,
    take: &mut impl FnMut(&str, &[Item]) -> Result<(), RulesError>,
) -> Result<(), RulesError> {
    match (names, value) {
        (_, Value::List(values)) => values.iter().try_for_each(|value| named(names, value, take)),
        ([name], Value::Object(body)) => take(name, body),
        ([], Value::Object(items)) => {
            items.iter().try_for_each(|item| named(&item.names, &item.value, take))
        }
        // A rule with several names: the first one is the rule's name, the others are keys of its
        // body.
        ([name, rest @ ..], value) if !rest.is_empty() => {
            let item = Item { names: rest.to_vec(), value: value.clone(), line: 0 };
            take(name, &[item])
        }
        ([name, ..], _) => Err(RulesError::Shape(format!(
            "{name:?} takes an object, for example {{ policy = \"read\" }}"
        ))),
        ([], _) => Err(RulesError::Shape("a rule needs a name".to_owned())),
    }
}

/// Parses `{ policy = "read" }`. Other fields, such as `intentions` of the service mesh, are
/// ignored.
fn rule(
    rules: &mut Rules,
    resource: Resource,
    prefix: bool,
    name: &str,
    body: &[Item],
) -> Result<(), RulesError> {
    let policy = body.iter().find(|item| item.names.iter().eq(["policy"]));
    let word = match policy.map(|item| &item.value) {
        Some(Value::Text(word) | Value::Other(word)) => word.as_str(),
        _ => "",
    };
    let level = level(resource, name, word)?;
    match prefix {
        true => rules.add_prefix(resource, name, level),
        false => rules.add(resource, name, level),
    }
    Ok(())
}

fn level(resource: Resource, name: &str, word: &str) -> Result<Level, RulesError> {
    match (Level::parse(word), resource) {
        (Some(level), Resource::Key) => Ok(level),
        (Some(level @ (Level::Deny | Level::Read | Level::Write)), _) => Ok(level),
        (Some(Level::List) | None, _) => Err(RulesError::Level {
            resource: resource.name().to_owned(),
            name: name.to_owned(),
            word: word.to_owned(),
            known: match resource {
                Resource::Key => "deny, read, list, write",
                _ => "deny, read, write",
            },
        }),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::hcl::DEPTH;
    use super::*;

    fn level(text: &str, resource: Resource, name: &str) -> Option<Level> {
        let rules = parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
        rules.find(resource, name.as_bytes()).map(|(_, level)| level)
    }

    #[test]
    fn rules_parse_in_all_hcl_and_json_forms() {
        use Level::{Deny, List, Read, Write};
        use Resource as R;
        let lines = "# one\nkey_prefix \"a\" {\n  policy = \"read\" // why\n}\nkey \"ab\" { policy \
                     = \"write\" } /* so */ key_prefix \"x\" { policy = \"list\" }";
        let table: [(&str, Resource, &str, Option<Level>); 21] = [
            (lines, R::Key, "aa", Some(Read)),
            (lines, R::Key, "ab", Some(Write)),
            (lines, R::Key, "abc", Some(Read)),
            (lines, R::Key, "xyz", Some(List)),
            (lines, R::Key, "b", None),
            ("operator = \"write\"", R::Operator, "", Some(Write)),
            ("acl=\"deny\"", R::Acl, "", Some(Deny)),
            ("keyring = \"read\" mesh = \"read\"", R::Mesh, "", Some(Read)),
            (
                "service \"web\" { policy = \"write\" intentions = \"read\" }",
                R::Service,
                "web",
                Some(Write),
            ),
            ("service_prefix \"\" { policy = \"read\" }", R::Service, "any", Some(Read)),
            ("service = { web = { policy = \"read\" } }", R::Service, "web", Some(Read)),
            (r#"{"key":{"a":{"policy":"read"}}}"#, R::Key, "a", Some(Read)),
            (
                r#"{"key_prefix":[{"a":{"policy":"read"}},{"b":{"policy":"deny"}}]}"#,
                R::Key,
                "bc",
                Some(Deny),
            ),
            (
                r#"{"key_prefix":{"a":[{"policy":"write"}]}, "operator": "read"}"#,
                R::Operator,
                "",
                Some(Read),
            ),
            (r#"{"key":{"a":{"policy":"read"}}}"#, R::Key, "b", None),
            ("key \"q\\\"\\u00e9\" { policy = \"read\" }", R::Key, "q\"é", Some(Read)),
            ("bogus \"a\" { policy = \"read\" }", R::Key, "a", None),
            ("session_prefix \"\" { policy = \"read\" }", R::Session, "n1", Some(Read)),
            ("", R::Key, "a", None),
            ("  # nothing\n", R::Key, "a", None),
            (
                "key \"a\" { policy = \"deny\" } key \"a\" { policy = \"write\" }",
                R::Key,
                "a",
                Some(Deny),
            ),
        ];
        for (text, resource, name, expected) in table {
            assert_eq!(level(text, resource, name), expected, "{text} {name}");
        }
    }

    /// An agent of another release applies the same log, and must come to the same result.
    #[test]
    fn the_documented_spellings_of_consul_stay_refused() {
        let key = |name: &str| format!(r#"key "{name}" {{ policy = "write" }}"#);
        assert!(parse(&key(r"\u0041")).is_ok());
        for escape in [r"\x41", r"\101", r"\U00000041", r"\a", r"\b", r"\f", r"\v"] {
            assert!(matches!(parse(&key(escape)), Err(RulesError::Syntax(_))), "{escape}");
        }
        for text in [r#"key "a" { policy = "Write" }"#, r#"operator = """#] {
            assert!(matches!(parse(text), Err(RulesError::Level { .. })), "{text}");
        }
    }

    #[test]
    fn misspelt_resources_are_distinguished_from_unknown_ones() {
        for (written, expected) in [
            ("keyprefix", "key_prefix"),
            ("key-prefix", "key_prefix"),
            ("keys", "key"),
            ("kv_prefix", "key_prefix"),
            ("servcie", "service"),
            ("Services_Prefix", "service_prefix"),
            ("sesion", "session"),
            ("operators", "operator"),
            ("operator_prefix", "operator"),
            ("acls", "acl"),
            ("nodes", "node"),
        ] {
            let message = misspelt(&format!("# rules\n{written} \"a\" {{ policy = \"deny\" }}"));
            let message = message.map(|error| error.to_string()).unwrap_or_default();
            let expected = format!("line 2: there is no `{written}`: write `{expected}`");
            assert!(message.ends_with(&expected), "{message}");
        }
        for known in ["Key", "service_prefix", "mesh", "namespace_prefix", "bogus", "vault"] {
            assert_eq!(misspelt(&format!("{known} \"a\" {{ policy = \"read\" }}")), None);
        }
    }

    #[test]
    fn invalid_rules_are_reported_with_their_position() {
        for (text, expected) in [
            ("nonsense {", "At 1:12: object expected closing RBRACE got: EOF"),
            ("key \"a {", "At 1:10: literal not terminated"),
            ("key \"a\"\n", "At 2:2: key was not followed by a value, got: EOF"),
            ("key \"a\" { policy = }", "At 1:20: expected a value, got '}'"),
            ("\n  }", "At 2:3: expected a name, `=` or `{`, got '}'"),
            ("key \"\\x\" {}", "At 1:7: illegal char escape"),
            ("/* a", "At 1:1: comment not terminated"),
            ("{} x", "At 1:4: unexpected 'x' behind the object"),
            ("key \"a\" = \"read\"", "takes an object"),
            ("operator \"x\" { policy = \"read\" }", "operator is given by one word"),
            ("key \"a\" { policy = \"bad\" }", "Invalid key policy: \"a\" is given \"bad\""),
            ("key \"a\" { }", "Invalid key policy: \"a\" is given \"\""),
            ("node \"a\" { policy = \"list\" }", "not one of deny, read, write"),
            ("acl = \"list\"", "Invalid acl policy"),
        ] {
            let error = parse(text).expect_err(text).to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
        let deep = format!("a = {}{}", "[".repeat(DEPTH + 1), "]".repeat(DEPTH + 1));
        assert!(parse(&deep).expect_err("deep").to_string().contains("nested deeper"));
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in "[a-z_{}\\[\\]=:,\"\\\\ \n#/*é0-9-]{0,40}") {
            let _ = parse(&text);
        }
    }
}
