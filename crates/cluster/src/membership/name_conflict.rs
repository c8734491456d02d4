//! Reports that two agents have one name: at the agent that is refused, and at every server.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use remora_lifecycle::{Backoff, Level, Repeats, StatusBoard, TaskContext, subject};
use remora_model::{ClusterTime, NodeId};
use remora_replica::Replica;
use remora_state::names::SeenClaims;
use remora_state::{State, Topic};

use crate::peer::messages::denial::OWN_NAME;

const SERVER_SUBJECT: &str = "cluster/duplicates";
/// Longest delay between the attempts of a refused agent. Each attempt is a log entry.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(4);
/// A server reports a conflict for this long after the last attempt.
const REPORTED_FOR: Duration = MAX_RETRY_DELAY.saturating_mul(3);
const SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of conflicts that a server lists. The rest are only counted.
const MAX_LISTED: usize = 8;

/// The report and the backoff of an agent that is refused its name.
pub struct NameConflict {
    status_board: StatusBoard,
    repeats: Repeats,
    backoff: Backoff,
    is_reported: bool,
}

impl NameConflict {
    pub fn new(status_board: &StatusBoard) -> NameConflict {
        NameConflict {
            status_board: status_board.clone(),
            repeats: Repeats::default(),
            backoff: Backoff::new(Duration::from_millis(500), MAX_RETRY_DELAY),
            is_reported: false,
        }
    }

    /// Reports a refusal. Returns the delay before the next attempt.
    pub fn report(&mut self, why: &str) -> Duration {
        if self.repeats.is_new(why) {
            tracing::error!(why, "name conflict: this agent waits until its name is free");
        }
        self.status_board.set(subject::NAME_CONFLICT, Level::Failed, why);
        self.is_reported = true;
        self.backoff.next_delay()
    }

    pub fn clear(&mut self) {
        if std::mem::take(&mut self.is_reported) {
            self.status_board.clear(subject::NAME_CONFLICT);
            self.backoff.reset();
        }
    }
}

/// Spawns the task of a server that reports the conflicts in the state.
pub fn watch_conflicts(replica: &Replica, context: &TaskContext) {
    let report = report_conflicts(replica.clone(), context.status_board.clone());
    context.spawn_until_shutdown("name conflicts", report);
}

/// The last attempt for each name: its cluster time, and when this server first saw it. Only the
/// leader has the current cluster time.
type Attempts = BTreeMap<NodeId, (ClusterTime, Instant)>;

async fn report_conflicts(replica: Replica, status_board: StatusBoard) {
    let mut watch = replica.watch([Topic::Claims]);
    let (mut seen, mut attempts) = (SeenClaims::default(), Attempts::new());
    let mut repeats = Repeats::default();
    loop {
        let mut found = conflicts(&replica.snapshot(), &mut seen, &mut attempts, Instant::now());
        let more = found.len().saturating_sub(MAX_LISTED);
        found.truncate(MAX_LISTED);
        for conflict in found.iter().filter(|conflict| repeats.is_new(conflict)) {
            tracing::warn!("{conflict}");
        }
        if more > 0 {
            found.push(format!("{more} more names are in conflict"));
        }
        if found.is_empty() {
            status_board.clear(SERVER_SUBJECT);
            watch.changed().await;
        } else {
            let text = format!("{}; {OWN_NAME}", found.join("; "));
            status_board.set(SERVER_SUBJECT, Level::Warning, text);
        }
        sleep(SCAN_INTERVAL).await;
    }
}

/// Describes the names for which a refused agent still asks. Every join changes the claims, so this
/// visits only those that have changed or had a refused rival.
fn conflicts(
    state: &State,
    seen: &mut SeenClaims,
    attempts: &mut Attempts,
    now: Instant,
) -> Vec<String> {
    let before = std::mem::take(attempts);
    let ids: BTreeSet<_> = before.keys().copied().chain(state.take_changed_claims(seen)).collect();
    let mut found = Vec::new();
    for id in ids {
        let Some(claim) = state.claim(id).filter(|claim| !claim.released) else { continue };
        let Some(rival) = claim.rivals.iter().rfind(|rival| rival.refused) else { continue };
        let known = before.get(&id).filter(|(at, _)| *at == rival.seen);
        let since = known.map_or(now, |(_, since)| *since);
        attempts.insert(id, (rival.seen, since));
        let Some(holder) = state.member(id) else { continue };
        if now.duration_since(since).max(state.stamp().since(rival.seen)) < REPORTED_FOR {
            found.push(format!(
                "the name {} is in use at {}, and another agent with the same name, at {}, is \
                 refused",
                holder.name,
                holder.peer_addr.ip(),
                rival.addr,
            ));
        }
    }
    found
}
