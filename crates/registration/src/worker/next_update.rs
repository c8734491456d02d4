//! Builds the worker's next command: the repairs that a comparison with the catalog calls for, the
//! pending rows, the results of checks, and the waiting requests.

use std::net::SocketAddr;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::Instant;

use remora_cluster::ProposeError;
use remora_lifecycle::{Gate, Level, subject};
use remora_model::{NodeId, Role, Source};
use remora_state::{CatalogOp, CommandRejected, Outcome, State};

use super::{CATCH_UP_POLL, PendingProposal, Reply, Worker, no_space, revocations};
use crate::catalog_update::CatalogUpdate;
use crate::plan::LocalRequest;
use crate::scope::LastComparison;
use crate::sync::{check_op, diff, drop_denied, has_all_api_rows};

/// A comparison with the catalog may have to look at every row. The next one waits this long per
/// row. Otherwise a burst of changes on a node with thousands of rows could take quadratic time.
const PAUSE_PER_ROW: Duration = Duration::from_micros(20);

impl Worker {
    /// Builds the next command for the catalog, and the future that proposes it. Returns `None` if
    /// there is nothing to send. If the worker must first wait for its node name, the log or its
    /// key, the update is empty and the future is that wait.
    pub(super) fn next_update(&mut self) -> Option<(CatalogUpdate, PendingProposal)> {
        let now = Instant::now();
        let has_requests = !self.queue.is_empty() || !self.unsent.reports.is_empty();
        let has_own_changes =
            now >= self.sync.retry_after && (self.sync.is_dirty || !self.unsent.checks.is_empty());
        let has_due_rows = self.pending_due_at().is_some_and(|due| due <= now);
        if !has_requests && !has_own_changes && !has_due_rows {
            return None;
        }
        let cluster_status = self.cluster.cluster_status();
        if !self.cluster.knows_own_node() || cluster_status.id == NodeId::default() {
            self.back_off(now);
            if has_requests && self.cluster.registers_offline() {
                self.resume_offline();
                self.accept_requests_offline(None);
            }
            self.reject_all(&ProposeError::NotSynced.into());
            return None;
        }
        // Other agents dial a server or a relay at the address with which it has joined.
        if let Some(route) = self.local.address_route.take()
            && cluster_status.role == Role::Edge
        {
            let state = self.cluster.own_node_snapshot();
            let is_server = |addr: &SocketAddr| state.servers().any(|it| it.peer_addr == *addr);
            route.apply(&mut self.local.node, cluster_status.upstream.filter(is_server));
        }
        let cluster = self.cluster.clone();
        if !cluster.holds_name() {
            // Claiming the node name needs a leader. Without one, the registrations of the previous
            // run are adopted now, so that their checks run during the outage.
            if !self.sync.compared && cluster_status.leader.is_none() {
                self.adopt(&cluster.own_node_snapshot());
            }
            let held = async move { cluster.wait_for_name().await.map(Reply::Outcome) };
            return Some((CatalogUpdate::default(), Box::pin(held)));
        }
        let state = self.cluster.own_node_snapshot();
        if let Some(fetch) = self.await_log().or_else(|| self.fetch_key(&state)) {
            return Some((CatalogUpdate::default(), fetch));
        }
        self.local.identify(state.identity().cluster, cluster_status.id, cluster_status.role);
        let catalog_update = self.build_update(&state, has_requests, now);
        if catalog_update.ops.is_empty() {
            self.sync.stalled_since = None;
            if catalog_update.has_pending_rows {
                self.handle_pending_outcome(Ok(Outcome::Done));
            } else if !catalog_update.is_empty() {
                self.done(catalog_update);
            }
            return None;
        }
        self.sync.last.hold_catalog(&state, &self.local.folded);
        // `hold_catalog` keeps the rows from before the command, so that the next comparison can
        // look at only what has changed. That comparison also frees them. It is scheduled here,
        // because a command that changes no row does not trigger the watch.
        self.sync.is_dirty = true;
        let ops = catalog_update.ops.clone();
        let withdraws = catalog_update.withdraws;
        // The command waits for the disk: a new probe must be persisted before it is in the
        // catalog, or the next process would not know that this agent was asked to run it.
        let persisted = if catalog_update.has_pending_rows {
            self.persisted.save_now(&self.local).boxed()
        } else {
            self.persisted.persist_first(&self.local, &catalog_update.edits).boxed()
        };
        let unconfirmed = self.unconfirmed(&catalog_update, &state);
        let proposal = async move {
            persisted.await;
            let withdrawn = revocations::find_withdrawn(&cluster, unconfirmed).await?;
            if !withdrawn.is_empty() {
                return Ok(Reply::Withdrawn(withdrawn));
            }
            cluster.update_node(ops, withdraws).await.map(Reply::Outcome)
        };
        Some((catalog_update, Box::pin(proposal)))
    }

