//! Tells an instance that has not moved yet from one that has moved and was deregistered. Consul's
//! agent lists both, and Remora lacks both.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::rows::Node;

/// What the importer has seen in Remora, by node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::consul) struct Takeovers(BTreeMap<String, Host>);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Host {
    /// Remora's history and the node's create index. With another of either, rows may have been lost.
    generation: (String, u64),
    /// The mirrored instances that the importer is not about to remove. If one disappears, the agent
    /// has taken it over, however briefly.
    mirrored: BTreeSet<String>,
    taken: BTreeSet<String>,
    /// Those of `taken` that the agent lacked when it was last up.
    stopped: BTreeSet<String>,
}

/// Returns whether a taken instance stays out even while its host has no Remora agent. Any other
/// app may have moved back unnoticed, but Nomad registers itself with the agent that it uses.
pub(super) fn is_abandoned(id: &str, source: Option<&Node>) -> bool {
    let mut others = source.iter().flat_map(|node| node.instances.keys());
    id.starts_with("_nomad-task-") && !others.any(|other| other.starts_with("_nomad-client-"))
}

impl Takeovers {
    pub(super) fn has(&self, node: &str, id: &str) -> bool {
        self.0.get(node).is_some_and(|host| host.taken.contains(id))
    }

    /// Records a node as both sides have it now.
    pub(super) fn observe(
        &mut self,
        name: &str,
        source: Option<&Node>,
        target: Option<&Node>,
        history: &str,
    ) {
        let mut old = self.0.remove(name).unwrap_or_default();
        let mut abandoned = old.taken.clone();
        abandoned.retain(|id| is_abandoned(id, source));
        let Some(target) = target else {
            if !abandoned.is_empty() {
                self.0.insert(name.to_owned(), Host { taken: abandoned, ..Host::default() });
            }
            return;
        };
        let ids = source.iter().flat_map(|node| node.instances.keys());
        let present = ids.filter(|id| target.instances.contains_key(*id));
        let (mirrored, mut taken): (_, BTreeSet<_>) =
            present.cloned().partition(|id| target.mirrors(id));
        let generation = (history.to_owned(), target.created);
        if old.generation == generation {
            taken.extend(old.mirrored.into_iter().filter(|id| !target.mirrors(id)));
        }
        taken.append(&mut old.taken);
        let mut stopped = old.stopped;
        if !target.has_remora_agent() {
            // The host has not moved, has moved back, or is in maintenance.
            taken = &stopped | &abandoned;
        } else if !target.is_down() {
            stopped.clone_from(&taken);
            stopped.retain(|id| target.mirrors(id) || !target.instances.contains_key(id));
        }
        self.0.insert(name.to_owned(), Host { generation, mirrored, taken, stopped });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// `instance` is `m` for a mirrored one, `a` for an agent's own, or `-`.
    fn node(instance: u8, has_agent: bool, created: u64) -> Node {
        let mark = json!({ "remora-import": "mirror" });
        let web = json!({ "ID": "web", "Meta": (instance == b'm').then_some(&mark) });
        let dump = json!({
            "Node": "vm", "Meta": (!has_agent).then_some(&mark), "CreateIndex": created,
            "Services": (instance != b'-').then_some([web]), "Checks": [{ "CheckID": "serfHealth", "Status": "passing" }],
        });
        Node::new(serde_json::from_value(dump).unwrap())
    }

    #[test]
    fn an_instance_is_taken_only_if_its_agent_has_had_it() {
        // A step is the instance in Consul and in Remora. `B`: no agent; `R`: restored; `N`: a new node.
        for (steps, is_taken) in [
            ("m-", false),
            ("mmB mm", false),
            ("mm ma m-", true),
            ("mmB m-", true),
            ("mmB m-B", false),
            ("mm -m -- m-", false),
            ("ma m- -- m-", true),
            ("mm m-R", false),
            ("mm m-N", false),
            ("ma mmR", true),
            ("ma mmB mm", false),
            ("ma m- mmB mm", true),
        ] {
            let mut takeovers = Takeovers::default();
            for step in steps.split(' ') {
                let source = node(step.as_bytes()[0], false, 0);
                let target =
                    node(step.as_bytes()[1], !step.contains('B'), step.contains('N').into());
                let history = step.contains('R').to_string();
                takeovers.observe("vm", Some(&source), Some(&target), &history);
            }
            assert_eq!(takeovers.has("vm", "web"), is_taken, "{steps}");
        }
    }
}
