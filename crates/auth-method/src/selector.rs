//! Selectors of binding rules: filters in which a test of an absent claim is never true.
//!
//! As in SQL, such a test is unknown, and so is its negation. A selector matches only if it is true
//! whatever its unknown tests would be. The one way to ask for absence is `"NAME" not in value`.

use remora_filter::{Expression, FilterError, Match, Operator, parse, typecheck};

use super::claims::{Claims, FIELDS};
use super::config::Config;

#[derive(Debug, thiserror::Error)]
pub(super) enum SelectorError {
    #[error(transparent)]
    Filter(#[from] FilterError),
    #[error("{setting} of the auth method maps no claim to {name:?}")]
    Unmapped { setting: &'static str, name: String },
}

/// Returns whether a selector matches the claims. An empty one matches every login. One that is
/// unreadable, which another release may have stored, matches none.
pub(super) fn is_match(selector: &str, claims: &Claims, config: &Config) -> bool {
    if selector.is_empty() {
        return true;
    }
    let Ok(tree) = parse(selector) else { return false };
    let tree = replace_unknown(tree, false, &|test| is_known(test, claims, config));
    typecheck(&tree, FIELDS).is_ok_and(|filter| filter.holds(claims))
}

/// Checks a selector that is about to be stored.
pub(super) fn check(selector: &str, config: &Config) -> Result<(), SelectorError> {
    if selector.is_empty() {
        return Ok(());
    }
    let tree = parse(selector)?;
    typecheck(&tree, FIELDS)?;
    check_names(&tree, config)
}

fn check_names(tree: &Expression, config: &Config) -> Result<(), SelectorError> {
    match tree {
        Expression::Any(parts) | Expression::All(parts) => {
            parts.iter().try_for_each(|part| check_names(part, config))
        }
        Expression::Not(of) => check_names(of, config),
        Expression::Match(test) => match claim_of(test) {
            Some((map, name)) if !is_mapped(map, name, config) => {
                let setting = if map == "list" { "ListClaimMappings" } else { "ClaimMappings" };
                Err(SelectorError::Unmapped { setting, name: name.to_owned() })
            }
            _ => Ok(()),
        },
    }
}

/// Replaces each unknown test by the constant that counts against a match: false, or true below an
/// odd number of negations.
fn replace_unknown(
    tree: Expression,
    negated: bool,
    is_known: &impl Fn(&Match) -> bool,
) -> Expression {
    let each = |parts: Vec<Expression>| -> Vec<Expression> {
        parts.into_iter().map(|part| replace_unknown(part, negated, is_known)).collect()
    };
    match tree {
        Expression::Any(parts) => Expression::Any(each(parts)),
        Expression::All(parts) => Expression::All(each(parts)),
        Expression::Not(of) => Expression::Not(Box::new(replace_unknown(*of, !negated, is_known))),
        Expression::Match(test) if is_known(&test) => Expression::Match(test),
        // All of nothing is true, and any of nothing is false.
        Expression::Match(_) if negated => Expression::All(Vec::new()),
        Expression::Match(_) => Expression::Any(Vec::new()),
    }
}

/// Returns the map (`value` or `list`) and the name of the claim that a test is about.
fn claim_of(test: &Match) -> Option<(&str, &str)> {
    match (test.selector.as_slice(), test.operator) {
        ([map, name, ..], _) => Some((map.as_str(), name.as_str())),
        ([map], Operator::In | Operator::NotIn) => Some((map.as_str(), test.value.as_str())),
        _ => None,
    }
}

fn is_mapped(map: &str, name: &str, config: &Config) -> bool {
    let mappings = if map == "list" { &config.list_claim_mappings } else { &config.claim_mappings };
    mappings.values().any(|target| target == name)
}

fn is_known(test: &Match, claims: &Claims, config: &Config) -> bool {
    let is_list = test.selector.first().is_some_and(|map| map == "list");
    match claim_of(test) {
        // A test for presence. If the mapping was removed, nobody has looked for the claim.
        Some((map, name)) if test.selector.len() == 1 => is_mapped(map, name, config),
        Some((_, name)) if is_list => claims.list.contains_key(name),
        Some((_, name)) => claims.value.contains_key(name),
        // `list is empty` and `value is empty` are about all claims.
        None if is_list => !claims.list.is_empty(),
        None => !claims.value.is_empty(),
    }
}
