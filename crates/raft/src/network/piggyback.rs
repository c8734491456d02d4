//! Lets the next entries carry the commit index, instead of a request of its own.
//!
//! openraft announces each commit to each follower at once. For a client that writes one key after
//! the other, that doubles the messages and wake-ups of a write. But a follower's own clients wait
//! for the announcement, so it is held back only as long as new entries keep coming without it.
//!
//! The cost is that followers may apply the last write of a burst 1 to 2 ms later.

use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use tokio::time::timeout;

/// How long an announcement waits for new entries.
const HOLD: Duration = Duration::from_millis(1);
/// The number of announcements that are sent at once after one has waited in vain. It doubles each
/// time that happens again.
const MIN_PAUSE: u32 = 4;
const MAX_PAUSE: u32 = 512;

/// Decides which announcements to hold.
struct Pacing {
    /// The announcements to send before one is held again.
    pause: u32,
    next_pause: u32,
}

impl Pacing {
    /// A heartbeat is a stream of one request, which is never held.
    fn new() -> Pacing {
        Pacing { pause: MIN_PAUSE, next_pause: MIN_PAUSE }
    }

    fn holds_next(&mut self) -> bool {
        let holds = self.pause == 0;
        self.pause = self.pause.saturating_sub(1);
        holds
    }

    fn record(&mut self, was_superseded: bool) {
        if was_superseded {
            self.next_pause = MIN_PAUSE.max(self.next_pause / 2);
        } else {
            self.pause = self.next_pause;
            self.next_pause = MAX_PAUSE.min(self.next_pause * 2);
        }
    }
}

/// Returns the requests without those announcements that the next request makes redundant: it
/// follows the same entry, and has at least the same commit index.
pub fn piggyback<R, S>(requests: S, is_announcement: fn(&R) -> bool) -> impl Stream<Item = R>
where
    S: Stream<Item = R> + Unpin,
{
    let start = (requests.fuse(), Pacing::new());
    stream::unfold(start, move |(mut requests, mut pacing)| async move {
        let mut request = requests.next().await?;
        if is_announcement(&request) && pacing.holds_next() {
            let next = timeout(HOLD, requests.next()).await.ok().flatten();
            pacing.record(next.is_some());
            request = next.unwrap_or(request);
        }
        Some((request, (requests, pacing)))
    })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::channel::mpsc;
    use tokio::time::Instant;

    use super::*;

    #[derive(Debug, PartialEq)]
    enum Request {
        Entries,
        Commit,
    }

    fn is_commit(request: &Request) -> bool {
        *request == Request::Commit
    }

    #[tokio::test(start_paused = true)]
    async fn writes_in_a_row_need_no_announcements_but_the_last() {
        let writes = (0..100).flat_map(|_| [Request::Entries, Request::Commit]);
        let sent: Vec<_> = piggyback(stream::iter(writes), is_commit).collect().await;
        assert_eq!(sent.iter().filter(|request| !is_commit(request)).count(), 100);
        assert_eq!(sent.len(), 100 + MIN_PAUSE as usize + 1);
        assert_eq!(sent.last(), Some(&Request::Commit));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_waits_for_each_announcement_is_seldom_delayed() {
        let (leader, requests) = mpsc::unbounded();
        let mut sent = pin!(piggyback(requests, is_commit));
        let mut delayed = 0;
        for _ in 0..2000 {
            let started = Instant::now();
            for request in [Request::Entries, Request::Commit] {
                let expected = is_commit(&request);
                leader.unbounded_send(request).unwrap();
                assert_eq!(is_commit(&sent.next().await.unwrap()), expected);
            }
            delayed += usize::from(started.elapsed() > Duration::ZERO);
        }
        assert!((1..=12).contains(&delayed), "{delayed}");
    }
}
