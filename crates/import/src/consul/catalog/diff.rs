//! Decides what to write so that one node in Remora matches Consul's.
//!
//! The import owns the rows that have its mark. Every write is a compare-and-set that includes the
//! row of its node or instance, so it fails if an agent has taken that over since it was read.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use remora_model::fold;
use remora_state::MIRRORED;

use super::rows::{Node, Row, Subject};
use super::takeovers::Takeovers;

/// Which differing rows may be replaced. Those of a Remora agent never are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Overwrite {
    Mirrored,
    Imported,
    All,
}

/// The operations on one node or instance and its checks, which are applied together.
#[derive(Debug)]
pub(super) struct Write {
    /// Such as `instance web on vm1`.
    pub(super) name: String,
    pub(super) ops: Vec<Value>,
}

#[derive(Debug, Default)]
pub(super) struct Diff {
    /// What is not mirrored again.
    pub(super) takeovers: Takeovers,
    pub(super) writes: Vec<Write>,
    pub(super) unchanged: usize,
    /// What differs in Remora and may not be replaced.
    pub(super) conflicts: Vec<String>,
    /// What a Remora agent has registered.
    pub(super) moved: Vec<String>,
    /// The nodes that are up in Consul, but out of service because their Remora agent is down.
    pub(super) stranded: Vec<String>,
}

/// A node, or one of its instances.
#[derive(Clone, Copy)]
struct Place<'a> {
    node: &'a str,
    instance: Option<&'a str>,
}

impl Place<'_> {
    fn name(self) -> String {
        match self.instance {
            Some(id) => format!("instance {id} on {}", self.node),
            None => format!("node {}", self.node),
        }
    }

    fn op(self, verb: &str, row: &Row, index: u64) -> Value {
        let mut fields = Value::Object(row.fields.clone());
        fields["ModifyIndex"] = index.into();
        match self.instance {
            Some(_) => json!({ "Service": { "Verb": verb, "Node": self.node, "Service": fields } }),
            None => json!({ "Node": { "Verb": verb, "Node": fields } }),
        }
    }

    fn check_op(self, verb: &str, row: &Row, index: u64) -> Value {
        let mut fields = Value::Object(row.fields.clone());
        fields["ModifyIndex"] = index.into();
        fields["Node"] = self.node.into();
        json!({ "Check": { "Verb": verb, "Check": fields } })
    }
}

impl Diff {
    /// Adds the changes of one node. `may_remove` is asked about what Consul does not have: an
    /// instance's id, or an empty one for the node.
    pub(super) fn add(
        &mut self,
        source: Option<&Node>,
        target: Option<&Node>,
        overwrite: Overwrite,
        may_remove: impl Fn(&str) -> bool,
    ) {
        let Some(node) = source.or(target).map(Node::name) else { return };
        let place = Place { node, instance: None };
        let none = BTreeMap::new();
        let present = target.map_or(&none, |target| &target.instances);
        let wanted = source.map_or(&none, |source| &source.instances);
        let is_gone = |id: &str, instance: &Subject| {
            instance.row.mark().is_some() && !wanted.contains_key(id) && may_remove(id)
        };
        match (source, target, target.filter(|target| target.has_remora_agent())) {
            (Some(source), _, Some(agent)) => {
                let is_up = source.own.row.mark() == Some(MIRRORED) && !source.is_down();
                if is_up && agent.is_vacated() {
                    return self.mirror_again(source, agent);
                }
                if is_up && agent.is_down() && !wanted.is_empty() {
                    self.stranded.push(agent.name().to_owned());
                }
                self.add_beside_agent(source, agent);
            }
            (Some(source), _, None) => {
                if self.put(place, &source.own, target.map(|target| &target.own), overwrite) {
                    for (id, instance) in wanted {
                        let is_out = self.takeovers.is_abandoned(&fold(node), id, source);
                        if present.contains_key(id) || !is_out {
                            let place = Place { node, instance: Some(id) };
                            self.put(place, instance, present.get(id), overwrite);
                        }
                    }
                }
            }
            // Removing a node removes its instances, also those that Remora's clients added.
            (None, Some(target), None)
                if target.own.row.mark().is_some()
                    && may_remove("")
                    && present.iter().all(|(id, instance)| is_gone(id, instance)) =>
            {
                return self.remove(place, &target.own);
            }
            (None, ..) => {}
        }
        for (id, instance) in present.iter().filter(|(id, instance)| is_gone(id, instance)) {
            self.remove(Place { node, instance: Some(id) }, instance);
        }
    }

