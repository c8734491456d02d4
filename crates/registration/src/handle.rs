//! The handle to this agent's registrations.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{SetOnce, mpsc, oneshot};

use remora_access::Caller;
use remora_cluster::{Cluster, KeepAlive, ProposeError};
use remora_health::{ProbeTime, ProbeTimes, ProbeTrigger, Runner, TlsTable};
use remora_lifecycle::{Backoff, Gate, ReadinessGates};
use remora_model::{CheckDef, Folded, Health, ServiceDef, limits, truncate_note};
use remora_state::State;

use super::RegistrationError;
use super::author::Author;
use super::latest_results::LatestResults;
use super::plan::LocalRequest;
use super::reload::Configured;
use super::restart::RestartPhase;

/// How long a clean stop waits for the update of the catalog.
const WITHDRAW_DEADLINE: Duration = Duration::from_secs(5);
/// How long a stop waits for the last probes, and for the last heartbeat.
const LAST_ROUND_TIMEOUT: Duration = Duration::from_millis(400);

/// The channel on which the worker responds to a request.
pub(super) type Answer = oneshot::Sender<Result<(), RegistrationError>>;

/// A request from the handle to the worker.
#[derive(Debug)]
pub(super) enum Request {
    Local(LocalRequest, Option<Author>, Answer),
    Report { check: Arc<str>, status: Health, output: String, answer: Answer },
    ResetChecks(Answer),
    ReleaseInstances(Option<Folded>, Answer),
}

/// A handle to this agent's registrations. Each call returns once the catalog contains its effect,
/// at least on this agent. While the cluster is unavailable, the agent keeps registrations, their
/// removals and reports, and sends them later: those calls then succeed too.
///
/// After an error nothing was kept, here or in the catalog. The exception is
/// `ProposeError::Unknown` of a drain or a stop, which may reach the catalog after all.
#[derive(Debug, Clone)]
pub struct Registration {
    requests: mpsc::Sender<Request>,
    node: Folded,
    latest: LatestResults,
    probes: Probes,
    /// Set once the worker knows the registrations of the previous run.
    adopted: Arc<SetOnce<()>>,
    readiness_gates: ReadinessGates,
    /// `None` in the agent's own handle.
    author: Option<Author>,
}

/// The handles to this agent's probes. The worker owns their runner.
#[derive(Debug, Clone)]
pub(super) struct Probes {
    times: ProbeTimes,
    trigger: ProbeTrigger,
    tls: TlsTable,
}

impl Probes {
    pub(super) fn new(runner: &Runner, tls: TlsTable) -> Probes {
        Probes { times: runner.times(), trigger: runner.trigger(), tls }
    }
}

impl Registration {
    pub(super) fn new(
        requests: mpsc::Sender<Request>,
        node: Folded,
        latest: LatestResults,
        probes: Probes,
        adopted: Arc<SetOnce<()>>,
        readiness_gates: ReadinessGates,
    ) -> Registration {
        Registration { requests, node, latest, probes, adopted, readiness_gates, author: None }
    }

    /// Returns a handle for the changes of a client, whom the caller has authorized. If they have to
    /// wait for the cluster, they are discarded once that permission turns out to be withdrawn.
    pub fn on_behalf_of(&self, author: Author) -> Registration {
        // No ACL decides what the control socket may do.
        let is_host = matches!(author, Author::Caller(Caller::Host(_)));
        Registration { author: (!is_host).then_some(author), ..self.clone() }
    }

    /// Returns the table that the probes use.
    pub fn check_tls(&self) -> &TlsTable {
        &self.probes.tls
    }

    /// Returns when the checks of this agent ran last, and run next.
    pub fn probe_times(&self) -> Vec<ProbeTime> {
        self.probes.times.status()
    }

    /// Returns the state with the latest results of this agent's checks. Whatever reports on them
    /// must read this: schedulers kill apps by it, also while there is no leader.
    pub fn with_latest(&self, state: Arc<State>) -> Arc<State> {
        self.latest.overlay(&self.node, state)
    }

