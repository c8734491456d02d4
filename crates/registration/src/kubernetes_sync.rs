//! Registers the endpoints of labelled Kubernetes Services as instances of this agent's node.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::timeout;

use remora_cluster::Cluster;
use remora_kubernetes::{ALL_NAMESPACES, ApiServer, Instance, Instances, SliceWatch};
use remora_lifecycle::{Gate, Level, TaskContext};
use remora_model::{CheckDef, CheckKind, Folded, NAMESPACE_META, Namespace, SERVERS, limits};
use remora_state::State;

use crate::{Registration, RegistrationError};

const SUBJECT: &str = "kubernetes";
/// The interval at which failed writes are retried, and changes by others are undone.
const RESYNC: Duration = Duration::from_secs(5);
/// The number of updates that are requested together, and so share log entries.
const BATCH: usize = 256;

/// The instances of each configured namespace. None before its first complete list.
type Namespaces = BTreeMap<String, Option<Instances>>;

enum Update {
    Put(Instance),
    Remove(Arc<str>),
}

pub struct KubernetesSync {
    pub api_server: ApiServer,
    pub namespaces: BTreeSet<String>,
    /// True if each service's name is qualified by the namespace of its Service.
    pub separates_namespaces: bool,
    pub cluster: Cluster,
    pub registration: Registration,
    pub context: TaskContext,
}

impl KubernetesSync {
    pub async fn run(self) {
        let unknown = self.namespaces.iter().map(|name| (name.clone(), None));
        let (sender, receiver) = watch::channel(unknown.collect());
        let watches = join_all(self.namespaces.iter().map(|name| self.follow(name, &sender)));
        self.context.shutdown.or(async { tokio::join!(watches, self.write(receiver)) }).await;
    }

    async fn follow(&self, namespace: &str, wanted: &watch::Sender<Namespaces>) {
        let subject = format!("{SUBJECT}/{namespace}");
        let report = |result| match result {
            Ok((mut instances, problem)) => {
                let refusal = self.separates_namespaces.then(|| qualify(&mut instances)).flatten();
                self.report(&subject, refusal.or(problem));
                wanted.send_modify(|all| drop(all.insert(namespace.to_owned(), Some(instances))));
            }
            Err(error) => {
                let text =
                    format!("the Services of the namespace {namespace} may be stale: {error}");
                self.report(&subject, Some(text));
            }
        };
        SliceWatch { api_server: &self.api_server, namespace }.run(report).await;
    }

    async fn write(&self, mut wanted: watch::Receiver<Namespaces>) {
        self.context.readiness_gates.wait(Gate::Registered).await;
        let node = self.cluster.name().folded();
        loop {
            let state = self.registration.with_pending(self.cluster.snapshot());
            let (updates, cut) = plan(&state, &node, &wanted.borrow_and_update());
            let count = || self.cluster.snapshot().instances_on_node(&node).count();
            let before = count();
            self.report(SUBJECT, cut.or(self.apply(&updates, state).await.err()));
            // Removals may have made room for refused instances.
            if count() >= before {
                let _ = timeout(RESYNC, wanted.changed()).await;
            }
        }
    }

    /// Returns the first failure. A refused instance does not hold up the others.
    async fn apply(&self, updates: &[Update], state: Arc<State>) -> Result<(), String> {
        let mut outcome = Ok(());
        let phases = updates.chunk_by(|a, b| discriminant(a) == discriminant(b));
        for batch in phases.flat_map(|phase| phase.chunks(BATCH)) {
            let mut is_outage = false;
            for (id, result) in
                join_all(batch.iter().map(|update| self.apply_one(update, &state))).await
            {
                is_outage |= matches!(result, Err(RegistrationError::Cluster(_)));
                outcome = outcome.and(result.map_err(|error| format!("cannot sync {id}: {error}")));
            }
            if is_outage {
                break;
            }
        }
        outcome
    }

