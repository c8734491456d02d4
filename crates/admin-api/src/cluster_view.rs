//! `/status/cluster/`: the traffic and the files of all agents.

use serde::{Deserialize, Serialize};

use remora_model::Position;

use crate::Level;

/// Which agents a response covers.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Coverage {
    /// False if ACLs hide something from the caller.
    pub complete: bool,
    /// The number of agents that have answered.
    pub reported: usize,
    pub unreachable: usize,
    pub not_reported: usize,
    pub stopped: usize,
    /// The first of the agents that have not answered.
    pub missing: Vec<AgentEntry>,
    /// For how long a request with `?stale` gets the same answers.
    pub refresh_ms: u64,
}

impl Coverage {
    /// Returns the number of agents that have not answered.
    pub fn unknown(&self) -> usize {
        self.unreachable + self.not_reported + self.stopped
    }
}

/// An agent that has not answered, or does not have the current version of a file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AgentEntry {
    pub node: String,
    pub state: AgentState,
    pub cause: String,
}

/// From bad to good.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentState {
    Failed,
    Unreachable,
    NotReported,
    /// The agent has shut down cleanly, and has not returned.
    Stopped,
    Pending,
}

impl AgentState {
    pub fn as_str(self) -> &'static str {
        match self {
            AgentState::Failed => "failed",
            AgentState::Unreachable => "unreachable",
            AgentState::NotReported => "not reported",
            AgentState::Pending => "pending",
            AgentState::Stopped => "stopped",
        }
    }
}

/// `/status/cluster/traffic`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClusterTraffic {
    /// The worst come first, then the busiest.
    pub calls: Vec<Calls>,
    pub omitted: usize,
    pub agents: Coverage,
}

/// The calls from one caller to one service.
#[derive(Debug, Serialize, Deserialize)]
pub struct Calls {
    /// The services of the calling nodes, joined by commas, or the name of a node.
    pub caller: String,
    pub caller_is_node: bool,
    pub caller_services: Vec<String>,
    /// A service, or `service@datacenter`.
    pub callee: String,
    pub hosts: usize,
    pub hosts_without_instance: usize,
    /// The hosts that call critical instances for lack of others.
    #[serde(default)]
    pub hosts_failing_open: usize,
    /// The hosts at which an instance is silent while its peers answer.
    #[serde(default)]
    pub hosts_with_suspect: usize,
    /// The open connections of the callers.
    #[serde(default)]
    pub connections: u64,
    /// The text of the last error. It may name any instance, so it needs the right to read them all.
    #[serde(default)]
    pub last_error: Option<String>,
    #[serde(flatten)]
    pub stats: CallStats,
}

/// Figures of the last minute. A call counts once, as it ends for its client. An instance's row counts
/// each attempt.
#[derive(Debug, Serialize, Deserialize)]
pub struct CallStats {
    pub level: Level,
    /// Per second.
    pub rate: f64,
    pub requests: u64,
    pub errors: u64,
    /// From 0 to 1.
    pub error_ratio: f64,
    /// None: there was no response.
    pub p50_ms: Option<f64>,
    pub p99_ms: Option<f64>,
}

/// `/status/cluster/calls`: what is behind one row of [`ClusterTraffic`].
#[derive(Debug, Serialize, Deserialize)]
pub struct CallDetails {
    pub hosts: Vec<CallingHost>,
    pub instances: Vec<CalledInstance>,
    pub omitted: usize,
    pub agents: Coverage,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct CallingHost {
    pub node: String,
    pub has_instance: bool,
    #[serde(flatten)]
    pub stats: CallStats,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct CalledInstance {
    /// A node, or `node@datacenter`.
    pub node: String,
    pub id: String,
    pub address: String,
    /// The number of hosts that have ejected it.
    pub ejected_by: usize,
    #[serde(flatten)]
    pub stats: CallStats,
}

/// `/status/cluster/files`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClusterFiles {
    /// A file is current if it has all writes up to this position.
    pub position: Position,
    /// False if no quorum has confirmed that the position is the newest one.
    pub confirmed: bool,
    /// Of all files, including omitted ones.
    pub total: FileCounts,
    /// The worst come first.
    pub files: Vec<FileRollout>,
    pub omitted: usize,
    pub agents: Coverage,
}

/// One path, on all agents that write it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FileRollout {
    pub file: String,
    #[serde(flatten)]
    pub counts: FileCounts,
    /// The first of the agents that do not have the current version.
    pub outdated: Vec<AgentEntry>,
    /// With `?key`: false if the file is listed only because it may use that key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uses_key: Option<bool>,
}

/// Numbers of agents.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileCounts {
    pub current: usize,
    pub pending: usize,
    pub failed: usize,
}

impl FileCounts {
    pub fn sum(self) -> usize {
        self.current + self.pending + self.failed
    }
}
