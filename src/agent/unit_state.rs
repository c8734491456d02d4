//! Reports the agent's state to a service manager: readiness, a status line, reloads and the stop.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::sleep;

use remora_lifecycle::{Level, TaskContext};
use remora_net::service_manager;
use remora_text::printable;
use remora_text::units::count;

use super::app::Listing;

const STARTING_INTERVAL: Duration = Duration::from_millis(100);
const READY_INTERVAL: Duration = Duration::from_secs(1);
/// Characters of the status line. systemd drops a notification above 4 KiB.
const MAX_STATUS: usize = 300;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    AwaitingApp,
    AwaitingChecks,
    AwaitingGates,
    Ready,
    Stopping,
}

/// Notifications are queued under the lock, so that none follows `STOPPING=1`.
#[derive(Clone)]
pub(super) struct UnitState(Arc<Mutex<Phase>>);

impl UnitState {
    /// With an app, the unit stands for it: it is ready once the app runs and no check is critical.
    pub(super) fn start(has_app: bool, listing: &Listing, context: &TaskContext) -> UnitState {
        let phase = if has_app { Phase::AwaitingApp } else { Phase::AwaitingGates };
        let state = UnitState(Arc::new(Mutex::new(phase)));
        if service_manager::is_present() {
            context
                .tasks
                .spawn("unit state", state.clone().follow(listing.clone(), context.clone()));
        }
        state
    }

    pub(super) fn app_started(&self) {
        let mut phase = self.0.lock();
        *phase = Phase::AwaitingChecks.max(*phase);
    }

    /// With `Type=notify-reload`, systemd waits for this after its SIGHUP, and then for `READY=1`.
    pub(super) fn reloading(&self) {
        let now = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
        self.notify_if_ready(&format!("RELOADING=1\nMONOTONIC_USEC={}", now.as_micros()));
    }

    pub(super) fn reloaded(&self) {
        self.notify_if_ready("READY=1");
    }

    /// A reload must not make a unit ready that is starting or stopping.
    fn notify_if_ready(&self, message: &str) {
        let phase = self.0.lock();
        if *phase == Phase::Ready {
            service_manager::notify(message, None);
        }
    }

    pub(super) fn stopping(&self) {
        let mut phase = self.0.lock();
        if *phase != Phase::Stopping {
            *phase = Phase::Stopping;
            service_manager::notify("STOPPING=1\nSTATUS=stopping", None);
        }
    }

    async fn follow(self, listing: Listing, context: TaskContext) {
        let mut reported = String::new();
        while let Some(interval) = self.report(&listing, &context, &mut reported)
            && context.shutdown.or(sleep(interval)).await.is_some()
        {}
    }

    /// Sends what has changed. Returns the time until the next report, or none after the stop.
    fn report(
        &self,
        listing: &Listing,
        context: &TaskContext,
        reported: &mut String,
    ) -> Option<Duration> {
        let mut phase = self.0.lock();
        let status = match (*phase, context.readiness_gates.closed().first()) {
            (Phase::Stopping, _) => return None,
            (Phase::Ready, _) => summary(listing, context),
            (_, Some(gate)) => format!("starting: {}", remora_admin::closed_reason(context, *gate)),
            (Phase::AwaitingApp, None) => "starting: the app waits for its dependencies".to_owned(),
            (Phase::AwaitingChecks, None) if !listing.is_healthy() => {
                "starting: a check of the app is critical".to_owned()
            }
            (Phase::AwaitingChecks | Phase::AwaitingGates, None) => {
                *phase = Phase::Ready;
                service_manager::notify("READY=1", None);
                summary(listing, context)
            }
        };
        if status != *reported {
            // A line break would begin another assignment.
            let line: String =
                printable(&status.replace('\n', " ")).chars().take(MAX_STATUS).collect();
            service_manager::notify(&format!("STATUS={line}"), None);
            *reported = status;
        }
        Some(if *phase == Phase::Ready { READY_INTERVAL } else { STARTING_INTERVAL })
    }
}

/// Every local user can read the status line, so it counts problems instead of quoting them.
fn summary(listing: &Listing, context: &TaskContext) -> String {
    let status = listing.cluster.cluster_status();
    let state = listing.cluster.snapshot();
    let leader = state.servers().find(|server| status.leader == Some(server.id));
    let leader = leader.map_or("none", |leader| leader.name.as_str());
    let line = format!("{}; leader: {leader}", status.role.as_str());
    let entries = context.status_board.entries();
    match entries.iter().filter(|(_, entry)| entry.level != Level::Ok).count() {
        0 => line,
        problems => format!("{line}; {}, see `remora status`", count(problems, "problem")),
    }
}