    /// Collects the operations of the next command. Repairs from a comparison come first. Pending
    /// rows get a command of their own, and statuses and new requests wait until those are sent.
    fn build_update(&mut self, state: &State, has_requests: bool, now: Instant) -> CatalogUpdate {
        let mut update = CatalogUpdate::default();
        update.is_state_stale = !self.cluster.has_own_writes(state);
        let is_node_missing = state.node(self.local.folded.as_str()).is_none();
        if update.is_state_stale {
            // The local copy of the state lacks this agent's last write, which never happens on a
            // server. A comparison would take the outdated rows for the truth and undo that write,
            // so it has to wait.
            self.sync.compare_after = now + CATCH_UP_POLL;
            if self.sync.must_reregister {
                update.repairs = true;
                self.revival().for_each(|op| update.push(op));
            }
        } else if self.sync.is_dirty
            && (now >= self.sync.compare_after || has_requests && is_node_missing)
        {
            self.compare(&mut update, state, now);
        }
        // Pending rows go before requests, because a request may depend on one: a new check needs
        // its instance in the catalog.
        if self.local.pending.has_due() || self.pending_due_at().is_some_and(|due| due <= now) {
            if update.ops.is_empty() {
                self.add_pending_rows(&mut update);
            }
            return update;
        }
        self.add_statuses(&mut update, state);
        self.drop_recovered();
        let max_requests = if self.one_by_one > 0 { 1 } else { usize::MAX };
        update.take_requests(&mut self.queue, max_requests, &self.local, state);
        update.reports = std::mem::take(&mut self.unsent.reports);
        update
    }

    /// Returns the operations that bring back a node which the leader considers dead: its row and
    /// the agent's own checks.
    fn revival(&self) -> impl Iterator<Item = CatalogOp> {
        // A check of an instance cannot precede that instance, which the catalog may have lost.
        let of_node = self.local.checks().filter(|check| check.def.service_id.is_none());
        let alive = of_node.filter(|check| check.source == Source::System);
        let node = CatalogOp::PutNode(self.local.node.clone());
        [node].into_iter().chain(alive.map(|check| check.put(&self.local)))
    }

    /// Drops queued requests to deregister an instance whose check has recovered.
    fn drop_recovered(&mut self) {
        let (local, timers) = (&self.local, &self.timers);
        self.queue.retain(|pending| match (&pending.request, &pending.answer) {
            (LocalRequest::Deregister(service), None) => {
                let mut checks = local.checks_of(service).filter_map(|id| local.check(id));
                checks.any(|check| timers.must_deregister(check))
            }
            _ => true,
        });
    }

    /// Adds the differences between the local state and the catalog to the command.
    fn compare(&mut self, catalog_update: &mut CatalogUpdate, state: &State, now: Instant) {
        let (scope, node_create) = self.adopt(state);
        // The previous run's checks are adopted now, and each new one is persisted before it is
        // sent. So with a disk, the list of approved checks is complete, and other checks in the
        // catalog are no longer trusted. Those of pending rows are adopted once these are sent.
        self.local.approved_checks.complete |=
            self.persisted.has_disk() && !self.local.pending.has_due();
        if node_create.is_some() && has_all_api_rows(&self.local, state, &scope) {
            self.set_node_create(node_create);
        }
        let mut ops = diff(&self.local, state, &scope);
        self.sync.last = LastComparison::new(state, &self.local.folded, &ops);
        ops.retain(|op| !self.local.pending.has_op(op, &self.local));
        let denied = drop_denied(&mut ops, &self.local, state);
        let has_same_rows = ops.iter().all(|op| matches!(op, CatalogOp::Report { .. }));
        let history = state.identity().history_mark();
        if has_same_rows && self.local.history.replace(history) != Some(history) {
            self.persisted.touch();
        }
        let rows = self.local.service_count() + self.local.check_count();
        let rows = u32::try_from(rows).unwrap_or(u32::MAX);
        self.sync.compare_after = now + PAUSE_PER_ROW * rows;
        self.sync.is_dirty = false;
        let denied = denied.or(self.defer_api_rows(&mut ops, now));
        if ops.is_empty() && !self.sync.must_reregister {
            return self.report_synced(denied);
        }
        if self.sync.must_reregister {
            ops.splice(..0, self.revival());
        }
        catalog_update.repairs = true;
        catalog_update.restores_api_rows = ops.iter().any(no_space::puts_api_row);
        for op in ops {
            if catalog_update.is_full() {
                return;
            }
            catalog_update.push(op);
        }
    }

    /// Reports that the catalog has all that this agent may register. The agent is not ready while
    /// a service of its config is denied.
    fn report_synced(&mut self, denied: Option<CommandRejected>) {
        let Some(why) = denied.map(|denied| denied.to_string()) else {
            self.context.readiness_gates.open(Gate::Registered);
            return self.context.status_board.clear(subject::REGISTRATION);
        };
        if self.sync.denials.is_new(&why) {
            tracing::error!(why, "cannot register a service");
        }
        self.context.status_board.set(subject::REGISTRATION, Level::Failed, why);
    }

    /// Adds the statuses that the catalog may not have to the command.
    fn add_statuses(&mut self, catalog_update: &mut CatalogUpdate, state: &State) {
        while !catalog_update.is_full() {
            let Some(id) = self.unsent.checks.pop_first() else { return };
            let Some(check) = self.local.check(&id) else { continue };
            let is_pending = self.local.pending.has_check(&id, check.def.service_id.as_ref());
            let op = if catalog_update.is_state_stale || is_pending {
                Some(check.report(&self.local.folded))
            } else {
                // A missing row is restored by the comparison, not by a report.
                state.check(&self.local.folded, &id).and(check_op(&self.local, check, state))
            };
            if let Some(op) = op {
                catalog_update.push(op);
                catalog_update.reported.insert(id);
            }
        }
    }
}
