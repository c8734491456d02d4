//! The problems that other agents have reported. They stay in memory, out of the log: an agent
//! repeats its report while it has problems. A server sends its own to the other servers, and also
//! those that it gets from edges and relays.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::Instant;

use remora_model::{NodeId, limits};

use super::Server;
use crate::peer::calls;

/// Maximum size of one agent's report.
pub const MAX_REPORT: usize = 16 * 1024;
/// A report expires unless it is repeated within this time.
pub const REPORT_TTL: Duration = Duration::from_secs(30);
const SHARE_TIMEOUT: Duration = Duration::from_secs(1);

/// Each agent's last report. Its encoding is up to the frontend that writes and reads it.
#[derive(Default)]
pub struct ProblemReports {
    reports: BTreeMap<NodeId, (Instant, Bytes)>,
    size: usize,
    pruned: Option<Instant>,
}

impl ProblemReports {
    /// Replaces a report; an empty one deletes it. Returns whether the agent has or had one.
    fn put(&mut self, agent: NodeId, report: &Bytes) -> bool {
        if self.pruned.is_none_or(|at| at.elapsed() >= REPORT_TTL) {
            self.reports.retain(|_, (at, _)| at.elapsed() < REPORT_TTL);
            self.size = self.reports.values().map(|(_, report)| report.len()).sum();
            self.pruned = Some(Instant::now());
        }
        let old = self.reports.remove(&agent);
        self.size -= old.as_ref().map_or(0, |(_, old)| old.len());
        let is_kept =
            (1..=MAX_REPORT.min(limits::EDGE_REPORTS - self.size)).contains(&report.len());
        if is_kept {
            self.size += report.len();
            self.reports.insert(agent, (Instant::now(), report.clone()));
        }
        is_kept || old.is_some()
    }

    pub fn current(&self) -> Vec<(NodeId, Bytes)> {
        let current = self.reports.iter().filter(|(_, (at, _))| at.elapsed() < REPORT_TTL);
        current.map(|(agent, (_, report))| (*agent, report.clone())).collect()
    }
}

impl Server {
    /// Stores a report. A server that misses it gets the next one.
    pub(super) async fn record_problems(&self, agent: NodeId, report: Bytes, share: bool) {
        if self.problem_reports.lock().put(agent, &report) && share {
            self.share_problems(agent, report).await;
        }
    }

    /// Sends a report to the other servers. Returns whether all that are reachable have it.
    pub async fn share_problems(&self, agent: NodeId, report: Bytes) -> bool {
        let call = &calls::report_problems(agent, report, false);
        let others = self.peer_addresses.others(self.id()).into_iter();
        let sends = others.map(|(id, addr)| async move {
            call.send(&self.pool, addr, SHARE_TIMEOUT).await.is_ok()
                || self.contacts.silence_of(id).is_some()
        });
        join_all(sends).await.into_iter().all(|is_settled| is_settled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reports_are_bounded_and_expire() {
        let mut table = ProblemReports::default();
        assert!(!table.put(NodeId(0), &Bytes::new()));
        assert!(!table.put(NodeId(0), &vec![0; MAX_REPORT + 1].into()));
        let largest = Bytes::from(vec![0; MAX_REPORT]);
        let kept = (0..1000).filter(|id| table.put(NodeId(*id), &largest)).count();
        assert_eq!(kept * MAX_REPORT, limits::EDGE_REPORTS);
        assert!(table.put(NodeId(0), &Bytes::new()));
        assert_eq!(table.current().len(), kept - 1);
        tokio::time::advance(REPORT_TTL).await;
        assert_eq!(table.current(), []);
        assert!(table.put(NodeId(999), &largest));
        assert_eq!(table.size, MAX_REPORT);
    }
}
