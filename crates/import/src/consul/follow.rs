//! `--follow`: keeps keys, ACLs and the catalog in step with Consul until the command is stopped.

mod checkpoint;
mod compare;
pub(super) mod progress;
mod rights;
mod rounds;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use remora_admin_api::AgentStatus;
use remora_model::Health;
use remora_text::printable;

use super::client::Consul;
use super::origins::Origins;
use super::target::Target;
use super::{acl, catalog, keys, left_out};
use crate::consul::Options;
use crate::report::Report;
use checkpoint::{Checkpoint, Copied, Miss};
use rounds::{Round, Rounds};

pub(super) use checkpoint::digests;

/// How long a blocking query waits. The whole catalog is compared at this interval too, because
/// Consul's index does not tell that a Remora agent has stopped.
const WAIT: Duration = Duration::from_secs(10);
/// Minimum time between two rounds. It bounds the load on Consul.
const PAUSE: Duration = Duration::from_millis(200);
const RETRY: Duration = Duration::from_secs(1);
/// A short list whose index is that of all keys.
const TOP_KEYS: &str = "/v1/kv/?keys&separator=/";

pub(super) struct Follower<'a> {
    consul: &'a Consul,
    target: &'a Target<'a>,
    path: &'a Path,
    /// Consul's `/v1/agent/self`.
    agent: &'a Value,
    /// Remora's status at the start of the import.
    status: AgentStatus,
}

impl<'a> Follower<'a> {
    /// Returns `None` without `--follow`.
    pub(super) fn new(
        args: &Options<'a>,
        consul: &'a Consul,
        target: &'a Target<'a>,
        agent: &'a Value,
        status: AgentStatus,
    ) -> Option<Follower<'a>> {
        args.follow.then_some(Follower { consul, target, path: args.state, agent, status })
    }

    /// Returns where an earlier run has stopped.
    pub(super) fn earlier_run(&self) -> Result<Option<Checkpoint>> {
        let checkpoint = Checkpoint::load(self.path, &self.status.cluster_id)?;
        if checkpoint.is_some() {
            let path = self.path.display();
            self.target.console.note(&format!("continuing from {path}"));
        }
        Ok(checkpoint)
    }

    /// Records the first copy.
    pub(super) fn record(&self, keys: &keys::Plan, plan: catalog::Plan) -> Result<Checkpoint> {
        let source = &keys.source;
        let copied = Copied { index: source.index, items: digests(&source.keys) };
        let mut checkpoint =
            Checkpoint::new(self.status.cluster_id.clone(), copied, plan.inventory);
        checkpoint.misses.extend(keys.left_over.iter().map(|key| (key.clone(), Miss::LeftOver)));
        checkpoint.history.clone_from(&self.status.history_id);
        checkpoint.save(self.path)?;
        Ok(checkpoint)
    }

    /// Follows until a signal arrives, then copies once more and compares both sides.
    pub(super) async fn run(
        &self,
        checkpoint: Checkpoint,
        scope: &acl::Scope,
        origins: &mut Origins,
        report: &mut Report,
    ) -> Result<()> {
        let Follower { consul, target, path, .. } = *self;
        let rounds = Rounds {
            consul,
            target,
            path,
            checkpoint: RefCell::new(checkpoint),
            written: Cell::new(0),
            lost: RefCell::default(),
            progress: progress::Progress::default(),
        };
        // The last comparison records a new one.
        origins.baseline = None;
        origins.save()?;
        let stop = target.console.listen_for_stop()?;
        target.console.note("following Consul until stopped");
        report.clear_omissions();
        follow(&rounds, scope, &stop, origins, report).await?;
        self.audit(scope, origins, report).await;
        Ok(())
    }

    /// Compares ACLs and queries, and lists all that is left out now, whichever run has copied the rest.
    pub(super) async fn audit(&self, scope: &acl::Scope, origins: &Origins, report: &mut Report) {
        let Follower { consul, target, agent, .. } = *self;
        let listed = async {
            acl::compare(consul, target, scope, &acl::Rejections::new(), origins, report).await?;
            keys::read_source(consul).await?.report_omissions(report);
            catalog::read_source(consul, true).await?.report_omissions(report);
            left_out::list(consul, agent, report).await
        };
        if let Err(error) = listed.await {
            report.differ("ACLs, queries and omissions", format!("not compared: {error:#}"));
        }
    }
}