    /// Returns the state with the registrations that this agent has accepted, even if the catalog
    /// lacks them. Whatever authorizes a change of them must read this.
    pub fn with_pending(&self, state: Arc<State>) -> Arc<State> {
        self.latest.overlay_rows(state)
    }

    /// Returns whether the cluster lacks changes that this agent has accepted. They are sent in order,
    /// so that includes one which has just succeeded.
    pub fn has_pending_changes(&self) -> bool {
        self.latest.has_pending.load(Ordering::Relaxed)
    }

    /// Registers an instance on this node. It replaces the whole definition: fields that are left
    /// out are reset. Checks that exist keep their status. Checks that are not listed stay, unless
    /// `replace_checks`. Checks with an empty id or name get Consul's default.
    pub async fn register(
        &self,
        def: ServiceDef,
        checks: Vec<CheckDef>,
        replace_checks: bool,
    ) -> Result<(), RegistrationError> {
        let service = def.id.clone();
        self.submit(LocalRequest::Register { def, checks, replace_checks }).await?;
        tracing::debug!(%service, "service registered");
        Ok(())
    }

    /// Deregisters an instance and its checks. An instance of the config file returns at the next
    /// start.
    pub async fn deregister(&self, id: &str) -> Result<(), RegistrationError> {
        self.submit(LocalRequest::Deregister(id.into())).await?;
        tracing::debug!(service = id, "service deregistered");
        Ok(())
    }

    /// Adds a check to this node, or to an instance that this agent runs. An empty id is replaced
    /// by the name.
    pub async fn register_check(&self, def: CheckDef) -> Result<(), RegistrationError> {
        let check = if def.id.is_empty() { def.name.clone() } else { def.id.clone() };
        self.submit(LocalRequest::RegisterCheck(def)).await?;
        tracing::debug!(%check, "check registered");
        Ok(())
    }

    pub async fn deregister_check(&self, id: &str) -> Result<(), RegistrationError> {
        self.submit(LocalRequest::DeregisterCheck(id.into())).await
    }

    /// Reports the status of a TTL check. A changed status is acknowledged once it is in the
    /// catalog. A repeated one is acknowledged at once, because nothing is written to the log. The
    /// TTL restarts in any case, even if this returns an error.
    pub async fn report(
        &self,
        check: &str,
        status: Health,
        output: String,
    ) -> Result<(), RegistrationError> {
        let output = truncate_note(output);
        let send = |output| {
            self.send(move |answer| Request::Report { check: check.into(), status, output, answer })
        };
        if self.adopted.initialized() {
            return send(output).await;
        }
        match send(output.clone()).await {
            // The check may be one of the previous run. The report has waited for this process already.
            Err(RegistrationError::Cluster(ProposeError::NotSynced)) => {
                let _ = tokio::time::timeout(limits::LEADER_TIMEOUT, self.adopted.wait()).await;
                send(output).await
            }
            result => result,
        }
    }

    /// Takes everything on this node out of service, before its app is stopped. The registrations
    /// stay in the catalog, and sessions stay alive. Retries for 5 seconds.
    pub async fn drain(&self) -> Result<(), RegistrationError> {
        self.end(LocalRequest::Drain).await
    }

    /// Like [`Self::drain`], but it outlasts a restart of the app. It is kept during an outage.
    pub async fn drain_until_stop(&self) -> Result<(), RegistrationError> {
        self.end(LocalRequest::DrainUntilStop).await
    }

    /// Undoes [`Self::drain_until_stop`].
    pub async fn end_drain(&self) -> Result<(), RegistrationError> {
        self.submit(LocalRequest::EndDrain).await?;
        tracing::info!("the drain has ended: this node is in service again");
        Ok(())
    }

    /// Records the phase of the app's restart in the catalog. Retries for 5 seconds.
    pub async fn restart(&self, phase: RestartPhase) -> Result<(), RegistrationError> {
        self.end(LocalRequest::Restart(phase)).await
    }

