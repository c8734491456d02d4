//! Compares what sets of policies grant, so that an import can tell whether a token would gain a right.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::effective_rules::EffectiveRules;
use super::policy::parse_into;
use super::rule::{Level, Resource, Rules};

/// What some policies grant together. One that cannot be parsed grants nothing.
pub struct Grants(EffectiveRules);

impl Grants {
    pub fn in_remora(policies: &BTreeSet<String>, default_allow: bool) -> Grants {
        Grants::parse(policies, default_allow, |text| parse_into(Rules::default(), text).ok())
    }

    /// Consul compares all names with their case, and has no rule for backups.
    pub fn in_consul(policies: &BTreeSet<String>, default_allow: bool) -> Grants {
        Grants::parse(policies, default_allow, |text| {
            let mut rules = parse_into(Rules::case_sensitive(), text).ok()?;
            rules.reads_backups = false;
            Some(rules)
        })
    }

    fn parse(
        policies: &BTreeSet<String>,
        default_allow: bool,
        parse: fn(&str) -> Option<Rules>,
    ) -> Grants {
        let rules = policies.iter().filter_map(|text| parse(text)).map(Arc::new).collect();
        Grants(EffectiveRules { rules, default_allow, ..EffectiveRules::default() })
    }

    /// Returns the names at which the applicable rule can change.
    pub fn names(&self) -> impl Iterator<Item = (Resource, Vec<u8>)> {
        Resource::ALL.into_iter().flat_map(|resource| {
            let edges = self.0.rules.iter().flat_map(move |rules| rules.edges(resource));
            edges.chain([Vec::new()]).map(move |name| (resource, name))
        })
    }

    /// Describes a right on one of `names` that these grants have, and none of `bounds`.
    pub fn excess(
        &self,
        bounds: &[Grants],
        mut names: impl Iterator<Item = (Resource, Vec<u8>)>,
    ) -> Option<String> {
        if self.reads_backups() && !bounds.iter().any(Grants::reads_backups) {
            return Some("backup:read".to_owned());
        }
        names.find_map(|(resource, name)| {
            let level = [Level::Write, Level::List, Level::Read]
                .into_iter()
                .find(|level| self.0.allows(resource, &name, *level))?;
            let is_bounded = bounds.iter().any(|bound| bound.0.allows(resource, &name, level));
            (!is_bounded).then(|| {
                format!("{}:{level} on {:?}", resource.name(), String::from_utf8_lossy(&name))
            })
        })
    }

    fn reads_backups(&self) -> bool {
        self.0.rules.iter().any(|rules| rules.reads_backups)
            || self.0.allows(Resource::Acl, b"", Level::Write)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_right_counts_as_gained_on_names_that_rules_or_data_mention() {
        for (rules, service, expected) in [
            (r#"service "Web" { policy = "write" }"#, "Web", None),
            (r#"service "Web" { policy = "write" }"#, "web", Some(r#"service:write on "web""#)),
            (r#"service_prefix "we" { policy = "read" }"#, "WEB", Some(r#"service:read on "WEB""#)),
            (
                r#"service "web" { policy = "deny" } service_prefix "" { policy = "read" }"#,
                "WEB",
                None,
            ),
            (
                r#"node "a" { policy = "write" } node "A" { policy = "read" }"#,
                "",
                Some(r#"node:write on "A""#),
            ),
            (r#"key "a" { policy = "write" } key "A" { policy = "read" }"#, "", None),
            (r#"backup = "read""#, "", Some("backup:read")),
        ] {
            let policies = BTreeSet::from([rules.to_owned()]);
            let source = [Grants::in_consul(&policies, false)];
            let names = source[0].names().chain([(Resource::Service, service.into())]);
            assert_eq!(
                Grants::in_remora(&policies, false).excess(&source, names).as_deref(),
                expected,
                "{rules}"
            );
        }
    }
}
