//! Discards the changes of clients whose permission was withdrawn while this agent was cut off.
//!
//! After an outage, the connection is back before the replica has caught up. So a command with such
//! changes first waits for the leader's ACLs. Other commands need only the connection.

use std::collections::BTreeSet;
use std::time::SystemTime;

use remora_cluster::{Cluster, OwnToken, ProposeError, ReadError};
use remora_model::Source;
use remora_state::{Outcome, State};

use super::Worker;
use crate::author::{Permission, Rights};
use crate::catalog_update::{CatalogUpdate, Pending};
use crate::local_state::Edit;
use crate::pending_rows::Row;
use crate::plan::LocalRequest;
use crate::reload::configure;
use crate::scope::LastComparison;

fn rights<'a>(cluster: &'a Cluster, state: &'a State) -> Rights<'a> {
    Rights {
        state,
        node: cluster.name().as_str(),
        default_caller: cluster.own_token_caller(OwnToken::Default),
        now: SystemTime::now(),
    }
}

/// Judges the permissions by the leader's ACLs. Returns `Outcome::Done` if all still hold, and
/// `ProposeError::NotSynced` if there is a leader, but this agent cannot catch up with it.
pub(super) async fn confirm(
    cluster: &Cluster,
    permissions: &[Permission],
) -> Result<Outcome, ProposeError> {
    if permissions.is_empty() {
        return Ok(Outcome::Done);
    }
    let state = cluster.read_own_node().await.map_err(|error| match error {
        ReadError::NotSynced => ProposeError::NotSynced,
        _ => ProposeError::NoLeader,
    })?;
    let rights = rights(cluster, &state);
    Ok(match permissions.iter().try_for_each(|permission| rights.check(permission)) {
        Ok(()) => Outcome::Done,
        Err(denied) => Outcome::Refused(denied.into()),
    })
}

impl Worker {
    /// Returns the permission on which a request relies, unless it is the agent's own.
    pub(super) fn permission_for(&self, pending: &Pending, state: &State) -> Option<Permission> {
        let author = pending.author.as_ref()?;
        Some(rights(&self.cluster, state).permission_for(author, &pending.request, &self.local))
    }

    /// Returns the permissions that [`confirm`] must judge before a command is sent. A new request
    /// needs that too while the agent is cut off: its command is in flight when the connection returns.
    pub(super) fn unconfirmed(&self, update: &CatalogUpdate, state: &State) -> Vec<Permission> {
        if update.has_pending_rows {
            return self.local.pending.permissions_in_flight().cloned().collect();
        }
        if self.cluster.cluster_status().leader.is_some() {
            return Vec::new();
        }
        let changes = update.requests.iter().filter(|pending| pending.may_be_kept());
        changes.filter_map(|pending| self.permission_for(pending, state)).collect()
    }

    /// Keeps the content of an applied config, because a client can replace its services.
    pub(super) fn remember_config(&mut self, request: &LocalRequest) {
        if let LocalRequest::Configure(configured) = request {
            self.local.configured = configured.clone();
        }
    }

    /// Returns the pending rows that rely on a withdrawn permission. The state must be current: an
    /// older one may lack a valid token.
    pub(super) fn withdrawn_rows(&self, state: &State) -> BTreeSet<Row> {
        let rights = rights(&self.cluster, state);
        let mut withdrawn = BTreeSet::new();
        for (row, permissions) in self.local.pending.permissions() {
            if permissions.iter().any(|permission| rights.check(permission).is_err()) {
                withdrawn.insert(row.clone());
            }
        }
        // An instance that returns without its checks would count as healthy.
        let checks = state.checks_on_node(&self.local.folded);
        let of_withdrawn = checks.filter(|check| withdrawn.contains(&Row::of_check(&check.def)));
        let removals: Vec<Row> =
            of_withdrawn.map(|check| Row::Check(check.def.id.clone())).collect();
        withdrawn
            .extend(removals.into_iter().filter(|row| self.local.pending.rows().contains(row)));
        withdrawn
    }

    /// Gives the rows of the config their definitions back, and leaves the others to the next
    /// comparison, which adopts what the catalog has. Results of TTL checks stay: they expire anyway.
    pub(super) fn discard(&mut self, rows: &BTreeSet<Row>, state: &State) {
        self.local.pending.remove(rows);
        for row in rows {
            match row {
                Row::Service(id) => {
                    if self.local.service(id).is_some_and(|it| it.source == Source::Api) {
                        self.forget(Edit::RemoveService(id.clone()), row);
                    }
                }
                Row::Check(id) => {
                    if self.local.check(id).is_some_and(|it| it.source != Source::Config) {
                        self.forget(Edit::RemoveCheck(id.clone()), row);
                    }
                }
                Row::Result(_) => {}
            }
        }
        let configured = self.local.configured.clone();
        for edit in configure(&self.local, state, &configured).unwrap_or_default() {
            // The pending changes of other clients stay.
            if !self.local.pending.has_edit(&edit, &self.local) {
                self.edit(edit);
            }
        }
        tracing::warn!(
            changes = Vec::from_iter(rows.iter().map(Row::to_string)).join(", "),
            "discarding pending changes, because their client may no longer make them. Make them \
             again with a valid token"
        );
        // The checks that were replaced or removed are only in the catalog now. It is trusted for one
        // comparison, as it is with a new disk.
        self.local.approved_checks.complete = false;
        self.sync.last = LastComparison::default();
        self.sync.is_dirty = true;
        self.persisted.touch();
    }

    /// Removes a row from the local state. A check that was registered again without a change stays
    /// approved: no program is run on the catalog's word alone.
    fn forget(&mut self, removal: Edit, row: &Row) {
        let checks = self.local.checks().filter(|check| Row::of_check(&check.def) == *row);
        let checks: Vec<_> = checks.map(|check| check.def.clone()).collect();
        self.edit(removal);
        checks.iter().for_each(|def| self.local.approved_checks.note(def));
    }
}
