//! Problems of services. A service is listed under each node that makes an instance of it fail, and
//! by itself if an instance fails for a reason of its own.

use std::collections::{BTreeMap, BTreeSet};

use remora_admin_api::{Kind, Level, Problem};
use remora_model::SERVERS;
use remora_text::shell::remora_command;
use remora_text::units::count;

use super::nodes::{NodeState, Nodes};
use super::{Catalog, Failure, Service, list_names};

/// The services that have a problem, by their names in lower case.
pub(super) struct Services(BTreeMap<String, Causes>);

/// Where the problem of a service is listed.
pub(super) struct Causes {
    pub(super) level: Level,
    /// The nodes under which it is an effect.
    pub(super) nodes: BTreeSet<String>,
    /// The problem, if nodes do not explain all of it.
    pub(super) own: Option<Problem>,
}

/// Adds the services that nodes took down to the effects of those nodes.
pub(super) fn find(catalog: &Catalog, nodes: &mut Nodes) -> Services {
    let mut services = BTreeMap::new();
    for service in &catalog.services {
        if let Some(problem) = describe(service) {
            services.insert(service.name.to_lowercase(), attribute(service, problem, nodes));
        }
    }
    Services(services)
}

/// Returns a warning for each service whose callers reach instances of several namespaces.
pub(super) fn find_shared(catalog: &Catalog) -> impl Iterator<Item = Problem> {
    catalog.shared_services.iter().map(|(name, namespaces)| {
        let namespaces = list_names(&Vec::from_iter(namespaces.iter().map(String::as_str)));
        let summary = format!("has instances in the namespaces {namespaces}");
        Problem {
            advice: "Its calls go to all of them. Rename the service in all but one namespace, or \
                     set the chart's separateNamespaces and replace the pods."
                .to_owned(),
            command: remora_command(&["services"], name),
            ..Problem::new(Level::Warning, Kind::Service, name, summary)
        }
    })
}

fn describe(service: &Service) -> Option<Problem> {
    let Service { name, passing, warning, critical, maintenance, .. } = service;
    let instances = count(passing + warning + critical + maintenance, "instance");
    let (level, summary) = match (passing + warning, *critical, *warning) {
        (0, 0, _) if *maintenance > 0 => {
            (Level::Warning, "every instance is in maintenance".to_owned())
        }
        (_, 0, 0) => return None,
        (0, _, _) => (Level::Critical, "no healthy instance".to_owned()),
        (_, 0, _) => (Level::Warning, format!("{warning} of {instances} with warnings")),
        _ => (Level::Warning, format!("{critical} of {instances} critical")),
    };
    Some(Problem {
        command: remora_command(&["checks"], name),
        since: service.changed.clone(),
        ..Problem::new(level, Kind::Service, name, summary)
    })
}

fn attribute(service: &Service, problem: Problem, nodes: &mut Nodes) -> Causes {
    let mut causes = Causes { level: problem.level, nodes: BTreeSet::new(), own: None };
    let mut own_failures: Vec<&Failure> = Vec::new();
    for instance in &service.failing {
        // The checks of an instance on a failed node tell nothing new; on a degraded one they do.
        let node = nodes
            .get_mut(&instance.node)
            .filter(|node| node.state != NodeState::Degraded || instance.own_failure.is_none());
        let Some(node) = node else {
            own_failures.extend(&instance.own_failure);
            continue;
        };
        if causes.nodes.insert(instance.node.clone()) && service.name != SERVERS {
            let effect = problem.clone().with_output(&node.problem.output);
            node.problem.effects.push(effect);
        }
    }
    causes.own = match own_failures.into_iter().max_by_key(|failure| failure.status) {
        Some(failure) if failure.output.trim().is_empty() => {
            Some(problem.with_output(&format!("Check \"{}\" has no output", failure.check)))
        }
        Some(failure) => Some(problem.with_output(&failure.output)),
        None if !causes.nodes.is_empty() => None,
        None if service.critical + service.warning > 0 => Some(problem),
        None => Some(problem.with_output(&service.maintenance_reason)),
    };
    causes
}

impl Services {
    /// Returns the causes of the problem of an upstream's service. `label` may begin with a tag.
    pub(super) fn behind_upstream(&mut self, label: &str) -> Option<&mut Causes> {
        let label = label.to_lowercase();
        let suffixes = label.match_indices('.').map(|(at, _)| &label[at + 1..]);
        let mut names = [label.as_str()].into_iter().chain(suffixes);
        let name = names.find(|name| self.0.contains_key(*name))?;
        self.0.get_mut(name)
    }

    pub(super) fn into_problems(self) -> impl Iterator<Item = Problem> {
        self.0.into_values().filter_map(|causes| causes.own)
    }
}
