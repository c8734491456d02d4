//! Registration: keeps the catalog consistent with what runs on this agent.
//!
//! # An agent writes with its own identity
//!
//! The agent writes its node's rows under its own certificate, not under the token of the client
//! that registered them: it must also report results and repair rows when no client is present. The
//! servers therefore never see that client, and the agent's API has to authorize it before it calls
//! [`Registration`]. In turn, the servers let an edge write only its own node, so a compromised
//! edge cannot change the registrations of any other.
//!
//! # The agent lends no rights
//!
//! A registration chooses what the agent connects to and what it reads, and the agent usually has
//! more rights than the client. Each way in which a client could borrow them has one guard:
//!
//! * A check or an instance could have the address of one of the agent's own listeners. Addresses
//!   are compared with those listeners when they are dialed, after name resolution
//!   (`own_listeners.rs` in the `net` crate).
//! * An alias check copies the output of other checks. It carries the digest of the token that
//!   registered it, and reads with that token's rights (`alias_check`).
//! * A client whose token was deleted could register at an agent that has not heard of that. A change
//!   that had to wait for the cluster is judged again before it is sent (`author`).
//! * The definition of a check is replicated to other agents, so its credentials are encrypted
//!   before they enter the log (`published_checks`).

mod address_route;
mod alias_check;
mod app_start;
mod approved_checks;
mod author;
mod catalog_update;
mod check_ids;
mod check_timers;
mod config;
mod error;
mod first_probes;
mod former_instances;
mod handle;
mod heartbeat;
mod kubernetes_sync;
mod lasting_drain;
mod latest_results;
mod local_state;
mod moved_instances;
mod pending_rows;
mod persist;
mod plan;
mod published_checks;
mod reload;
mod restart;
mod scope;
mod sync;
mod sync_state;
mod validate;
mod worker;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use tokio::sync::{Notify, mpsc};

use remora_cluster::Cluster;
use remora_health::Runner;
use remora_lifecycle::TaskContext;
use remora_model::limits;
use remora_telemetry::Metrics;

use handle::Probes;
use lasting_drain::LastingDrain;
use worker::Worker;

pub use alias_check::restrict_alias;
pub use app_start::awaits_app;
pub use author::Author;
pub use check_ids::name_checks;
pub use config::Config;
pub use error::RegistrationError;
pub use first_probes::have_probes_run;
pub use handle::Registration;
pub use kubernetes_sync::KubernetesSync;
pub use plan::is_drained;
pub use remora_health::{CheckTls, TlsTable};
pub use restart::{
    RestartPhase, app_instances, is_restarting, replicated_services, service_that_needs,
};

/// Registers this agent's node and its configured services as soon as the cluster is available.
/// Keeps them in the catalog until `withdraw` or the shutdown. Opens `Gate::Registered`.
pub fn start(
    config: Config,
    cluster: Cluster,
    context: TaskContext,
    metrics: &Metrics,
) -> Result<Registration, RegistrationError> {
    let (presence_ttl, readiness_gates) = (config.presence_ttl, context.readiness_gates.clone());
    let persisted = persist::PersistedState::open(config.data_dir.clone(), &context);
    let check_tls = TlsTable::load(&config.check_tls)?;
    let recovery = config.recovery;
    let drain = LastingDrain::new(context.status_board.clone(), config.lasting_drain);
    let mut local = config.local_state()?;
    local.approved_checks = persisted.approved_checks();
    let (runner, probe_results) = Runner::new(check_tls.clone(), recovery, &context, metrics)?;
    let probes = Probes::new(&runner, check_tls);
    let (requests, received) = mpsc::channel(limits::REGISTRATION_QUEUE);
    let presence_lost = Arc::new(Notify::new());
    // The heartbeats stop with the worker. After a withdrawal nothing may register the node again.
    let stop_heartbeats = context.shutdown.child();
    let heartbeat_context = TaskContext { shutdown: stop_heartbeats.clone(), ..context.clone() };
    let node = local.folded.clone();
    let inputs =
        worker::Inputs { requests: received, probe_results, presence_lost: presence_lost.clone() };
    let worker =
        Worker::new(cluster.clone(), context.clone(), local, persisted, runner, drain, metrics);
    let help = "Heartbeats of this agent that were not acknowledged";
    let missed = metrics.counter("presence_missed_beats", help);
    let beats = heartbeat::beat(cluster, heartbeat_context, presence_ttl, presence_lost, missed);
    let (latest, adopted) = (worker.timers.latest.clone(), worker.adopted.clone());
    context.tasks.spawn("presence-heartbeat", beats);
    context.tasks.spawn("presence", async move {
        worker.run(inputs).await;
        stop_heartbeats.begin();
    });
    Ok(Registration::new(requests, node, latest, probes, adopted, readiness_gates))
}
