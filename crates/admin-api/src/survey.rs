//! What agents answer when a server asks for their traffic or their files.
//!
//! The answers travel as JSON, so a later release can add fields that have a default.

use serde::{Deserialize, Serialize};

use remora_model::Position;

/// The calls of the last minute through one upstream of an agent.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UpstreamCalls {
    pub service: String,
    /// None in the agent's own datacenter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub datacenter: Option<String>,
    pub has_instance: bool,
    /// True if its instances are critical, and are used for lack of others.
    pub fails_open: bool,
    /// True if an instance is silent while its peers answer.
    pub has_suspect: bool,
    /// The open connections of its clients.
    pub connections: u32,
    /// Set if `counts` has errors.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_error: Option<LastError>,
    pub counts: CallCounts,
    /// Only if the server has asked for this service.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub instances: Vec<InstanceCalls>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct LastError {
    pub age_ms: u64,
    pub text: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct InstanceCalls {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub datacenter: Option<String>,
    pub node: String,
    pub id: String,
    pub address: String,
    /// True if the instance belongs to a fallback, which may be another service.
    pub is_fallback: bool,
    pub is_ejected: bool,
    pub counts: CallCounts,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CallCounts {
    /// Per second.
    pub rate: f64,
    pub requests: u64,
    pub errors: u64,
    /// A histogram: latencies in microseconds, each with its number of responses. Unlike the
    /// quantiles of several agents, their histograms can be added.
    pub latencies: Vec<(u64, u64)>,
}

/// How far one file of an agent has followed the cluster's writes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileProgress {
    pub file: String,
    /// The file has all writes up to this position, and its reload has succeeded with them.
    pub live: Position,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<FileFailure>,
    /// What keeps the file from the writes that its agent has received, or empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub waiting: String,
    /// Only if the server has asked for them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reads: Vec<KeyRead>,
    /// `reads` is complete for the writes up to this position. A later one can add to it.
    pub reads_at: Position,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileFailure {
    /// The writes with which it has failed. A later one may have repaired it.
    pub position: Position,
    pub cause: String,
}

/// Keys on which a file depends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRead {
    pub name: String,
    pub scope: ReadScope,
    /// False if no such key exists, so that the file can hold no value of it.
    pub has_values: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadScope {
    Key,
    Prefix,
    /// Some of the keys with this prefix. It stands for more reads than an answer can list.
    PartOfPrefix,
}
