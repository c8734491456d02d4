//! The `hasleader` metadata: a call fails without a leader, over gRPC and through the gateway.

use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt as _};
use http::HeaderMap;
use tokio::time::sleep;

use remora_cluster::Cluster;

use crate::Protocol;
use crate::error::{EtcdError, Result};

pub(super) const GRPC_HEADER: &str = "hasleader";

/// How often the leader is checked: an election in etcd may take as long.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive checks without a leader after which a stream ends.
const MAX_MISSED_CHECKS: u32 = 3;

/// What a call requires of the agent's cluster: a leader, or nothing.
pub(super) struct LeaderRequirement(Option<Cluster>);

impl LeaderRequirement {
    pub fn of(cluster: &Cluster, headers: &HeaderMap, protocol: Protocol) -> LeaderRequirement {
        let name = match protocol {
            Protocol::Grpc => GRPC_HEADER,
            Protocol::Gateway => "grpc-metadata-hasleader",
        };
        let is_required = headers.get(name).is_some_and(|value| value == "true");
        LeaderRequirement(is_required.then(|| cluster.clone()))
    }

    pub fn check(&self) -> Result<()> {
        match &self.0 {
            Some(cluster) if cluster.cluster_status().leader.is_none() => {
                Err(EtcdError::no_leader())
            }
            _ => Ok(()),
        }
    }

    /// Returns the same stream, which ends once the requirement has failed for a while.
    pub fn enforce<A: Send + 'static>(
        self,
        answers: BoxStream<'static, Result<A>>,
    ) -> BoxStream<'static, Result<A>> {
        if self.0.is_none() {
            return answers;
        }
        until(answers, lost(move || self.check().is_ok())).boxed()
    }
}

async fn lost(is_there: impl Fn() -> bool) {
    let mut without = 0;
    while without < MAX_MISSED_CHECKS {
        sleep(CHECK_INTERVAL).await;
        without = if is_there() { 0 } else { without + 1 };
    }
}

fn until<A: Send + 'static>(
    answers: BoxStream<'static, Result<A>>,
    lost: impl Future<Output = ()> + Send + 'static,
) -> impl futures::Stream<Item = Result<A>> + Send {
    stream::unfold(Some((answers, Box::pin(lost))), async |rest| {
        let (mut answers, mut lost) = rest?;
        tokio::select! {
            answer = answers.next() => Some((answer?, Some((answers, lost)))),
            () = &mut lost => Some((Err(EtcdError::no_leader()), None)),
        }
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stream_ends_after_three_checks_without_a_leader() {
        let there = Arc::new(AtomicBool::new(true));
        let (looked, begun) = (there.clone(), Instant::now());
        let answers = stream::iter([Ok(1), Ok(2)]).chain(stream::pending()).boxed();
        let lost = lost(move || looked.load(Ordering::Relaxed));
        let mut responses = std::pin::pin!(until(answers, lost));
        assert_eq!(responses.next().await, Some(Ok(1)));
        assert_eq!(responses.next().await, Some(Ok(2)));
        // The leader is back before the third check.
        for (after, is_there) in [(10_500, false), (2_000, true), (5_000, false)] {
            let after = Duration::from_millis(after);
            assert!(tokio::time::timeout(after, responses.next()).await.is_err());
            there.store(is_there, Ordering::Relaxed);
        }
        assert_eq!(responses.next().await, Some(Err(EtcdError::no_leader())));
        assert_eq!(responses.next().await, None);
        assert_eq!(begun.elapsed().as_secs(), 20);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_that_ends_by_itself_is_no_failure() {
        let answers = stream::iter([Ok(1)]).boxed();
        let responses: Vec<_> = until(answers, std::future::pending()).collect().await;
        assert_eq!(responses, [Ok(1)]);
    }
}
