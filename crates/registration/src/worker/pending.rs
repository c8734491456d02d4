//! Keeps registrations while the cluster is unavailable, and sends them when it is back.
//!
//! An app registers once, so an error would keep it out of discovery for good. As long as the cluster
//! responds, a request waits for it all the same: the app then finds itself in the catalog at once,
//! and learns of a refusal.

use std::collections::BTreeSet;
use std::iter::zip;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use remora_cluster::ProposeError;
use remora_lifecycle::{Level, subject};
use remora_model::{CheckKind, limits};
use remora_state::{Outcome, State};
use remora_text::lists::abbreviate;

use super::Worker;
use crate::RegistrationError;
use crate::catalog_update::{CatalogUpdate, Pending};
use crate::local_state::{Check, Edit};
use crate::pending_rows::{Change, Row, Sent};
use crate::plan::plan;
use crate::scope::LastComparison;

/// How long requests wait for a cluster that does not respond. It covers an election, and is less
/// than the timeouts of usual clients.
const MAX_STALL: Duration = Duration::from_secs(3);
/// The pause after a row was refused by itself.
const RESEND_PAUSE: Duration = Duration::from_secs(1);
/// The number of ids in the status.
const MAX_LISTED: usize = 8;

/// Returns whether an error says nothing about the request, only about the cluster.
pub(super) fn is_outage(error: &RegistrationError) -> bool {
    use ProposeError::{NoLeader, NoQuorum, Unknown};
    matches!(error, RegistrationError::Cluster(NoLeader | NoQuorum | Unknown(_)))
}

/// Returns the first of these rows, for the status.
pub(super) fn list_rows(rows: &BTreeSet<Row>) -> String {
    abbreviate(rows, MAX_LISTED, ", ")
}

impl Worker {
    /// Returns when the waiting changes must be kept without the cluster, if there are any.
    pub(super) fn offline_accept_deadline(
        &self,
        in_flight: Option<&CatalogUpdate>,
    ) -> Option<Instant> {
        // Before the first comparison, the local state lacks the rows of the last run.
        let since = self.sync.stalled_since.filter(|_| self.sync.compared)?;
        let is_awaited = |update: &CatalogUpdate| {
            !update.reports.is_empty() || update.requests.iter().any(Pending::may_be_kept)
        };
        let has_clients = in_flight.is_some_and(is_awaited)
            || !self.unsent.reports.is_empty()
            || self.queue.iter().any(Pending::may_be_kept);
        (has_clients || self.unsent.has_expiries).then_some(since + MAX_STALL)
    }

    /// Applies the waiting registrations to the local state, and answers them and all reports. The
    /// command in flight no longer speaks for its requests, whatever becomes of it.
    pub(super) fn accept_requests_offline(&mut self, in_flight: Option<&mut CatalogUpdate>) {
        let mut answers = std::mem::take(&mut self.unsent.reports);
        if let Some(update) = in_flight {
            answers.append(&mut update.reports);
            self.unsent.checks.append(&mut update.reported);
            if update.requests.iter().any(Pending::may_be_kept) {
                update.edits.clear();
                update.requests.drain(..).rev().for_each(|pending| self.queue.push_front(pending));
                self.persisted.command_done();
            }
        }
        self.one_by_one = 0;
        let state = self.timers.latest.overlay_rows(self.cluster.own_node_snapshot());
        let mut has_changed = self.keep_ttl_results();
        for pending in std::mem::take(&mut self.queue) {
            if !pending.may_be_kept() {
                self.queue.push_back(pending);
            } else if let Err(error) = self.keep(&pending, &state) {
                pending.answer(Err(error));
            } else {
                has_changed = true;
                answers.extend(pending.answer);
            }
        }
        let written = has_changed.then(|| {
            self.publish_pending();
            self.update_aliases();
            self.persisted.save_now(&self.local)
        });
        self.context.tasks.spawn("registration answers", async move {
            // The agent may crash right after its answer.
            if let Some(written) = written {
                written.await;
            }
            // A client may have disconnected, but its request was processed.
            answers.into_iter().for_each(|answer| drop(answer.send(Ok(()))));
        });
    }

    /// Makes the unsent results of TTL checks pending, and returns whether there were any. A probe
    /// repeats its result after a crash, but an app may not.
    fn keep_ttl_results(&mut self) -> bool {
        self.unsent.has_expiries = false;
        let has_ttl = |check: &Check| matches!(check.def.kind, CheckKind::Ttl { .. });
        let is_kept = |id: &Arc<str>| self.local.check(id).is_some_and(has_ttl);
        let kept: BTreeSet<_> = self.unsent.checks.extract_if(.., is_kept).collect();
        self.local.unsent_results.retain(|earlier| !kept.contains(&earlier.check));
        kept.iter().for_each(|id| self.local.pending.insert(Row::Result(id.clone())));
        !kept.is_empty()
    }

