//! Decides when a round runs, so that following costs Consul little.
//!
//! Consul has no list of changes, so a round downloads all data of its kind. Short requests for the
//! indexes tell whether that is needed, and a large download is followed by a long pause.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use http::StatusCode;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use remora_model::Health;
use remora_text::printable;

use super::super::client::{Consul, count_bytes};
use super::rounds::{Round, Rounds};

/// How often the indexes are read while no blocking query returns.
pub(super) const INTERVAL: Duration = Duration::from_secs(10);
/// Longer than `INTERVAL`, so that an idle query is abandoned before Consul sends its list.
const CONSUL_WAIT: Duration = Duration::from_secs(15);
const MIN_PAUSE: Duration = Duration::from_millis(200);
/// Keeps the delay of a change, and of the importer's health check, within a minute.
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// The average rate at which constant changes of one kind are downloaded.
const BYTES_PER_SECOND: f64 = 2.0 * 1024.0 * 1024.0;
const RETRY: Duration = Duration::from_secs(1);

/// One kind of data that is followed.
pub(super) struct Subject {
    pub(super) name: &'static str,
    /// The list on which a blocking query waits.
    pub(super) watched: &'static str,
    /// Short responses. While none has a new index, the data is unchanged.
    pub(super) probes: Vec<String>,
}

fn pause_after(downloaded: usize) -> Duration {
    Duration::from_secs_f64(downloaded as f64 / BYTES_PER_SECOND).clamp(MIN_PAUSE, MAX_PAUSE)
}

/// Runs a round after each change, and every `INTERVAL`. If Consul's data is unchanged, `round` gets
/// its last result. Returns the result of the last round, which starts after the request to stop.
pub(super) async fn repeat(
    rounds: &Rounds<'_>,
    subject: &Subject,
    mut stop: watch::Receiver<bool>,
    mut round: impl AsyncFnMut(Option<Round>) -> Result<Round>,
) -> Result<Round> {
    let mut reported = BTreeSet::new();
    // The last complete round, with the indexes from before it.
    let mut last: Option<(Vec<u64>, Round)> = None;
    rounds.progress.record(subject.name, Health::Passing);
    loop {
        if *stop.borrow() {
            return round(None).await;
        }
        let known = last.take();
        let (result, downloaded) = count_bytes(async {
            let indexes = read_indexes(rounds.consul, &subject.probes).await?;
            let unchanged = known.filter(|(seen, _)| *seen == indexes).map(|(_, round)| round);
            let done = round(unchanged).await?;
            last = (!done.is_contended).then(|| (indexes, done.clone()));
            Ok(done)
        })
        .await;
        reported = report(rounds, subject.name, &result, &reported);
        let change = async {
            sleep(pause_after(downloaded)).await;
            let is_waiting = match &result {
                Ok(round) if round.is_contended => true,
                Ok(round) => wait(rounds.consul, subject.watched, round.index).await.is_ok(),
                Err(_) => false,
            };
            // The next round reports a lasting failure. It reads everything, because Consul may have
            // restarted with other settings.
            if !is_waiting {
                last = None;
                sleep(RETRY).await;
            }
        };
        tokio::select! {
            () = change => {}
            _ = stop.wait_for(|is_stopping| *is_stopping) => {}
        }
    }
}

async fn read_indexes(consul: &Consul, paths: &[String]) -> Result<Vec<u64>> {
    let mut indexes = Vec::new();
    for path in paths {
        let response = consul.send(path).await?;
        // A 404 without an index is not Consul's.
        if response.status != StatusCode::NOT_FOUND || response.index == 0 {
            consul.check(path, &response)?;
        }
        indexes.push(response.index);
    }
    Ok(indexes)
}

/// Returns after a change, or after `INTERVAL`. The response is not used: Consul filters it by the
/// rights that the token had before the wait.
async fn wait(consul: &Consul, path: &str, index: u64) -> Result<()> {
    let path = format!("{path}&index={index}&wait={}s", CONSUL_WAIT.as_secs());
    timeout(INTERVAL, consul.send(&path)).await.map_or(Ok(()), |response| response.map(drop))
}

/// Prints the problems of a round that were not `reported` yet, and returns all of them.
fn report(
    rounds: &Rounds<'_>,
    what: &'static str,
    result: &Result<Round>,
    reported: &BTreeSet<String>,
) -> BTreeSet<String> {
    let problems: BTreeSet<String> = match result {
        Ok(round) => {
            round.failures.iter().map(|(name, why)| format!("not copied: {name}: {why}")).collect()
        }
        Err(failure) => [format!("cannot follow {what}; retrying: {failure:#}")].into(),
    };
    for problem in problems.difference(reported) {
        rounds.target.console.note(&printable(problem));
    }
    if problems.is_empty() && !reported.is_empty() {
        rounds.target.console.note(&format!("following {what} again"));
    }
    let health = if problems.is_empty() { Health::Passing } else { Health::Warning };
    rounds.progress.record(what, if result.is_ok() { health } else { Health::Critical });
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_with_the_download() {
        for (bytes, millis) in [(0, 200), (100 << 10, 200), (14 << 20, 7000), (1 << 30, 30_000)] {
            assert_eq!(pause_after(bytes), Duration::from_millis(millis), "{bytes}");
        }
    }
}
