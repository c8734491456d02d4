//! Dates a request that releases a lock.
//!
//! etcd's `Unlock` and Consul's `?release` do not identify the acquisition that they end. One that
//! is delayed between agents could be applied after its caller has retried and acquired the lock
//! again. So the client's own agent reads the revision while the client still waits, and the release
//! spares every acquisition after it.

use http::{HeaderMap, HeaderName};

use remora_cluster::{Cluster, ReadError};
use remora_model::Revision;

const HEADER: HeaderName = HeaderName::from_static("x-remora-sent-at");

/// The store's revision when an edge forwarded a request. A server has it in the extensions.
#[derive(Debug, Clone, Copy)]
pub struct SentAt(pub Revision);

impl SentAt {
    /// Adds the current revision to the headers of a request that is about to be forwarded.
    pub async fn stamp(cluster: &Cluster, headers: &mut HeaderMap) -> Result<(), ReadError> {
        let revision = cluster.current_revision().await?;
        headers.insert(HEADER, revision.into());
        Ok(())
    }

    /// Returns `None` for a request without a stamp, such as one of an older edge.
    pub(crate) fn parse(headers: &HeaderMap) -> Option<SentAt> {
        headers.get(HEADER)?.to_str().ok()?.parse().ok().map(SentAt)
    }
}
