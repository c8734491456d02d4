//! Replaces the state by a backup, or by a survivor's state.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;

use remora_access::table_diff::puts;
use remora_model::{
    Feature, Folded, Index, LeaseId, NodeId, QueryId, Revision, Role, Source, lease_of_lock_key,
    limits,
};

use super::catalog::{remove_check, remove_instance, remove_node};
use super::change_set::ChangeSet;
use super::{acl, auth, members, node_ids, sessions};
use crate::State;
use crate::change::Change;
use crate::command::{AccessAfterRestore, CommandRejected, Outcome};
use crate::import_record::ImportRecord;
use crate::prepared_query::QueryRow;
use crate::rows::{ID_GAP, Key, LockDelay, SessionRow};
use crate::snapshot::backup::BackupError;
use crate::staging::{KeyBatch, KeyMemory, Piece, StagedKeys};

/// How far counters are advanced when the newest acknowledged writes may be lost, so that no
/// revision or index is assigned twice.
const REVISION_GAP: Revision = 1 << 20;
const INDEX_GAP: Index = 1 << 20;

pub(super) fn stage(
    change_set: &mut ChangeSet<'_>,
    id: u128,
    offset: u64,
    bytes: &Bytes,
) -> Result<Outcome, CommandRejected> {
    let now = change_set.stamp();
    let refused = |why: String| Err(CommandRejected::Restore(why));
    let begun = match &change_set.base().staging {
        Some(staging) if staging.id == id => staging.bytes,
        Some(other) if now.since(other.at) < limits::STAGING_IDLE && offset == 0 => {
            return refused(BackupError::InProgress.to_string());
        }
        _ => 0,
    };
    if offset != begun {
        return refused(format!("got the chunk at offset {offset}, expected offset {begun}"));
    }
    let max = change_set.base().size_limits();
    let room = max.snapshot.saturating_sub(change_set.base().size()).min(max.backup);
    if offset.saturating_add(bytes.len() as u64) > room {
        let why = format!("the backup is too large: the cluster has room for {room} bytes");
        return refused(why);
    }
    change_set.push(Change::Staged(Some(Piece { id, at: now, offset, bytes: bytes.clone() })));
    Ok(Outcome::Done)
}

pub(super) fn stage_keys(
    change_set: &mut ChangeSet<'_>,
    batch: &KeyBatch,
) -> Result<Outcome, CommandRejected> {
    let base = change_set.base();
    base.require_level(Feature::StagedKeys.level())?;
    let refused = |why: String| Err(CommandRejected::Restore(why));
    let staging = base.staged_under(batch.id).ok_or_else(nothing_staged)?;
    if batch.offset != staging.keys.len() as u64 {
        return refused(format!(
            "got the keys after {}, expected those after {}",
            batch.offset,
            staging.keys.len()
        ));
    }
    let added: u64 = batch.rows.iter().map(|(key, row)| base.staged_size(key, row)).sum();
    let usage = base.usage();
    let room = base.bounds_for(usage).map_or(u64::MAX, |bounds| bounds.restore_room(usage));
    let room = room.min(base.size_limits().snapshot.saturating_sub(base.size()));
    if usage.staged + added > room {
        return refused(format!("the backup is too large: the cluster has room for {room} bytes"));
    }
    let rows = batch
        .rows
        .iter()
        .map(|(key, row)| (key.clone(), base.shared_row(key, row).unwrap_or(row).clone()));
    let held = staging.key_memory.map_or(0, |memory| memory.held) + added;
    let memory = KeyMemory { held, pending: batch.pending };
    let staged = StagedKeys { at: change_set.stamp(), rows: rows.collect(), memory };
    change_set.push(Change::StagedKeys(Box::new(staged)));
    Ok(Outcome::Done)
}

fn nothing_staged() -> CommandRejected {
    CommandRejected::Restore("nothing was staged".to_owned())
}