    /// Replaces the node of an agent that has left with the mirror. If the agent only restarts, it
    /// takes the node over again. Its return changes the heartbeat, which fails this write.
    fn mirror_again(&mut self, source: &Node, agent: &Node) {
        let place = Place { node: agent.name(), instance: None };
        let guard = agent.heartbeat().map(|check| place.check_op("delete-cas", check, check.index));
        let removal = place.op("delete-cas", &agent.own.row, agent.own.row.index);
        let first = self.writes.len();
        self.add(Some(source), None, Overwrite::Mirrored, |_| false);
        if let Some(node) = self.writes.get_mut(first) {
            node.ops.splice(..0, guard.into_iter().chain([removal]));
        }
    }

    /// Mirrors the instances that the host's new agent has not registered yet. The node's checks
    /// would affect the agent's instances too, so a critical one fails each mirrored instance.
    fn add_beside_agent(&mut self, source: &Node, agent: &Node) {
        let node = agent.name();
        self.moved.push(Place { node, instance: None }.name());
        let subjects = agent.instances.values().chain([&agent.own]);
        let own: Vec<&Subject> = subjects.filter(|subject| subject.row.mark().is_none()).collect();
        let is_taken =
            |check: &String| own.iter().any(|subject| subject.checks.contains_key(check));
        for (id, instance) in &source.instances {
            let place = Place { node, instance: Some(id) };
            let is_served = source.own.row.mark() == Some(MIRRORED)
                && !self.takeovers.has(&fold(node), id)
                && !instance.checks.keys().any(is_taken);
            match agent.instances.get(id) {
                Some(present) if present.row.mark().is_none() => self.moved.push(place.name()),
                present if is_served => {
                    let mut instance = instance.clone();
                    if source.own.is_critical() {
                        instance.add_node_failure();
                    }
                    self.put(place, &instance, present, Overwrite::Imported);
                }
                Some(present) => self.remove(place, present),
                None => self.moved.push(place.name()),
            }
        }
    }

    /// Returns false if there is a conflict.
    fn put(
        &mut self,
        place: Place<'_>,
        wanted: &Subject,
        present: Option<&Subject>,
        overwrite: Overwrite,
    ) -> bool {
        if let Some(present) = present {
            let mark = present.row.mark();
            if present.is_like(wanted) && (mark.is_none() || mark == wanted.row.mark()) {
                self.unchanged += 1;
                return true;
            }
            let may_replace = match overwrite {
                Overwrite::Mirrored => mark == Some(MIRRORED),
                Overwrite::Imported => mark.is_some(),
                Overwrite::All => true,
            };
            if !may_replace {
                self.conflicts.push(place.name());
                return false;
            }
        }
        let none = BTreeMap::new();
        let checks = present.map_or(&none, |present| &present.checks);
        let mut ops = vec![place.op("cas", &wanted.row, present.map_or(0, |old| old.row.index))];
        for (id, check) in &wanted.checks {
            let old = checks.get(id);
            if old.is_none_or(|old| !old.is_like(check)) {
                ops.push(place.check_op("cas", check, old.map_or(0, |old| old.index)));
            }
        }
        let gone = checks.iter().filter(|(id, _)| !wanted.checks.contains_key(*id));
        ops.extend(gone.map(|(_, old)| place.check_op("delete-cas", old, old.index)));
        self.writes.push(Write { name: place.name(), ops });
        true
    }

