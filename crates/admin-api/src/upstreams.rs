//! The upstreams of an agent in `/status`, with what its proxy has observed.

use serde::{Deserialize, Serialize};

/// An instance of an upstream. An upstream without any has one row, in the state `none`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UpstreamInstance {
    /// The service, or `tag.service`.
    pub service: String,
    pub listen: String,
    /// `ok`, or `fallback` for a fallback's instance; `ejected` because its requests failed; or
    /// `none`: there is no healthy instance.
    pub state: String,
    /// See [`UpstreamTotal::recent_unserved`]. It is the same in all rows of an upstream.
    pub recent_unserved: u64,
    /// Since the agent's start. In the state `none`, the calls that got no instance.
    pub errors: Option<u64>,
    /// In the state `none`: why the agent cannot tell whether there are instances.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreadable: Option<String>,
    #[serde(flatten)]
    pub recent: Recent,
    #[serde(flatten)]
    pub instance: Option<InstanceDetails>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct InstanceDetails {
    pub node: String,
    pub id: String,
    pub address: String,
    pub weight: u16,
    /// Requests, or connections over TCP, that the instance handles now.
    pub active: u32,
    /// Smoothed, in milliseconds.
    pub latency_ms: f64,
    /// Failed requests that cause no ejection, such as 4xx.
    #[serde(default)]
    pub refusals: u64,
    pub ejections: u64,
    /// The reason of the last ejection; empty if there was none.
    pub reason: String,
    /// The end of the ejection (RFC 3339, UTC). None: the instance is not ejected, or its trial is
    /// due.
    pub ejected_until: Option<String>,
}

impl UpstreamInstance {
    pub fn is_usable(&self) -> bool {
        matches!(&*self.state, "ok" | "fallback")
    }
}

/// Statistics of the last minute.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Recent {
    /// Requests, TCP connections or UDP sessions per second, failed attempts included. For an
    /// upstream, the rate and the errors include what got no instance.
    pub rate: f64,
    pub recent_errors: u64,
    /// Half of the responses began within this time. None: there were none.
    pub p50_ms: Option<f64>,
    pub p99_ms: Option<f64>,
}

/// An upstream with all its instances, including those that have left.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UpstreamTotal {
    pub service: String,
    pub listen: String,
    pub active: u32,
    /// Requests and connections of the last minute. None from agents before 0.5.0.
    pub recent_requests: Option<u64>,
    /// Those of them that got no instance.
    pub recent_unserved: u64,
    #[serde(flatten)]
    pub recent: Recent,
}
