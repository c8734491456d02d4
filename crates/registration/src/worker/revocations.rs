//! Discards the changes of clients whose permission was withdrawn while this agent was cut off.
//!
//! A change takes effect when the cluster gets it, so its permission must hold then. The changes of
//! other clients stay, also those of the same instance.

use std::collections::BTreeSet;
use std::time::Duration;

use remora_cluster::{Cluster, OwnToken, ProposeError};
use remora_lifecycle::{Level, subject};
use remora_model::Source;
use remora_state::State;

use super::Worker;
use super::pending::list_rows;
use crate::author::Permission;
use crate::catalog_update::{CatalogUpdate, Pending};
use crate::local_state::{Edit, Service};
use crate::pending_rows::{Row, Sent};
use crate::plan::LocalRequest;
use crate::reload::configure;
use crate::scope::LastComparison;

/// How long the status reports a discard. Nothing shows whether the changes are still wanted.
const REPORT_TIME: Duration = Duration::from_hours(1);

/// Returns the permissions that the leader no longer grants.
pub(super) async fn find_withdrawn(
    cluster: &Cluster,
    mut permissions: Vec<Permission>,
) -> Result<Vec<Permission>, ProposeError> {
    if permissions.is_empty() {
        return Ok(permissions);
    }
    permissions.dedup();
    let default_caller = cluster.own_token_caller(OwnToken::Default);
    let alternatives = |permission: &Permission| permission.alternatives(&default_caller);
    let asked: Vec<_> = permissions.iter().flat_map(alternatives).collect();
    let verdicts = cluster.check_permissions(&asked).await.map_err(|_| ProposeError::NoLeader)?;
    if verdicts.len() != asked.len() {
        return Err(ProposeError::NoLeader);
    }
    let mut verdicts = verdicts.into_iter();
    permissions.retain(|permission| {
        let own = verdicts.by_ref().take(alternatives(permission).len());
        own.filter(|holds| *holds).count() == 0
    });
    Ok(permissions)
}

impl Worker {
    /// Returns the permissions that the leader must confirm before a command is sent.
    pub(super) fn unconfirmed(&self, update: &CatalogUpdate, state: &State) -> Vec<Permission> {
        if update.has_pending_rows {
            return self.local.pending.permissions_in_flight().cloned().collect();
        }
        let changes = update
            .requests
            .iter()
            .filter(|pending| pending.is_unconfirmed && pending.may_be_kept());
        changes.filter_map(|pending| pending.permission(&self.local, state)).collect()
    }

    /// Keeps the content of an applied config, because a client can replace its services.
    pub(super) fn remember_config(&mut self, request: &LocalRequest) {
        if let LocalRequest::Configure(configured) = request {
            self.local.configured = configured.clone();
        }
    }

    /// Undoes the pending changes that rely on these permissions, in place of the outcome of their
    /// command. Results of TTL checks stay: they expire anyway.
    pub(super) fn discard_changes(&mut self, withdrawn: &[Permission]) {
        self.local.pending.finish(Sent::Failed);
        self.local.pending.drop_alternatives(withdrawn);
        let state = self.cluster.own_node_snapshot();
        let discarded = self.subjects_to_undo(withdrawn, &state);
        if discarded.is_empty() {
            return;
        }
        self.repeat_deregistrations(&discarded, &state);
        let subjects = self.subjects_to_undo(withdrawn, &state);
        let changes = self.local.pending.changes();
        let originals: Vec<_> =
            subjects.iter().map(|subject| changes.get(subject)?.original.clone()).collect();
        self.local.pending.discard(&subjects);
        for (subject, original) in subjects.iter().zip(originals) {
            match original.filter(|original| self.is_lost(original, &state)) {
                Some(original) => self.edit(*original),
                None => self.undo(subject, &state),
            }
        }
        let configured = self.local.configured.clone();
        for edit in configure(&self.local, &state, &configured).unwrap_or_default() {
            let changed = [Row::subjects(&edit, &self.local), Row::of(&edit, &self.local)].concat();
            if changed.iter().any(|row| subjects.contains(row)) {
                self.edit(edit);
            }
        }
        // The checks that were replaced or removed are only in the catalog now. It is trusted for one
        // comparison, as it is with a new disk.
        self.local.approved_checks.complete = false;
        self.sync.last = LastComparison::default();
        self.sync.is_dirty = true;
        self.persisted.touch();
        self.publish_pending();
        self.report_discard(&discarded);
    }

