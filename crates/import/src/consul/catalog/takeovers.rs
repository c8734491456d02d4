//! Tells an instance that has not moved yet from one that has moved and was deregistered. Consul's
//! agent lists both, and Remora lacks both.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use super::rows::Node;

const NOMAD_TASK: &str = "_nomad-task-";
/// Twice the time after which Nomad removes the tasks that it does not know from its agent.
const NOMAD_CLEANUP: Duration = Duration::from_secs(120);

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
    /// Since when Nomad has been using Consul's agent.
    nomad_since: Option<SystemTime>,
}

/// Nomad registers itself with the agent that it uses.
fn has_nomad(source: &Node) -> bool {
    source.instances.iter().any(|(id, row)| id.starts_with("_nomad-client-") && !row.is_critical())
}

impl Host {
    /// Returns whether a task of Nomad stays out even while its host has no Remora agent. Any other
    /// app may have moved back unnoticed.
    fn has_abandoned(&self, id: &str, source: Option<&Node>) -> bool {
        let row = source.and_then(|node| node.instances.get(id));
        // Nomad restarts a task under the same id.
        let may_run = !self.stopped.contains(id)
            || row.is_some_and(|row| !row.checks.is_empty() && !row.is_critical());
        id.starts_with(NOMAD_TASK)
            && self.taken.contains(id)
            && !(may_run && source.is_some_and(has_nomad))
    }
}

impl Takeovers {
    pub(super) fn has(&self, node: &str, id: &str) -> bool {
        self.0.get(node).is_some_and(|host| host.taken.contains(id))
    }

    pub(super) fn is_abandoned(&self, node: &str, id: &str, source: &Node) -> bool {
        self.0.get(node).is_some_and(|host| host.has_abandoned(id, Some(source)))
    }

    /// Records a node as both sides have it now.
    pub(super) fn observe(
        &mut self,
        name: &str,
        source: Option<&Node>,
        target: Option<&Node>,
        history: &str,
        now: SystemTime,
    ) {
        let mut old = self.0.remove(name).unwrap_or_default();
        let nomad_since = source.is_some_and(has_nomad).then(|| old.nomad_since.unwrap_or(now));
        if nomad_since.is_some_and(|since| since + NOMAD_CLEANUP <= now) {
            old.stopped.retain(|id| !id.starts_with(NOMAD_TASK));
        }
        let mut abandoned = old.taken.clone();
        abandoned.retain(|id| old.has_abandoned(id, source));
        let Some(target) = target else {
            if !abandoned.is_empty() {
                let stopped = &old.stopped & &abandoned;
                let host = Host { stopped, taken: abandoned, nomad_since, ..Host::default() };
                self.0.insert(name.to_owned(), host);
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
        self.0.insert(name.to_owned(), Host { generation, mirrored, taken, stopped, nomad_since });
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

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
    fn a_moved_task_returns_only_if_nomad_is_back_and_it_may_run() {
        let (client, task) = ("_nomad-client-1", "_nomad-task-1");
        // The status of each in Consul. "": no check.
        for (of_client, is_stopped, of_task, returns) in [
            (None, false, "passing", false),
            (Some("critical"), false, "passing", false),
            (Some("passing"), false, "", true),
            (Some("passing"), false, "critical", true),
            (Some("passing"), true, "", false),
            (Some("passing"), true, "critical", false),
            (Some("passing"), true, "passing", true),
        ] {
            let rows =
                of_client.map(|status| (client, status)).into_iter().chain([(task, of_task)]);
            let services: Vec<_> = rows.clone().map(|(id, _)| json!({ "ID": id })).collect();
            let checks: Vec<_> = rows
                .filter(|(_, status)| !status.is_empty())
                .map(|(id, status)| json!({ "CheckID": id, "ServiceID": id, "Status": status }))
                .collect();
            let dump = json!({ "Node": "vm", "Services": services, "Checks": checks });
            let source = Node::new(serde_json::from_value(dump).unwrap());
            let stopped = is_stopped.then(|| task.to_owned()).into_iter().collect();
            let host = Host { taken: [task.to_owned()].into(), stopped, ..Host::default() };
            let mut takeovers = Takeovers([("vm".to_owned(), host)].into());
            // The host reboots, and is mirrored again.
            takeovers.observe("vm", None, None, "", UNIX_EPOCH);
            takeovers.observe("vm", Some(&source), Some(&node(b'-', false, 0)), "", UNIX_EPOCH);
            let is_out = takeovers.is_abandoned("vm", task, &source);
            assert_eq!(is_out, !returns, "{of_client:?} {is_stopped} {of_task:?}");
            takeovers.observe("vm", Some(&source), None, "", UNIX_EPOCH + NOMAD_CLEANUP);
            assert_eq!(takeovers.is_abandoned("vm", task, &source), of_client != Some("passing"));
        }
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
                takeovers.observe("vm", Some(&source), Some(&target), &history, UNIX_EPOCH);
            }
            assert_eq!(takeovers.has("vm", "web"), is_taken, "{steps}");
        }
    }
}
