//! The `hasleader` metadata: a call fails without a leader, over gRPC and through the gateway.

use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt as _};
use http::HeaderMap;

use remora_cluster::Cluster;

use crate::error::{EtcdError, Result};
use crate::metadata::{GATEWAY_HAS_LEADER, HAS_LEADER};
use crate::protocol::Protocol;

/// Time without a leader after which a stream ends. It outlasts an election in etcd.
const MAX_LEADERLESS: Duration = Duration::from_secs(2);

/// What a call requires of the agent's cluster: a leader, or nothing.
pub(super) struct LeaderRequirement(Option<Cluster>);

impl LeaderRequirement {
    pub fn of(cluster: &Cluster, headers: &HeaderMap, protocol: Protocol) -> LeaderRequirement {
        let name = match protocol {
            Protocol::Grpc => &HAS_LEADER,
            Protocol::Gateway => &GATEWAY_HAS_LEADER,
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
        let Some(cluster) = self.0 else { return answers };
        until(answers, async move { cluster.until_leaderless(MAX_LEADERLESS).await }).boxed()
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
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stream_ends_once_the_leader_is_lost() {
        let begun = Instant::now();
        let answers = stream::iter([Ok(1), Ok(2)]).chain(stream::pending()).boxed();
        let lost = sleep(Duration::from_secs(20));
        let mut responses = std::pin::pin!(until(answers, lost));
        assert_eq!(responses.next().await, Some(Ok(1)));
        assert_eq!(responses.next().await, Some(Ok(2)));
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