pub(super) fn unstage(change_set: &mut ChangeSet<'_>, id: u128) -> Outcome {
    if change_set.base().staged_under(id).is_some() {
        change_set.push(Change::Staged(None));
    }
    Outcome::Done
}

/// Restores the staged backup as it is, without the safeguards of a replacement.
pub(super) fn restore(
    change_set: &mut ChangeSet<'_>,
    id: u128,
    lineage: u64,
) -> Result<Outcome, CommandRejected> {
    let backup = read_staged(change_set.base(), id)?;
    Ok(apply_backup(change_set, &backup, lineage, AccessAfterRestore::Backup))
}

pub(super) fn read_staged(base: &State, id: u128) -> Result<State, CommandRejected> {
    let staging = base.staged_under(id).ok_or_else(nothing_staged)?;
    let backup = staging.read(base).map_err(|error| CommandRejected::Restore(error.to_string()))?;
    base.require_level(backup.identity.level)?;
    Ok(backup)
}

/// Restores keys, leases and catalog entries that no agent runs from the backup. Members, settings
/// and the entries of the members' own agents stay as they are: those agents would correct them at
/// once.
pub(super) fn apply_backup(
    change_set: &mut ChangeSet<'_>,
    backup: &State,
    lineage: u64,
    access: AccessAfterRestore,
) -> Outcome {
    let base = change_set.base();
    let revision = base.revision.max(backup.revision) + 1;
    change_set.jump(base.index.max(backup.index) + 1, revision);
    let mut identity = base.identity.clone();
    (identity.lineage, identity.restored) = (lineage, revision);
    change_set.push(Change::Identity(identity));
    keys(change_set, base, backup);
    if access == AccessAfterRestore::Backup {
        auth::restore(change_set, base, backup);
        acl::restore(change_set, base, backup);
    }
    catalog(change_set, base, backup);
    queries(change_set, base, backup, access);
    sessions(change_set, base, backup);
    let import = import_record(base, backup, access);
    if base.import != import {
        change_set.push(Change::Imported(import));
    }
    change_set.push(Change::Rebased(revision));
    change_set.push(Change::Staged(None));
    Outcome::Restored { revision, keys: backup.keys.len() as u64 }
}

/// Returns the backup's record of the last import. A cluster that keeps its users and roles also keeps
/// the knowledge of which it has imported, or the next import would bring back the deleted ones.
fn import_record(
    base: &State,
    backup: &State,
    access: AccessAfterRestore,
) -> Option<Arc<ImportRecord>> {
    let Some(current) = base.import.as_ref().filter(|_| access == AccessAfterRestore::Current)
    else {
        return backup.import.clone();
    };
    let mut record = backup.import.clone().unwrap_or_default();
    let head = &mut Arc::make_mut(&mut record).head;
    head.users.extend(current.head.users.iter().cloned());
    head.roles.extend(current.head.roles.iter().cloned());
    Some(record)
}

fn keys(change_set: &mut ChangeSet<'_>, base: &State, backup: &State) {
    let stays = |id: LeaseId| keeps_a_lock(base, id);
    for lease in base.leases.keys().filter(|id| !backup.leases.contains_key(*id) && !stays(**id)) {
        change_set.push(Change::Lease(*lease, None));
    }
    for (id, lease) in backup.leases.iter().filter(|(id, _)| !stays(**id)) {
        change_set.push(Change::Lease(*id, Some(lease.clone())));
    }
    let is_lock = |key: &Key| base.keys.get(key).is_some_and(|row| stays(row.lease));
    for key in base.keys.keys().filter(|key| !backup.keys.contains_key(key) && !is_lock(key)) {
        change_set.push(Change::Key(key.clone(), None));
    }
    for (key, row) in backup.keys.iter().filter(|(key, _)| !is_lock(key)) {
        change_set.push(Change::Key(key.clone(), Some(row.clone())));
    }
}