async fn follow(
    rounds: &Rounds<'_>,
    scope: &acl::Scope,
    stop: &watch::Receiver<bool>,
    origins: &mut Origins,
    report: &mut Report,
) -> Result<()> {
    let mut previous = None;
    let mut compared = Instant::now();
    let copy_catalog = async || {
        if compared.elapsed() >= WAIT || *stop.borrow() {
            previous = None;
            compared = Instant::now();
        }
        rounds.copy_catalog(&mut previous).await
    };
    let copy_acls = async || {
        let (index, failures) = acl::follow(rounds.consul, rounds.target, scope, origins).await?;
        Ok(Round { index, failures, is_contended: false })
    };
    // The comparison reports what the last round of ACLs has missed.
    let ((), _, last_keys, last_catalog) = futures::join!(
        rounds.progress.publish(rounds.target, stop.clone()),
        repeat(rounds, "ACLs and queries", scope.watched(), stop.clone(), copy_acls),
        repeat(rounds, "keys", TOP_KEYS, stop.clone(), async || rounds.copy_keys().await),
        repeat(rounds, "the catalog", catalog::ALL_NODES, stop.clone(), copy_catalog),
    );
    report.note(
        "The health of mirrored nodes is frozen now. Continue with the same command, or remove \
         them: remora import consul --remove-mirror",
    );
    report.tally("key changes while following", rounds.written.get(), 0);
    if let Ok(round) = &last_keys {
        compare::compare_keys(rounds, &round.failures, origins, report).await?;
    }
    for (kind, name) in
        rights::missing(&rounds.lost.borrow(), &rounds.checkpoint.borrow().catalog.items)
    {
        report.differ(format!("{kind} {name}"), compare::LOST);
    }
    for (what, last) in [("keys", last_keys), ("the catalog", last_catalog)] {
        match last {
            Ok(round) => {
                round.failures.into_iter().for_each(|(name, why)| report.differ(name, why))
            }
            Err(failure) => {
                report.differ(what, format!("the last changes are not copied: {failure:#}"));
            }
        }
    }
    Ok(())
}

/// Runs a round whenever the list at `path` changes. Returns the result of the last round, which
/// starts after the request to stop.
async fn repeat(
    rounds: &Rounds<'_>,
    what: &'static str,
    path: &str,
    mut stop: watch::Receiver<bool>,
    mut round: impl AsyncFnMut() -> Result<Round>,
) -> Result<Round> {
    let mut reported = BTreeSet::new();
    rounds.progress.record(what, Health::Passing);
    loop {
        let is_last = *stop.borrow();
        let result = round().await;
        if is_last {
            return result;
        }
        let problems: BTreeSet<String> = match &result {
            Ok(round) => round
                .failures
                .iter()
                .map(|(name, why)| format!("not copied: {name}: {why}"))
                .collect(),
            Err(failure) => [format!("cannot follow {what}; retrying: {failure:#}")].into(),
        };
        for problem in problems.difference(&reported) {
            rounds.target.console.note(&printable(problem));
        }
        if problems.is_empty() && !reported.is_empty() {
            rounds.target.console.note(&format!("following {what} again"));
        }
        let health = if problems.is_empty() { Health::Passing } else { Health::Warning };
        rounds.progress.record(what, if result.is_ok() { health } else { Health::Critical });
        reported = problems;
        let change = async {
            match &result {
                Ok(round) if round.is_contended => sleep(PAUSE).await,
                Ok(round) => {
                    sleep(PAUSE).await;
                    // The next round reports a lasting failure.
                    if wait_for_change(rounds.consul, path, round.index).await.is_err() {
                        sleep(RETRY).await;
                    }
                }
                Err(_) => sleep(RETRY).await,
            }
        };
        tokio::select! {
            () = change => {}
            _ = stop.wait_for(|is_stopping| *is_stopping) => {}
        }
    }
}

/// The response is not used: Consul filters it by the rights that the token had before the wait.
async fn wait_for_change(consul: &Consul, path: &str, index: u64) -> Result<()> {
    let path = format!("{path}&index={index}&wait={}s", WAIT.as_secs());
    timeout(2 * WAIT, consul.send(&path)).await.map_err(|_| anyhow!("timed out"))??;
    Ok(())
}
