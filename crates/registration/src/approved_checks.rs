//! The checks in the catalog that this agent was asked to run itself.
//!
//! A check makes an agent connect to an address or run a program. The catalog contains the check's
//! definition, and other agents can write to the catalog.

use std::collections::BTreeMap;
use std::sync::Arc;

use remora_model::{CheckDef, CheckKind, limits};

use super::plan::runs_program;

/// The allowlist of checks that this agent may adopt from the catalog.
#[derive(Debug, Clone, Default)]
pub(super) struct ApprovedChecks {
    /// Checks that are not in the local state, by id, in the latest definitions that the catalog
    /// may have.
    checks: BTreeMap<Arc<str>, Vec<CheckDef>>,
    /// The approved checks are on disk, so the list is complete.
    pub(super) complete: bool,
}

impl ApprovedChecks {
    /// Restores the checks that a previous run has persisted.
    pub(super) fn restore(checks: &[CheckDef]) -> ApprovedChecks {
        let mut approved = ApprovedChecks { checks: BTreeMap::new(), complete: true };
        checks.iter().for_each(|def| approved.note(def));
        approved
    }

    /// Adds a check whose registration may or may not have reached the catalog.
    pub(super) fn note(&mut self, def: &CheckDef) {
        if self.checks.len() < limits::CHECKS_PER_AGENT {
            let forms = self.checks.entry(def.id.clone()).or_default();
            forms.retain(|form| form != def);
            forms.drain(..forms.len().saturating_sub(1));
            forms.push(def.clone());
        }
    }

    pub(super) fn latest(&self, id: &str) -> Option<&CheckDef> {
        self.checks.get(id)?.last()
    }

    pub(super) fn has_credentials(&self) -> bool {
        self.checks.values().flatten().any(|def| def.kind.has_credentials())
    }

    /// Removes a check that is in the local state now.
    pub(super) fn registered(&mut self, id: &str) {
        self.checks.remove(id);
    }

    /// Returns whether a check in the catalog may be run. For checks that apps registered without a
    /// disk, or before it was added, the catalog is the only source. It is trusted, except for
    /// programs.
    pub(super) fn allows(&self, def: &CheckDef) -> bool {
        !matches!(def.kind, CheckKind::Probe { .. })
            || self.checks.get(&def.id).is_some_and(|forms| forms.contains(def))
            || (!self.complete && !runs_program(def))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use remora_model::Target;

    use super::*;

    fn probe(id: &str, target: Target) -> CheckDef {
        let second = Duration::from_secs(1);
        CheckDef::new(id, id, CheckKind::probe(target, second, second))
    }

    #[test]
    fn only_persisted_checks_run_and_programs_need_a_disk() {
        let program = probe("p", Target::Exec { argv: vec!["true".to_owned()] });
        let call = probe("c", Target::Udp { address: "127.0.0.1:1".to_owned() });
        let silence = CheckDef::new("s", "s", CheckKind::Static);
        let allowed =
            |approved: &ApprovedChecks| [&program, &call, &silence].map(|def| approved.allows(def));
        assert_eq!(allowed(&ApprovedChecks::default()), [false, true, true]);
        assert_eq!(allowed(&ApprovedChecks::restore(&[])), [false, false, true]);
        let mut approved = ApprovedChecks::restore(std::slice::from_ref(&program));
        assert_eq!(allowed(&approved), [true, false, true]);
        approved.note(&call);
        assert_eq!(allowed(&approved), [true, true, true]);
        approved.registered("p");
        assert_eq!(allowed(&approved), [false, true, true]);
        let other = |port| probe("c", Target::Udp { address: format!("127.0.0.1:{port}") });
        assert!(!approved.allows(&other(2)), "the check has another target");
        approved.note(&other(2));
        assert!(
            approved.allows(&call) && approved.allows(&other(2)),
            "the catalog may have either"
        );
        approved.note(&other(3));
        assert!(
            !approved.allows(&call) && approved.allows(&other(2)) && approved.allows(&other(3))
        );
    }
}
