//! `--follow`: keeps keys, ACLs and the catalog in step with Consul until the command is stopped.

mod checkpoint;
mod compare;
mod pace;
pub(super) mod progress;
mod rights;
mod rounds;

use std::cell::{Cell, RefCell};
use std::path::Path;

use anyhow::Result;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

use remora_admin_api::AgentStatus;

use super::client::Consul;
use super::origins::Origins;
use super::target::Target;
use super::{acl, catalog, keys, left_out};
use crate::consul::Options;
use crate::report::Report;
use checkpoint::{Checkpoint, Copied, Miss};
use pace::{Subject, repeat};
use rounds::{LastCatalog, Round, Rounds};

pub(super) use checkpoint::digests;

/// A short list whose index is that of all keys.
const TOP_KEYS: &str = "/v1/kv/?keys&separator=/";
/// The response for a key that does not exist is empty, and has the index of all keys.
const NO_KEY: &str = "/v1/kv/remora-import/no-such-key?consistent";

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
            acl::report_lost_access(consul, target, agent, scope, report).await?;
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
    let mut last = LastCatalog::default();
    let mut compared = Instant::now();
    // The whole catalog is compared regularly, because Consul's index does not tell that a Remora
    // agent has stopped.
    let copy_catalog = async |unchanged: Option<Round>| {
        if compared.elapsed() >= pace::INTERVAL || *stop.borrow() {
            last.is_copied = false;
            compared = Instant::now();
        }
        rounds.copy_catalog(&mut last, unchanged.is_some()).await
    };
    let copy_keys = async |unchanged: Option<Round>| match unchanged {
        Some(round) => Ok(round),
        None => rounds.copy_keys().await,
    };
    let mut target_inputs = None;
    let copy_acls = async |unchanged: Option<Round>| {
        // Not read before a round that runs anyway, which may have a revocation to copy.
        let seen = target_inputs.take();
        if let Some(round) = unchanged {
            target_inputs = Some(acl::TargetInputs::read(rounds.target, scope).await?);
            if seen == target_inputs {
                return Ok(round);
            }
        }
        let (index, failures) = acl::follow(rounds.consul, rounds.target, scope, origins).await?;
        Ok(Round { index, failures, is_contended: false })
    };
    let acls =
        Subject { name: "ACLs and queries", watched: scope.watched(), probes: scope.probes() };
    let keys = Subject { name: "keys", watched: TOP_KEYS, probes: vec![NO_KEY.to_owned()] };
    let nodes = catalog::NO_NODES;
    let nodes = Subject { name: "the catalog", watched: nodes, probes: vec![nodes.to_owned()] };
    // The comparison reports what the last round of ACLs has missed.
    let ((), _, last_keys, last_catalog) = futures::join!(
        rounds.progress.publish(rounds.target, stop.clone()),
        repeat(rounds, &acls, stop.clone(), copy_acls),
        repeat(rounds, &keys, stop.clone(), copy_keys),
        repeat(rounds, &nodes, stop.clone(), copy_catalog),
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