/// Returns true if the lease is attached to lock keys only. A lease that also has other keys is
/// removed, so that its client learns that they are gone.
pub(super) fn keeps_a_lock(base: &State, id: LeaseId) -> bool {
    let mut keys = base.lease_keys(id).peekable();
    base.supports(Feature::RestoreKeepsLocks)
        && keys.peek().is_some()
        && keys.all(|key| lease_of_lock_key(key) == Some(id))
}

/// Restores the prepared queries and autopilot's settings. Queries whose session wasn't restored
/// are removed with it. User events aren't restored.
fn queries(
    change_set: &mut ChangeSet<'_>,
    base: &State,
    backup: &State,
    access: AccessAfterRestore,
) {
    // In a cluster that never had ACLs, the token of a query has lent nothing.
    let rows = if access == AccessAfterRestore::Current && !base.acl.is_untouched() {
        keep_queries_with_tokens(base, backup)
    } else {
        backup.queries.rows.clone()
    };
    change_set.replace_table(&base.queries.rows, &rows, Change::Query);
    if backup.autopilot.modified > 0 {
        change_set.push(Change::Autopilot(backup.autopilot.clone()));
    }
}

/// Returns the queries after a restore that keeps access control. A query lends the rights of its token
/// to every caller, so one that has a token on either side stays as it is, or stays deleted.
fn keep_queries_with_tokens(base: &State, backup: &State) -> OrdMap<QueryId, Arc<QueryRow>> {
    let mut rows = OrdMap::new();
    let mut names = BTreeSet::new();
    for row in base.queries() {
        let had_token = backup.query(row.def.id).is_some_and(|saved| !saved.def.token.is_empty());
        let loses_session = row.def.session.is_some_and(|id| backup.session(id).is_none());
        if (had_token || !row.def.token.is_empty()) && !loses_session {
            names.extend(row.def.is_named().then(|| row.def.name.to_ascii_lowercase()));
            rows.insert(row.def.id, row.clone());
        }
    }
    for row in backup.queries().filter(|row| row.def.token.is_empty()) {
        let is_name_taken =
            row.def.is_named() && names.contains(&row.def.name.to_ascii_lowercase());
        if !is_name_taken && !rows.contains_key(&row.def.id) {
            rows.insert(row.def.id, row.clone());
        }
    }
    rows
}

/// Restores the sessions with the locks that they hold. Sessions whose node wasn't restored end at
/// once.
fn sessions(change_set: &mut ChangeSet<'_>, base: &State, backup: &State) {
    for id in base.sessions.rows.keys().filter(|id| backup.session(**id).is_none()) {
        change_set.push(Change::Session(*id, None));
    }
    let with_locks = base.supports(Feature::RestoreKeepsLocks);
    let ended = base.sessions.delays.keys().filter(|key| backup.lock_delay(key).is_none());
    for key in ended.filter(|_| !with_locks) {
        change_set.push(Change::LockDelay(key.clone(), None));
    }
    change_set.extend(puts(&backup.sessions.rows, Change::Session));
    change_set.extend(puts(&backup.sessions.delays, Change::LockDelay));
    let state = change_set.state();
    let is_bound = |row: &&Arc<SessionRow>| sessions::check_bindings(state, &row.def).is_ok();
    let lost = state.sessions().filter(|row| !is_bound(row)).map(|row| row.def.id).collect();
    sessions::end(change_set, &lost);
    if with_locks {
        delay_lost_locks(change_set, base);
    }
}

/// Starts a lock delay for each key whose lock a session lost by the restore, because its holder
/// doesn't know that yet.
fn delay_lost_locks(change_set: &mut ChangeSet<'_>, base: &State) {
    let index = change_set.index();
    for session in base.sessions() {
        let Some(lasts) = session.def.delay() else { continue };
        for key in base.session_keys(session.def.id) {
            let holder = change_set.state().key(key).and_then(|row| row.holder());
            if holder != Some(session.def.id) {
                change_set.push(Change::LockDelay(key.clone(), Some(LockDelay { lasts, index })));
            }
        }
    }
}