    pub(super) fn keep(
        &mut self,
        pending: &Pending,
        state: &State,
    ) -> Result<(), RegistrationError> {
        let edits = plan(&self.local, state, &pending.request)?;
        for edit in &edits {
            // The servers would refuse it for ever.
            if let Edit::PutService(service) = edit {
                let allowed = state.check_service_on(&self.local.folded, &service.def.name);
                allowed.map_err(RegistrationError::Refused)?;
            }
        }
        let max = limits::PENDING_REGISTRATIONS;
        if self.local.pending.rows().len() >= max {
            return Err(RegistrationError::Limit { what: "pending registrations", max });
        }
        let permission = pending.permission(&self.local, state);
        for edit in edits {
            for (subject, row) in
                zip(Row::subjects(&edit, &self.local), Row::of(&edit, &self.local))
            {
                let mut change = Change::new(row, permission.clone());
                match self.local.pending.changes().get(&subject) {
                    Some(last) => change.inherit(last, &edit, &self.local),
                    None => change.original = subject.to_edit(&self.local).map(Box::new),
                }
                // A change that needs no permission stays, so nothing may bring back what it has replaced.
                change.original.take_if(|_| change.permissions.is_empty());
                self.local.pending.insert_change(subject, change);
            }
            self.edit(self.local.updated(edit));
        }
        self.remember_config(&pending.request);
        Ok(())
    }

    /// Returns when pending rows are sent next, if there are any.
    pub(super) fn pending_due_at(&self) -> Option<Instant> {
        if self.local.pending.has_due() {
            return Some(self.sync.retry_after);
        }
        self.local.pending.has_refused().then(|| self.sync.retry_after.max(self.sync.resend_after))
    }

    /// Fills an empty command with pending rows.
    pub(super) fn add_pending_rows(&mut self, update: &mut CatalogUpdate) {
        update.has_pending_rows = true;
        if !self.local.pending.has_due() {
            let row = self.local.pending.take_refused();
            return row.iter().flat_map(|row| row.ops(&self.local)).for_each(|op| update.push(op));
        }
        while !update.is_full()
            && let Some(row) = self.local.pending.take_due()
        {
            row.ops(&self.local).into_iter().for_each(|op| update.push(op));
        }
    }

    pub(super) fn handle_pending_outcome(&mut self, result: Result<Outcome, ProposeError>) {
        match result {
            Ok(Outcome::Refused(refusal)) => {
                if self.local.pending.finish(Sent::Refused).len() == 1 {
                    self.sync.resend_after = Instant::now() + RESEND_PAUSE;
                }
                self.failures.inc();
                self.sync.refusal = Some(refusal);
            }
            Ok(_) => {
                self.sync.backoff.reset();
                self.sync.unseen.extend(self.local.pending.finish(Sent::Applied));
                // Comparisons have skipped these rows, of which the catalog may have more than was sent.
                self.sync.last = LastComparison::default();
                // After a crash, a removal that still seems pending would undo a later registration.
                self.persisted.save(&self.local);
            }
            Err(error) => {
                self.local.pending.finish(Sent::Failed);
                self.failures.inc();
                self.back_off(Instant::now());
                let error = RegistrationError::Cluster(error);
                if is_outage(&error) {
                    self.accept_requests_offline(None);
                }
                // Pending rows go first, so the others would wait for as long as the outage lasts.
                self.reject_all(&error);
            }
        }
        self.publish_pending();
    }

    /// Shows the pending rows to readers of this agent's API, and in the status.
    pub(super) fn publish_pending(&mut self) {
        let pending = self.local.pending.rows();
        let ops = pending.union(&self.sync.unseen).flat_map(|row| row.ops(&self.local));
        self.timers.latest.set_unseen_rows(ops.collect());
        self.timers.latest.has_pending.store(self.local.pending.has_due(), Ordering::Relaxed);
        if !self.local.pending.has_refused() {
            self.sync.refusal = None;
        }
        self.show_pending(pending);
    }

    pub(super) fn show_pending(&self, pending: &BTreeSet<Row>) {
        if pending.is_empty() {
            return self.context.status_board.clear(subject::PENDING);
        }
        let mut text = format!("pending changes, which the catalog lacks: {}", list_rows(pending));
        if let Some(refusal) = &self.sync.refusal {
            text += &format!(". The catalog has rejected them: {refusal}");
        }
        self.context.status_board.set(subject::PENDING, Level::Warning, text);
    }
}