    fn remove(&mut self, place: Place<'_>, present: &Subject) {
        let ops = vec![place.op("delete-cas", &present.row, present.row.index)];
        self.writes.push(Write { name: place.name(), ops });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the node `vm` with a heartbeat and these instances, each with its mark.
    fn node(mark: Option<&str>, heartbeat: &str, instances: &[(&str, Option<&str>)]) -> Node {
        let meta = |mark: Option<&str>| mark.map(|mark| json!({ "remora-import": mark }));
        let instance = |(id, mark): &(&str, Option<&str>)| json!({ "ID": id, "Service": id, "Meta": meta(*mark), "ModifyIndex": 7 });
        let dump = json!({
            "Node": "vm", "Meta": meta(mark), "ModifyIndex": 5,
            "Services": instances.iter().map(instance).collect::<Vec<_>>(),
            "Checks": [{ "CheckID": "serfHealth", "Status": heartbeat, "ModifyIndex": 6 }],
        });
        Node::new(serde_json::from_value(dump).expect("a node"))
    }

    fn writes(source: Option<&Node>, target: &Node, may_remove: bool) -> Vec<String> {
        let mut diff = Diff::default();
        diff.add(source, Some(target), Overwrite::All, |_| may_remove);
        let describe = |write: &Write| {
            let op = &write.ops[0];
            let verb = op.get("Node").unwrap_or(&op["Service"])["Verb"].as_str().expect("a verb");
            format!("{verb} {}", write.name)
        };
        diff.writes.iter().map(describe).collect()
    }

    const MARK: Option<&str> = Some(MIRRORED);

    #[test]
    fn what_an_agent_has_registered_is_never_written() {
        let moved = node(None, "passing", &[("web", None), ("db", MARK)]);
        let consul = |heartbeat| node(MARK, heartbeat, &[("web", MARK), ("db", MARK)]);
        assert!(writes(Some(&consul("passing")), &moved, true).is_empty());
        assert_eq!(writes(Some(&consul("critical")), &moved, true), ["cas instance db on vm"]);
        assert_eq!(writes(None, &moved, true), ["delete-cas instance db on vm"]);
    }

    #[test]
    fn a_host_whose_agent_is_down_is_mirrored_again_or_reported() {
        let consul = |heartbeat| node(MARK, heartbeat, &[("web", MARK), ("db", MARK)]);
        let down = |output: &str, instances| {
            let mut node = node(None, "critical", instances);
            for check in node.own.checks.values_mut() {
                check.fields.insert("Output".to_owned(), output.into());
            }
            node
        };
        let compare = |heartbeat, target: &Node| {
            let mut diff = Diff::default();
            diff.add(Some(&consul(heartbeat)), Some(target), Overwrite::Imported, |_| true);
            diff
        };
        let vacated = down(remora_state::LEFT, &[("db", MARK)]);
        let diff = compare("passing", &vacated);
        assert_eq!((diff.writes.len(), diff.stranded.len()), (3, 0));
        assert_eq!(diff.writes[0].ops[0]["Check"]["Check"]["ModifyIndex"], 6);
        assert_eq!(diff.writes[0].ops[1]["Node"]["Verb"], "delete-cas");
        for kept in [
            down(remora_state::ABSENT, &[("db", MARK)]),
            down(remora_state::LEFT, &[("db", MARK), ("web", None)]),
        ] {
            let diff = compare("passing", &kept);
            assert_eq!(diff.stranded, ["vm"]);
            assert!(diff.writes.iter().all(|write| write.name != "node vm"));
            assert!(compare("critical", &kept).stranded.is_empty());
        }
    }

    #[test]
    fn a_change_of_health_is_guarded_by_the_row_of_its_node() {
        let source = node(MARK, "critical", &[]);
        let mut diff = Diff::default();
        diff.add(Some(&source), Some(&node(MARK, "passing", &[])), Overwrite::Mirrored, |_| true);
        let ops = &diff.writes[0].ops;
        assert_eq!(ops[0]["Node"]["Node"]["ModifyIndex"], 5);
        assert_eq!(ops[1]["Check"]["Check"]["ModifyIndex"], 6);
    }

    #[test]
    fn a_node_is_removed_only_if_all_on_it_is_the_imports() {
        let mirror = node(MARK, "passing", &[("db", MARK)]);
        assert_eq!(writes(None, &mirror, true), ["delete-cas node vm"]);
        assert!(writes(None, &mirror, false).is_empty());
        let shared = node(MARK, "passing", &[("db", MARK), ("own", None)]);
        assert_eq!(writes(None, &shared, true), ["delete-cas instance db on vm"]);
    }
}
