//! Shows the links on the status board, in the log and as metrics, on every agent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::watch;

use remora_cluster::Cluster;
use remora_lifecycle::{Level, StatusBoard, Subject};
use remora_model::{Feature, Role};
use remora_state::{Freshness, LinkErrorKind, LinkRow, State, Topic};
use remora_telemetry::{Labels, Metrics};

use crate::Link;

type Problems = BTreeMap<Arc<str>, (Level, String)>;

pub struct Reporter {
    board: StatusBoard,
    up: Family<Labels, Gauge>,
    age: Family<Labels, Gauge>,
    error: Family<Labels, Gauge>,
    reported: Problems,
}

impl Reporter {
    pub fn new(board: StatusBoard, metrics: &Metrics) -> Reporter {
        let family = |name, help| metrics.register(name, help, Family::default());
        Reporter {
            board,
            up: family("link_up", "1 while the catalog of the linked datacenter is current"),
            age: family("link_age_seconds", "Time for which the link has been failing"),
            error: family("link_error", "1 for the kind of the link's current error"),
            reported: Problems::new(),
        }
    }

    pub async fn run(mut self, mut config: watch::Receiver<Vec<Arc<Link>>>, cluster: Cluster) {
        loop {
            let links = config.borrow_and_update().clone();
            // The feature level is among the topics only while a link waits for it.
            let level = (!links.is_empty()).then_some(Topic::Members);
            let mut changes = cluster.watch([Topic::Links].into_iter().chain(level));
            let is_server = cluster.cluster_status().role == Role::Server;
            self.report(&cluster.snapshot(), is_server.then_some(&links));
            tokio::select! {
                Ok(()) = config.changed() => {}
                () = changes.changed() => {}
            }
        }
    }

    /// `configured` are the links in a server's config.
    fn report(&mut self, state: &State, configured: Option<&Vec<Arc<Link>>>) {
        self.measure(state);
        let mut problems = configured.map(|it| differences(state, it)).unwrap_or_default();
        let links = state.links().into_iter();
        problems.extend(links.filter_map(|(name, row)| Some((name.clone(), problem(row)?))));
        for name in self.reported.keys().filter(|name| !problems.contains_key(*name)) {
            self.board.clear(&Subject::Link(name).to_string());
        }
        for (name, (level, text)) in &problems {
            if self.reported.get(name).is_none_or(|(before, _)| before != level) {
                tracing::info!(datacenter = %name, "{text}");
            }
            self.board.set(&Subject::Link(name).to_string(), *level, text);
        }
        self.reported = problems;
    }

    fn measure(&self, state: &State) {
        for family in [&self.up, &self.age, &self.error] {
            family.clear();
        }
        for (name, row) in state.links() {
            let mut labels = vec![("datacenter", name.to_string())];
            self.up.get_or_create(&labels).set((row.freshness == Freshness::Current).into());
            let age = row.age().unwrap_or(Duration::ZERO).as_secs();
            self.age.get_or_create(&labels).set(age.try_into().unwrap_or(i64::MAX));
            if let Some(error) = &row.error {
                labels.push(("kind", error.kind.as_str().to_owned()));
                self.error.get_or_create(&labels).set(1);
            }
        }
    }
}

/// Returns whether the link works, except that its token may not read a service.
pub fn has_denial(row: &LinkRow) -> bool {
    let kind = row.error.as_ref().map(|error| &error.kind);
    row.freshness == Freshness::Current
        && matches!(kind, Some(LinkErrorKind::Rejected | LinkErrorKind::Denied(_)))
}

fn problem(row: &LinkRow) -> Option<(Level, String)> {
    let (level, effect) = match row.freshness {
        Freshness::Current if row.error.is_none() => return None,
        Freshness::Current if has_denial(row) && row.services.is_none() => {
            (Level::Failed, "a service is not updated, and is removed after max_stale")
        }
        Freshness::Current if has_denial(row) => {
            (Level::Failed, "a listed service is not updated, and its lookups fail after max_stale")
        }
        Freshness::Current => (Level::Warning, "the catalog is incomplete"),
        Freshness::Connecting => (Level::Warning, "lookups fail until its catalog has arrived"),
        Freshness::Stale(_) if row.is_expired() => (Level::Failed, "lookups fail after max_stale"),
        Freshness::Stale(_) => (Level::Warning, "lookups use its last catalog"),
    };
    let cause = row.error.as_ref().map(|error| format!(": {}", error.text));
    Some((level, format!("{effect}{}", cause.unwrap_or_default())))
}

/// Returns the links in which the cluster and this server differ.
fn differences(state: &State, configured: &[Arc<Link>]) -> Problems {
    let mut problems = Problems::new();
    for link in configured.iter().filter(|link| state.link(&link.config.name).is_none()) {
        let text = if !state.supports(Feature::Links) {
            "the link starts once every agent is upgraded to this release"
        } else {
            "the leader has not started the link: give all servers the same `datacenters`"
        };
        problems.insert(link.config.name.clone(), (Level::Warning, text.to_owned()));
    }
    for (name, row) in state.links() {
        let what = match configured.iter().map(|link| &link.config).find(|it| it.name == *name) {
            None => "lacks the link",
            Some(own) if own.services != row.services => "has other `services`",
            Some(own) if own.max_stale != row.max_stale => "has another `max_stale`",
            Some(_) => continue,
        };
        let text = format!("this server's config {what}: give all servers the same `datacenters`");
        problems.insert(name.clone(), (Level::Warning, text));
    }
    problems
}