    /// Removes the instances again that a discarded registration has brought back. A revoked app may
    /// keep registering itself after an operator has removed it.
    fn repeat_deregistrations(&mut self, discarded: &BTreeSet<Row>, state: &State) {
        for subject in discarded {
            let change = self.local.pending.changes().get(subject);
            if let Row::Service(id) = subject
                && change.is_some_and(|change| change.follows_removal)
                && let Err(error) =
                    self.keep(&Pending::own(LocalRequest::Deregister(id.clone())), state)
            {
                tracing::warn!(instance = &**id, %error, "cannot repeat a pending deregistration");
            }
        }
    }

    fn subjects_to_undo(&self, withdrawn: &[Permission], state: &State) -> BTreeSet<Row> {
        let changes = self.local.pending.changes();
        let mut subjects = BTreeSet::new();
        for (subject, change) in changes {
            if change.is_withdrawn(withdrawn) {
                subjects.insert(subject.clone());
            }
        }
        // Without their instance, the changes of its checks cannot be sent. And an instance that returns
        // without the checks which were removed with it would count as healthy.
        for (subject, change) in changes {
            let Row::Check(id) = subject else { continue };
            let loses_instance = match &change.row {
                Row::Service(instance) => {
                    subjects.contains(&change.row)
                        && state.instance(&self.local.folded, instance).is_none()
                }
                _ => state.check(&self.local.folded, id).is_some_and(|check| {
                    check.def.service_id.is_some() && subjects.contains(&Row::of_check(&check.def))
                }),
            };
            if loses_instance {
                subjects.insert(subject.clone());
            }
        }
        subjects
    }

    /// Returns whether only this agent still knows a row. The next comparison then treats it like one that
    /// no client has touched: it registers it again, unless it was deregistered.
    fn is_lost(&self, original: &Edit, state: &State) -> bool {
        let node = &self.local.folded;
        match original {
            Edit::PutService(service) => state.instance(node, &service.def.id).is_none(),
            Edit::PutCheck(check) => {
                state.check(node, &check.def.id).is_none()
                    && check
                        .def
                        .service_id
                        .as_ref()
                        .is_none_or(|id| self.local.service(id).is_some())
            }
            Edit::RemoveService(_) | Edit::RemoveCheck(_) => false,
        }
    }

    /// Takes back what a client has registered. The next comparison adopts whatever the local state then
    /// lacks. What the catalog has too is not removed, because other clients may have changed its checks
    /// or reported to them.
    fn undo(&mut self, subject: &Row, state: &State) {
        match subject {
            Row::Service(id) => {
                let Some(service) = self.local.service(id) else { return };
                if let Some(row) = state.instance(&self.local.folded, id) {
                    self.edit(Edit::PutService(Service {
                        def: (*row.def).clone(),
                        source: row.source,
                    }));
                } else if service.source == Source::Api {
                    self.forget(Edit::RemoveService(id.clone()));
                }
            }
            Row::Check(id) => {
                let Some(check) = self.local.check(id) else { return };
                let is_in_catalog =
                    state.check(&self.local.folded, id).is_some_and(|row| *row.def == check.def);
                if check.source != Source::Config && !is_in_catalog {
                    self.forget(Edit::RemoveCheck(id.clone()));
                }
            }
            Row::Result(_) => {}
        }
    }

    /// Applies a removal to the local state. A check that was registered again without a change stays
    /// approved: no program is run on the catalog's word alone.
    fn forget(&mut self, removal: Edit) {
        let removed = Row::subjects(&removal, &self.local);
        let checks =
            self.local.checks().filter(|check| removed.contains(&Row::Check(check.def.id.clone())));
        let checks: Vec<_> = checks.map(|check| check.def.clone()).collect();
        self.edit(removal);
        checks.iter().for_each(|def| self.local.approved_checks.note(def));
    }

    fn report_discard(&self, subjects: &BTreeSet<Row>) {
        let text = format!(
            "discarding pending changes, because their client may no longer make them: {}. Make them \
             again with a valid token",
            list_rows(subjects)
        );
        tracing::warn!("{text}");
        let status_board = self.context.status_board.clone();
        // The age of the entry tells a waiting command whether it is concerned.
        status_board.clear(subject::DISCARDED);
        status_board.set(subject::DISCARDED, Level::Warning, text.clone());
        self.context.spawn_until_shutdown("discard report", async move {
            tokio::time::sleep(REPORT_TIME).await;
            if status_board.get(subject::DISCARDED).is_some_and(|entry| entry.text == text) {
                status_board.clear(subject::DISCARDED);
            }
        });
    }
}