    async fn apply_one<'a>(
        &self,
        update: &'a Update,
        state: &State,
    ) -> (&'a str, Result<(), RegistrationError>) {
        match update {
            Update::Remove(id) => (id, self.registration.deregister(id).await),
            Update::Put(instance) => (&instance.def.id, self.put(instance, state).await),
        }
    }

    async fn put(&self, instance: &Instance, state: &State) -> Result<(), RegistrationError> {
        let Instance { def, is_ready, .. } = instance;
        let node = self.cluster.name().folded();
        // If the new name is refused, the instance must not stay under the old one.
        let is_renamed = state.instance(&node, &def.id).is_some_and(|row| row.def.name != def.name);
        if is_renamed {
            self.registration.deregister(&def.id).await?;
        }
        if def.name.eq_ignore_ascii_case(SERVERS) {
            return Err(RegistrationError::Reserved(SERVERS.to_owned()));
        }
        let check = unready_check(instance);
        // Other checks stay, such as an operator's maintenance.
        self.registration
            .register(def.clone(), Vec::from_iter((!is_ready).then(|| check.clone())), false)
            .await?;
        if *is_ready && !is_renamed && state.check(&node, &check.id).is_some() {
            self.registration.deregister_check(&check.id).await?;
        }
        Ok(())
    }

    fn report(&self, subject: &str, problem: Option<String>) {
        let board = &self.context.status_board;
        let Some(text) = problem else { return board.clear(subject) };
        if !board.contains(subject) {
            tracing::warn!("{text}");
        }
        board.set(subject, Level::Warning, text);
    }
}

/// Puts each instance into the namespace of its Service. Removes those whose label specifies a
/// namespace itself, because that could be another team's, and returns a warning about them.
fn qualify(instances: &mut Instances) -> Option<String> {
    let mut refusal = None;
    instances.retain(|id, Instance { def, .. }| {
        if def.name.contains(Namespace::SEPARATOR) {
            let why = format!("its name, {}, contains \"{}\"", def.name, Namespace::SEPARATOR);
            refusal = Some(format!("cannot sync {id}: {why}"));
            return false;
        }
        let namespace = Namespace::new(def.meta.get(NAMESPACE_META).map_or("", String::as_str));
        def.name = namespace.qualify(&def.name).into();
        true
    });
    refusal
}

/// Returns the critical check that an instance has while its endpoint is not ready.
fn unready_check(instance: &Instance) -> CheckDef {
    let name = if instance.is_draining { CheckDef::TERMINATING } else { "Not ready in Kubernetes" };
    CheckDef::new(&format!("kubernetes:{}", instance.def.id), name, CheckKind::Static)
}

/// Returns the instances that fit on one node, and a warning if that is not all. Services take
/// turns, so only the largest lose instances.
fn select(wanted: &Namespaces) -> (BTreeMap<&str, &Instance>, Option<String>) {
    let mut all = Vec::from_iter(wanted.values().flatten().flat_map(Instances::values));
    all.sort_by_key(|it| (&it.def.name, !it.is_ready));
    let services = all.chunk_by(|a, b| a.def.name == b.def.name);
    let mut ranked =
        Vec::from_iter(services.flat_map(|service| service.iter().copied().enumerate()));
    ranked.sort_by_key(|(rank, _)| *rank);
    // A full node must still have room for the new pods of the smaller services.
    let limit = limits::INSTANCES_PER_AGENT;
    let max = if ranked.len() > limit { limit - BATCH } else { limit };
    let warning = ranked.iter().skip(max).next_back().map(|(_, largest)| {
        format!("{} lacks instances: an agent syncs at most {limit}", largest.def.name)
    });
    (ranked.into_iter().take(max).map(|(_, it)| (&*it.def.id, it)).collect(), warning)
}

/// Returns the updates that make the catalog match, and a warning. New instances come before
/// removals, so that a service whose pods were replaced is never empty.
fn plan(state: &State, node: &Folded, wanted: &Namespaces) -> (Vec<Update>, Option<String>) {
    let (selected, warning) = select(wanted);
    let changed = selected.iter().filter(|(id, instance)| {
        let check = unready_check(instance);
        let listed = state.check(node, &check.id).map(|row| &row.def.name);
        state.instance(node, id).is_none_or(|row| *row.def != instance.def)
            || listed != (!instance.is_ready).then_some(&check.name)
    });
    let is_listed = |name: &str| wanted.get(name).is_none_or(Option::is_some);
    let gone = state.instances_on_node(node).filter(|row| {
        row.def
            .meta
            .get(NAMESPACE_META)
            .is_some_and(|it| is_listed(it) && is_listed(ALL_NAMESPACES))
            && !selected.contains_key(&*row.def.id)
    });
    let puts = changed.map(|(_, instance)| Update::Put(Instance::clone(instance)));
    (puts.chain(gone.map(|row| Update::Remove(row.def.id.clone()))).collect(), warning)
}
