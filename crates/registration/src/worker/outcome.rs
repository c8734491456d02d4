//! Handles the outcome of a command: applies its edits, answers its clients, or retries it.

use tokio::time::Instant;

use remora_access::Denied;
use remora_cluster::ProposeError;
use remora_lifecycle::{Gate, Level, subject};
use remora_state::{CommandRejected, Outcome};

use super::pending::is_outage;
use super::{Reply, Worker};
use crate::RegistrationError;
use crate::catalog_update::{CatalogUpdate, Pending};
use crate::pending_rows::{PendingRows, Row};
use crate::plan::LocalRequest;

impl Worker {
    pub(super) fn handle_outcome(
        &mut self,
        mut catalog_update: CatalogUpdate,
        result: Result<Reply, ProposeError>,
    ) {
        let now = Instant::now();
        let has_waited_for_name = catalog_update.ops.is_empty();
        self.persisted.command_done();
        if result.is_ok() {
            self.sync.stalled_since = None;
        }
        let result = match result {
            Ok(Reply::Withdrawn(permissions)) if catalog_update.has_pending_rows => {
                return self.discard_changes(&permissions);
            }
            Ok(Reply::Withdrawn(_)) => Ok(Outcome::Refused(Denied::Permission.into())),
            Ok(Reply::Outcome(outcome)) => Ok(outcome),
            Err(error) => Err(error),
        };
        if catalog_update.has_pending_rows {
            return self.handle_pending_outcome(result);
        }
        let error = match result {
            Ok(Outcome::Refused(refusal)) => self.refused(&mut catalog_update, refusal),
            Ok(_) => {
                self.sync.retry_after = now;
                self.sync.backoff.reset();
                self.done(catalog_update);
                return;
            }
            Err(error) => RegistrationError::Cluster(error),
        };
        if is_outage(&error) && self.sync.compared {
            self.accept_requests_offline(Some(&mut catalog_update));
        }
        let is_unknown = matches!(error, RegistrationError::Cluster(ProposeError::Unknown(_)));
        if is_unknown {
            self.local.note(&catalog_update.edits);
        } else {
            // Schedules a write, so that the disk does not keep what was rejected.
            self.persisted.touch();
        }
        self.unsent.checks.append(&mut catalog_update.reported);
        // After an unknown outcome the change may still reach the catalog. After a known failure it
        // has to be retried.
        self.sync.is_dirty = true;
        self.context.status_board.set(subject::REGISTRATION, Level::Warning, error.to_string());
        self.failures.inc();
        self.back_off(now);
        for report in catalog_update.reports {
            let _ = report.send(Err(error.clone()));
        }
        self.one_by_one = self.one_by_one.saturating_sub(catalog_update.requests.len());
        for pending in catalog_update.requests {
            self.fail(pending, &error);
        }
        // After an unknown outcome, the queue waits until that write has been cancelled. Behind
        // pending rows, it would wait for as long as the failures last.
        let lacks_name = !self.cluster.holds_name() && (has_waited_for_name || !is_unknown);
        if lacks_name || self.local.pending.has_due() && !is_unknown {
            self.reject_all(&error);
        }
    }

    /// Handles a rejected command. If it had several requests, one of them may be the cause, so
    /// they are retried one by one.
    fn refused(
        &mut self,
        catalog_update: &mut CatalogUpdate,
        refusal: CommandRejected,
    ) -> RegistrationError {
        if matches!(refusal, CommandRejected::OverCapacity { .. }) {
            self.retry_smaller(catalog_update, &refusal);
        }
        // The results of checks are not the cause, and may be another client's.
        if matches!(refusal, CommandRejected::Denied(_)) && !catalog_update.requests.is_empty() {
            self.unsent.reports.append(&mut catalog_update.reports);
        }
        if catalog_update.requests.len() > 1 {
            self.one_by_one += catalog_update.requests.len();
            for pending in catalog_update.requests.drain(..).rev() {
                self.queue.push_front(pending);
            }
        }
        RegistrationError::Refused(refusal)
    }

    /// Finishes a command whose changes are in the catalog.
    pub(super) fn done(&mut self, catalog_update: CatalogUpdate) {
        self.one_by_one = self.one_by_one.saturating_sub(catalog_update.requests.len());
        if catalog_update.leaves() {
            // Nothing of the removed node may return at the next start.
            self.set_node_create(None);
            self.local.pending = PendingRows::default();
        }
        let is_unseen = !self.cluster.has_own_writes(&self.cluster.own_node_snapshot());
        for edit in catalog_update.edits {
            if self.local.pending.supersedes(&edit, &self.local) {
                continue;
            }
            if is_unseen {
                self.sync.unseen.extend(Row::of(&edit, &self.local));
            }
            self.edit(self.local.updated(edit));
        }
        self.publish_pending();
        self.update_aliases();
        if catalog_update.repairs {
            self.sync.must_reregister = false;
            self.sync.is_dirty = true;
        }
        // A reload may have removed a denied service, which changes no row.
        self.sync.is_dirty |= !self.context.readiness_gates.is_open(Gate::Registered);
        for pending in catalog_update.requests {
            self.remember_config(&pending.request);
            pending.answer(Ok(()));
        }
        for report in catalog_update.reports {
            let _ = report.send(Ok(()));
        }
        self.withdrawn = catalog_update.withdraws;
    }

    /// Answers a request that has failed. One of the agent itself is retried.
    fn fail(&mut self, pending: Pending, error: &RegistrationError) {
        let (LocalRequest::Deregister(service), None) = (&pending.request, &pending.answer) else {
            return pending.answer(Err(error.clone()));
        };
        for check in self.local.checks_of(service).filter_map(|id| self.local.check(id)) {
            self.timers.retry_deregistration(check, self.sync.retry_after);
        }
    }

    pub(super) fn reject_all(&mut self, error: &RegistrationError) {
        for pending in std::mem::take(&mut self.queue) {
            // An agent that is refused its name has nothing in the catalog to withdraw.
            if pending.request.is_last() && matches!(error, RegistrationError::Refused(_)) {
                self.withdrawn = true;
                pending.answer(Ok(()));
            } else {
                self.fail(pending, error);
            }
        }
        for report in self.unsent.reports.drain(..) {
            let _ = report.send(Err(error.clone()));
        }
    }

    pub(super) fn back_off(&mut self, now: Instant) {
        self.sync.retry_after = now + self.sync.backoff.next_delay();
    }
}
