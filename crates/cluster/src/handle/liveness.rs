//! Which members answer, and whether this agent reaches the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::sleep;

use remora_model::{Feature, NodeId, limits};

use super::Cluster;
use crate::peer::calls;
use crate::peer::messages::health::Liveness;
use crate::server::liveness::{liveness, reaches_quorum};
use crate::server::problem_reports::REPORT_TTL;
use crate::server::rolling_update;

/// Interval at which a stopping agent checks whether the cluster is reachable.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

impl Cluster {
    /// Returns the members that do not answer, as this agent or its upstream sees it.
    pub async fn silent(&self) -> BTreeSet<NodeId> {
        self.liveness().await.unreachable
    }

    /// Like [`Cluster::silent`], with the faults of servers that answer.
    pub fn liveness(&self) -> BoxFuture<'_, Liveness> {
        Box::pin(async move {
            if let Some(server) = self.backend_slot.server() {
                return liveness(&server);
            }
            if let Some(edge) = self.backend_slot.edge() {
                return edge.liveness().await;
            }
            let state = self.snapshot();
            let unreachable = state.members().filter(|member| !state.is_alive(member));
            Liveness {
                unreachable: unreachable.map(|member| member.id).collect(),
                ..Liveness::default()
            }
        })
    }

    /// Replaces the problems of this agent at the servers. Returns false if that must be repeated.
    pub fn report_problems(&self, report: Bytes) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            if !self.takes_reports() {
                return false;
            }
            if let Some(server) = self.backend_slot.server() {
                return server.share_problems(server.id(), report).await;
            }
            let Some(edge) = self.backend_slot.edge() else { return false };
            let call = calls::report_problems(edge.id(), report, true);
            edge.call(&call, limits::LEADER_TIMEOUT).await.is_some()
        })
    }

    /// Returns what other agents have reported, if this agent is a server, and whether every
    /// report has had time to arrive.
    pub fn reported_problems(&self) -> Option<(BTreeMap<NodeId, Bytes>, bool)> {
        let server = self.backend_slot.server()?;
        let is_complete = self.takes_reports() && server.report().uptime >= REPORT_TTL;
        Some((server.problem_reports.lock().current().into_iter().collect(), is_complete))
    }

    fn takes_reports(&self) -> bool {
        self.snapshot().servers().all(|server| server.level >= Feature::ProblemReports.level())
    }

    /// Returns the seconds by which each wrong clock is ahead of the servers'; negative if it is
    /// behind. Until this agent has joined, its own has the id 0.
    pub fn wrong_clocks(&self) -> BTreeMap<NodeId, i64> {
        self.agent_credentials.wrong_clocks()
    }

    /// Returns the usage of this server's disk; `None` on other agents.
    pub fn disk_usage(&self) -> Option<remora_raft::DiskUsage> {
        self.backend_slot.server()?.raft.disk_usage()
    }

    /// Returns why a rolling update must not stop another server now, or `None` if it may. Calls
    /// the other voters.
    pub fn update_obstacle(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async move { rolling_update::obstacle(&*self.backend_slot.server()?).await })
    }

    /// Returns true if this server's start may be a step of a rolling update: it was stopped while
    /// the cluster had a leader, or it is new.
    pub fn may_be_updating(&self) -> bool {
        self.backend_slot.server().is_some_and(|server| server.may_be_updating)
    }

    /// Returns once this agent cannot report that it leaves: no quorum of voters answers, or no
    /// upstream.
    pub fn until_cut_off(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            loop {
                let cut_off = match self.backend_slot.server() {
                    Some(server) => !reaches_quorum(&server).await,
                    None => self.backend_slot.edge().is_some_and(|edge| edge.is_cut_off()),
                };
                if cut_off {
                    return;
                }
                sleep(CHECK_INTERVAL).await;
            }
        })
    }
}