    /// Makes the checks of all instances critical until their next result, because the process that
    /// they have checked is gone. The catalog follows before any later request.
    pub async fn reset_checks(&self) -> Result<(), RegistrationError> {
        self.send(Request::ResetChecks).await
    }

    /// Puts the instances in service that have waited for the start of the app: those of `service`,
    /// or else all. Does not wait for the catalog, which follows as soon as it is available.
    pub async fn release_instances(
        &self,
        service: Option<Folded>,
    ) -> Result<(), RegistrationError> {
        self.send(|answer| Request::ReleaseInstances(service, answer)).await
    }

    /// Withdraws this agent's registrations for a clean stop. The node is no longer healthy for
    /// clients. Instances of the config file are removed from the catalog. Those registered by API
    /// stay there for the next start. Nothing can be registered afterwards. Retries for 5 seconds.
    pub async fn withdraw(&self) -> Result<(), RegistrationError> {
        self.readiness_gates.open(Gate::Withdrawing);
        self.end(LocalRequest::Withdraw).await
    }

    /// Probes the apps once more, in case they have stopped just before the agent, and then no longer:
    /// an app that uses its stopping agent may fail a probe for that reason alone.
    pub async fn stop_probes(&self) {
        let _ = tokio::time::timeout(LAST_ROUND_TIMEOUT, self.probes.trigger.run_all()).await;
        self.probes.trigger.stop_all();
    }

    /// Like [`Self::withdraw`], but the apps keep their health until the node's TTL expires.
    pub async fn suspend(&self, cluster: &Cluster) -> Result<(), RegistrationError> {
        self.readiness_gates.open(Gate::Withdrawing);
        // The next process gets the whole TTL.
        let _ =
            tokio::time::timeout(LAST_ROUND_TIMEOUT, cluster.keep_alive(KeepAlive::Presence)).await;
        self.end(LocalRequest::Suspend).await
    }

    /// Removes the node and everything on it from the catalog, whatever registered it. Nothing can
    /// be registered afterwards. Retries for 5 seconds.
    pub async fn leave(&self) -> Result<(), RegistrationError> {
        self.end(LocalRequest::Leave).await
    }

    /// Replaces the services of the config file by those of the reloaded one.
    pub async fn configure(
        &self,
        services: Vec<(ServiceDef, Vec<CheckDef>)>,
        node_checks: Vec<CheckDef>,
    ) -> Result<(), RegistrationError> {
        self.submit(LocalRequest::Configure(Configured { services, node_checks }.into())).await
    }

    async fn end(&self, request: LocalRequest) -> Result<(), RegistrationError> {
        let tries = async {
            let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
            loop {
                match self.submit(request.clone()).await {
                    Err(RegistrationError::Cluster(
                        ProposeError::NoLeader
                        | ProposeError::NoQuorum
                        | ProposeError::Busy(_)
                        | ProposeError::NoSpace,
                    )) => {
                        tokio::time::sleep(backoff.next_delay()).await;
                    }
                    other => return other,
                }
            }
        };
        match tokio::time::timeout(WITHDRAW_DEADLINE, tries).await {
            Ok(result) => result,
            Err(_) => {
                let reason = format!("no response within {WITHDRAW_DEADLINE:?}");
                Err(ProposeError::Unknown(reason).into())
            }
        }
    }

    async fn submit(&self, request: LocalRequest) -> Result<(), RegistrationError> {
        self.send(|answer| Request::Local(request, self.author.clone(), answer)).await
    }

    async fn send(&self, request: impl FnOnce(Answer) -> Request) -> Result<(), RegistrationError> {
        let (answer, answered) = oneshot::channel();
        self.requests.send(request(answer)).await.map_err(|_| RegistrationError::Stopped)?;
        answered.await.unwrap_or(Err(RegistrationError::Stopped))
    }
}