fn catalog(change_set: &mut ChangeSet<'_>, base: &State, backup: &State) {
    let live = |name: &Folded| {
        let agent = base.catalog.nodes.get(name).and_then(|node| node.row.def.agent);
        agent.is_some_and(|agent| base.members.contains_key(&agent))
    };
    for name in base.catalog.nodes.keys().filter(|name| !live(name)) {
        remove_node(change_set, name);
    }
    for name in base.catalog.nodes.keys().filter(|name| live(name)) {
        clear(change_set, base, backup, name);
    }
    for (name, node) in backup.catalog.nodes.iter() {
        let alive = live(name);
        if !alive && node.row.def.agent.is_some() {
            // The node's agent isn't a member here. Once it joins, it registers its services
            // itself.
            continue;
        }
        if !alive {
            let row = node_ids::restored(base, &node.row, live);
            change_set.push(Change::Node(name.clone(), Some(row)));
        }
        let theirs = |source: Source| !alive || source == Source::Catalog;
        for key in backup.catalog.instances_on(name) {
            let row = backup.instance(name, &key.id).cloned();
            if row.as_ref().is_some_and(|row| theirs(row.source)) {
                change_set.push(Change::Instance(key, row));
            }
        }
        for key in backup.catalog.checks_on(name) {
            let row = backup.check(name, &key.id).cloned();
            if row.as_ref().is_some_and(|row| theirs(row.source)) {
                change_set.push(Change::Check(key, row));
            }
        }
    }
}

/// Removes the entries that clients added to a member's node, unless the backup has them, too. The
/// node's agent doesn't manage them.
fn clear(change_set: &mut ChangeSet<'_>, base: &State, backup: &State, node: &Folded) {
    let stays = |then: Option<Source>| then == Some(Source::Catalog);
    for row in base.instances_on_node(node).filter(|row| row.source == Source::Catalog) {
        if !stays(backup.instance(node, &row.def.id).map(|row| row.source)) {
            remove_instance(change_set, node, &row.def.id);
        }
    }
    for row in base.checks_on_node(node).filter(|row| row.source == Source::Catalog) {
        if !stays(backup.check(node, &row.def.id).map(|row| row.source)) {
            remove_check(change_set, node, &row.def.id);
        }
    }
}

/// Recovers with fixed gaps, for want of the floor of a replacement.
pub(super) fn recover(
    change_set: &mut ChangeSet<'_>,
    survivor: NodeId,
    lineage: u64,
) -> Result<Outcome, CommandRejected> {
    let base = change_set.base();
    let next = (base.index + INDEX_GAP, base.revision + REVISION_GAP);
    recover_at(change_set, survivor, lineage, next, 0)
}

/// Makes one server the only one, with the state that it has. All other servers are removed from
/// the members.
pub(super) fn recover_at(
    change_set: &mut ChangeSet<'_>,
    survivor: NodeId,
    lineage: u64,
    (index, revision): (Index, Revision),
    min_next_node: u64,
) -> Result<Outcome, CommandRejected> {
    let base = change_set.base();
    if base.members.get(&survivor).is_none_or(|member| member.role != Role::Server) {
        return Err(CommandRejected::NoMember(survivor));
    }
    change_set.jump(index, revision);
    let lost = base.servers().filter(|m| m.id != survivor);
    for member in lost {
        members::remove(change_set, member.id)?;
    }
    let mut identity = base.identity.clone();
    (identity.lineage, identity.restored) = (lineage, revision);
    identity.next_node = min_next_node.max(identity.next_node + ID_GAP);
    change_set.push(Change::Identity(identity));
    // Ended sessions change their keys, which must be part of the history that starts now.
    sessions::end_invalidated(change_set);
    change_set.push(Change::Rebased(revision));
    Ok(Outcome::Restored { revision, keys: base.keys.len() as u64 })
}
