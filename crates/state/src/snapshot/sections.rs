//! The sections of a snapshot.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use serde::de::DeserializeOwned;

use remora_access::{AclChange, UserChange};
use remora_model::{Folded, Index, Member, NodeId, Revision, TokenId};

use super::format::{SectionWriter, SnapshotError};
use super::head::Head;
use super::history_rows::{CurrentVersions, HistoryLoader, kept_rows};
use crate::State;
use crate::autopilot::AutopilotRow;
use crate::catalog::row_table::OnNode;
use crate::claims::NameChange;
use crate::import_record::ImportRecord;
use crate::links::LinkChange;
use crate::mvcc::history::History;
use crate::mvcc::key_table::Keys;
use crate::mvcc::recent_revisions::RecentRevisions;
use crate::prepared_query::QueryRow;
use crate::rows::{CheckKey, InstanceKey, Key, KeyRow, LockDelay, SessionRow, Tombstone};
use crate::scope::SnapshotScope;
use crate::staging::{Piece, Staging};
use crate::topic::Touch;

const HEAD: u8 = 1;
const MEMBERS: u8 = 2;
const KEYS: u8 = 3;
const TOMBSTONES: u8 = 4;
const LEASES: u8 = 5;
const NODES: u8 = 6;
const INSTANCES: u8 = 7;
const CHECKS: u8 = 8;
/// Indexes can't be derived from the rows, because the rows that advanced them may have been
/// removed.
const NODE_INDEXES: u8 = 9;
const SERVICE_INDEXES: u8 = 10;
const ALARMS: u8 = 11;
/// Users and roles, and whether they are enabled. Absent if none was ever created.
const ACCOUNTS: u8 = 12;
const SESSIONS: u8 = 13;
const LOCK_DELAYS: u8 = 14;
const QUERIES: u8 = 15;
const EVENTS: u8 = 16;
/// Absent if the settings were never changed.
const AUTOPILOT: u8 = 17;
/// Policies, roles and tokens, and whether they are enabled. Absent if none was ever created.
const ACL: u8 = 18;
const LOST_MEMBERS: u8 = 19;
/// Absent if no edge has policies.
const MEMBER_POLICIES: u8 = 20;
/// Claims of names, and the service limits of members. Absent below feature level 4.
const NAMES: u8 = 21;
/// The links with their catalogs. Absent below feature level 6.
const LINKS: u8 = 22;
/// Both are absent below feature level 7.
const CAPACITIES: u8 = 23;
const DATACENTER: u8 = 24;
/// Absent below feature level 8.
const MAJORITY_CAPACITY: u8 = 25;
/// Absent if the agents' CA was never rotated.
const ROTATION: u8 = 26;
/// Both are absent below feature level 9. A new kind of row gets its own section, because earlier releases skip
/// that, while they would take a backup with an unknown row in `NAMES` for damaged.
const MEMBERS_BY_POLICY: u8 = 27;
const LAST_IMPORT: u8 = 28;
/// The server part starts here.
const HISTORY: u8 = 128;
/// The versions that a compaction kept. They aren't part of the log, so they have a section of
/// their own.
const KEPT: u8 = 129;
/// The events of past revisions, one by one.
const PAST: u8 = 130;
const TOKENS: u8 = 131;
/// The pieces of a backup that is being restored.
const STAGED: u8 = 132;
const PASSWORDS: u8 = 133;
const SECRETS: u8 = 134;
/// Absent if no join token has policies.
const TOKEN_POLICIES: u8 = 135;
/// Absent if no join token limits services.
const TOKEN_SERVICES: u8 = 136;
/// The record of the last import, and its list of keys. Absent if nothing was imported.
const IMPORT: u8 = 137;
const IMPORT_OWN_KEYS: u8 = 138;
/// Both are absent below feature level 5.
const MEMBER_TOKENS: u8 = 139;
const TRACKED_TOKENS: u8 = 140;
/// All four are absent below feature level 7.
const LOST_AT: u8 = 141;
const EXCLUSIONS: u8 = 142;
const TOKEN_INDEXES: u8 = 143;
const IMPORTED_TOKENS: u8 = 144;
/// Both are absent below feature level 8.
const TOKEN_NAMES: u8 = 145;
const FORMER_SERVERS: u8 = 146;
/// Absent until a backup was saved at feature level 8.
const LAST_BACKUP: u8 = 147;
/// All five are absent below feature level 9.
const TOKEN_SERVERS: u8 = 148;
const TOKENS_BY_POLICY: u8 = 149;
const APPS_ENDED: u8 = 150;
const LEFT_BEHIND: u8 = 151;
const EXCLUDED_TOKENS: u8 = 152;
/// The keys of a backup that is being restored, and their memory. Absent below feature level 9.
const STAGED_KEYS: u8 = 153;
const STAGED_MEMORY: u8 = 154;

/// Writes every row of a part of the state.
pub(super) fn write(
    state: &State,
    part: SnapshotScope,
    out: &mut SectionWriter<'_>,
) -> Result<(), ()> {
    out.row(HEAD, &Head::of(state))?;
    state.members.iter().try_for_each(|row| out.row(MEMBERS, &row))?;
    state.lost.iter().try_for_each(|row| out.row(LOST_MEMBERS, &row))?;
    // The keys of an agent with policies are not part of its view.
    if state.holds_all_keys() {
        state.keys.iter().try_for_each(|row| out.row(KEYS, &row))?;
        state.tombstones.iter().try_for_each(|row| out.row(TOMBSTONES, &row))?;
    }
    state.leases.iter().try_for_each(|row| out.row(LEASES, &row))?;
    let catalog = &state.catalog;
    catalog.nodes.iter().try_for_each(|(name, node)| out.row(NODES, &(name, &node.row)))?;
    let mut instances = catalog.instances.iter();
    instances.try_for_each(|instance| out.row(INSTANCES, &(instance.key(), &instance.row)))?;
    catalog.checks.iter().try_for_each(|row| out.row(CHECKS, &(row.key(), row)))?;
    // A view has the servers' indexes only for the nodes and services that it holds completely.
    let mut nodes = catalog.nodes.iter().filter(|_| state.holds_catalog());
    nodes.try_for_each(|(name, node)| out.row(NODE_INDEXES, &(name, node.indexes())))?;
    let mut services =
        catalog.services.iter().filter(|(name, _)| state.holds_service(name.as_str()));
    services.try_for_each(|(name, entry)| out.row(SERVICE_INDEXES, &(name, entry.indexes())))?;
    state.alarms.iter().try_for_each(|row| out.row(ALARMS, &row))?;
    state.sessions.rows.values().try_for_each(|row| out.row(SESSIONS, row))?;
    state.sessions.delays.iter().try_for_each(|row| out.row(LOCK_DELAYS, &row))?;
    if !state.accounts.are_untouched() {
        state.accounts.rows().try_for_each(|row| out.row(ACCOUNTS, &row))?;
    }
    state.queries.rows.values().try_for_each(|row| out.row(QUERIES, row))?;
    state.events.iter().try_for_each(|row| out.row(EVENTS, &row))?;
    if state.autopilot.modified > 0 {
        out.row(AUTOPILOT, &state.autopilot)?;
    }
    if !state.acl.is_untouched() {
        let kind = |row: &AclChange| {
            if matches!(row, AclChange::LastImport(_)) { LAST_IMPORT } else { ACL }
        };
        state.acl.rows().try_for_each(|row| out.row(kind(&row), &row))?;
    }
    state.member_policies.iter().try_for_each(|row| out.row(MEMBER_POLICIES, &row))?;
    state.names.shared_rows().try_for_each(|row| out.row(NAMES, &row))?;
    for (name, link) in &state.links {
        state.link_rows(name, link).try_for_each(|row| out.row(LINKS, &(name, row)))?;
    }
    state.capacities.iter().try_for_each(|row| out.row(CAPACITIES, &row))?;
    state.datacenter.iter().try_for_each(|name| out.row(DATACENTER, name))?;
    state.majority_capacity.iter().try_for_each(|row| out.row(MAJORITY_CAPACITY, row))?;
    state.rotation.rows().try_for_each(|row| out.row(ROTATION, &row))?;
    state.names.members_by_policy.iter().try_for_each(|row| out.row(MEMBERS_BY_POLICY, &row))?;
    match (part, &state.history) {
        (SnapshotScope::Server, Some(history)) => {
            write_history(state, history, out)?;
            state.tokens.iter().try_for_each(|row| out.row(TOKENS, &row))?;
            state.token_policies.iter().try_for_each(|row| out.row(TOKEN_POLICIES, &row))?;
            state.names.token_services.iter().try_for_each(|row| out.row(TOKEN_SERVICES, &row))?;
            state.names.member_tokens.iter().try_for_each(|row| out.row(MEMBER_TOKENS, &row))?;
            state.names.tracked_tokens.iter().try_for_each(|id| out.row(TRACKED_TOKENS, id))?;
            state.names.lost_at.iter().try_for_each(|row| out.row(LOST_AT, &row))?;
            state.names.exclusions.iter().try_for_each(|row| out.row(EXCLUSIONS, &row))?;
            state.names.token_indexes.iter().try_for_each(|row| out.row(TOKEN_INDEXES, &row))?;
            state.imported_tokens.iter().try_for_each(|row| out.row(IMPORTED_TOKENS, &row))?;
            state.names.token_names.iter().try_for_each(|row| out.row(TOKEN_NAMES, &row))?;
            state.names.former_servers.iter().try_for_each(|row| out.row(FORMER_SERVERS, &row))?;
            state.last_backup.iter().try_for_each(|time| out.row(LAST_BACKUP, time))?;
            state.names.token_servers.iter().try_for_each(|row| out.row(TOKEN_SERVERS, &row))?;
            state.names.tokens_by_policy.iter().try_for_each(|id| out.row(TOKENS_BY_POLICY, id))?;
            state.names.apps_ended.iter().try_for_each(|id| out.row(APPS_ENDED, id))?;
            state.names.tokens_left_behind.iter().try_for_each(|row| out.row(LEFT_BEHIND, &row))?;
            state
                .names
                .excluded_tokens
                .iter()
                .try_for_each(|row| out.row(EXCLUDED_TOKENS, &row))?;
            if let Some(record) = &state.import {
                out.row(IMPORT, &record.head)?;
                record.own_keys.iter().try_for_each(|key| out.row(IMPORT_OWN_KEYS, key))?;
            }
            state.passwords.iter().try_for_each(|row| out.row(PASSWORDS, &row))?;
            state.secrets.iter().try_for_each(|row| out.row(SECRETS, &row))
        }
        _ => Ok(()),
    }
}

/// Writes a key that the state does not have.
pub(super) fn write_key(row: &(Key, KeyRow), out: &mut SectionWriter<'_>) -> Result<(), ()> {
    out.row(KEYS, row)
}

fn write_history(state: &State, history: &History, out: &mut SectionWriter<'_>) -> Result<(), ()> {
    out.row(HISTORY, &(history.compacted, history.previous_compaction))?;
    if let Some(Staging { id, at, pieces, keys, key_memory, .. }) = &state.staging {
        for (offset, bytes) in pieces {
            let piece = Piece { id: *id, at: *at, offset: *offset, bytes: bytes.clone() };
            out.row(STAGED, &piece)?;
        }
        // First, so that a decoder whose limit they exceed stops before it has read the keys.
        key_memory.iter().try_for_each(|row| out.row(STAGED_MEMORY, row))?;
        keys.iter().try_for_each(|row| out.row(STAGED_KEYS, &row))?;
    }
    let currents = CurrentVersions::of(&state.keys, history);
    kept_rows(&state.keys, history).try_for_each(|row| out.row(KEPT, &row))?;
    for (revision, log) in history.from(Revision::MIN) {
        for version in log.events.iter() {
            out.row(PAST, &(revision, log.at, &version.key, currents.stored(version)))?;
        }
    }
    Ok(())
}

/// Why a section's rows can't be loaded.
pub enum RowError {
    Malformed(String),
    DanglingRow(Revision),
}

/// The rows that were only counted, and not kept.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counted {
    pub keys: u64,
    pub leases: u64,
    pub nodes: u64,
    pub instances: u64,
    pub checks: u64,
    /// In bytes of the quota.
    pub charge: u64,
}

impl Counted {
    pub fn add(&mut self, state: &State) {
        self.keys += state.keys.len() as u64;
        self.leases += state.leases.len() as u64;
        self.nodes += state.catalog.nodes.len() as u64;
        self.instances += state.catalog.instances.len() as u64;
        self.checks += state.catalog.checks.len() as u64;
        self.charge += state.usage().charge();
    }
}

/// A state under construction.
#[derive(Default)]
pub struct Tables {
    state: State,
    head: Option<Head>,
    history: Option<HistoryLoader>,
    import: Option<ImportRecord>,
    /// Old versions, tombstones and a staged backup are left out.
    pub only_live: bool,
    /// Set if the state keeps only its head, its members and its capacity.
    pub counted: Option<Counted>,
    counted_services: BTreeSet<Folded>,
    /// The footprint is in bytes of the quota.
    pub is_charged: bool,
    /// The keys of the state that this one will replace. Equal rows are shared with it.
    pub old_keys: Keys,
    /// Keys without this prefix are only counted, in `skipped_keys`.
    pub key_prefix: Key,
    pub skipped_keys: u64,
    /// The values of those rows, which take no further memory.
    shared_bytes: u64,
}

impl Tables {
    /// Returns the memory of what was read so far.
    pub fn footprint(&self) -> u64 {
        let versions = self.history.as_ref().map_or(0, |it| self.state.old_versions(&it.history));
        let usage = self.state.usage();
        let size = if self.is_charged { usage.charge() } else { usage.total() + versions };
        (size + self.counted.map_or(0, |counted| counted.charge)).saturating_sub(self.shared_bytes)
    }

    /// Reads the rows of one section. Unknown kinds come from a later release, and are ignored.
    pub fn take(&mut self, kind: u8, part: SnapshotScope, rows: &[u8]) -> Result<(), RowError> {
        let Some(mut counted) = self.counted else { return self.keep(kind, part, rows) };
        match kind {
            HEAD | MEMBERS | MAJORITY_CAPACITY | HISTORY => self.keep(kind, part, rows),
            KEYS | LEASES | SESSIONS | NODES | INSTANCES | CHECKS | QUERIES | ACL | ACCOUNTS => {
                // The section gets a state of its own, which is dropped at once.
                let kept = std::mem::take(&mut self.state);
                self.keep(kind, part, rows)?;
                let mut section = std::mem::replace(&mut self.state, kept);
                self.keep_new_services(&mut section);
                counted.add(&section);
                self.counted = Some(counted);
                Ok(())
            }
            LINKS => {
                let mut section = State::default();
                each(rows, |(_, row): (Arc<str>, LinkChange)| section.catalog.load_linked(row))?;
                self.keep_new_services(&mut section);
                counted.charge += section.usage().charge();
                self.counted = Some(counted);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// The instances of a service may be in any number of sections, and it must count only once.
    fn keep_new_services(&mut self, section: &mut State) {
        let names: Vec<Folded> = section.catalog.services.keys().cloned().collect();
        for name in names.into_iter().filter(|name| !self.counted_services.insert(name.clone())) {
            section.catalog.services.remove(&name);
        }
    }

    fn keep(&mut self, kind: u8, part: SnapshotScope, rows: &[u8]) -> Result<(), RowError> {
        let state = &mut self.state;
        match kind {
            TOMBSTONES | KEPT | PAST | STAGED | STAGED_KEYS | STAGED_MEMORY if self.only_live => {
                Ok(())
            }
            HEAD => each(rows, |head: Head| self.head = Some(head)),
            MEMBERS => each(rows, |(id, row): (NodeId, Arc<Member>)| {
                state.members.insert(id, row);
                state.index_agent(id);
            }),
            LOST_MEMBERS => each(rows, |(id, row): (NodeId, Arc<Member>)| {
                state.lost.insert(id, row);
                state.index_agent(id);
            }),
            KEYS => each(rows, |(key, row): (Key, Arc<KeyRow>)| {
                if !key.starts_with(&self.key_prefix) {
                    self.skipped_keys += 1;
                    return;
                }
                let shared = self.old_keys.get(&key).filter(|old| **old == row);
                self.shared_bytes += shared.map_or(0, |old| old.value.len() as u64);
                state.put_key(&key, Some(shared.unwrap_or(&row)));
            }),
            TOMBSTONES => each(rows, |(key, row): (Key, Tombstone)| state.add_tombstone(&key, row)),
            LEASES => load(rows, &mut state.leases),
            NODES => {
                each(rows, |(name, row)| state.catalog.load_node(state.shared_name(&name), row))
            }
            INSTANCES => each(rows, |(_, row): (InstanceKey, _)| state.catalog.load_instance(row)),
            CHECKS => each(rows, |(_, row): (CheckKey, _)| state.catalog.load_check(row)),
            NODE_INDEXES => each(rows, |(name, indexes): (Folded, [Index; 2])| {
                state.catalog.load_node_indexes(&name, indexes);
            }),
            SERVICE_INDEXES => each(rows, |(name, indexes): (Folded, [Index; 3])| {
                state.catalog.load_service_indexes(&name, indexes);
            }),
            ALARMS => load(rows, &mut state.alarms),
            SESSIONS => each(rows, |row: Arc<SessionRow>| {
                // A state under construction has no subscribers to wake.
                state.sessions.apply_session(row.def.id, Some(&row), &mut Touch::default());
            }),
            LOCK_DELAYS => each(rows, |(key, delay): (Key, LockDelay)| {
                state.sessions.apply_delay(&key, Some(delay));
            }),
            QUERIES => each(rows, |row: Arc<QueryRow>| {
                state.queries.apply_query(row.def.id, Some(&row), &mut Touch::default());
            }),
            EVENTS => load(rows, &mut state.events),
            AUTOPILOT => each(rows, |row: AutopilotRow| state.autopilot = row),
            ACCOUNTS => each(rows, |row: UserChange| state.accounts.apply_change(&row)),
            ACL | LAST_IMPORT => each(rows, |row: AclChange| state.acl.apply_change(&row)),
            MEMBER_POLICIES => load(rows, &mut state.member_policies),
            NAMES => each(rows, |row: NameChange| state.names.apply(&row, &mut Touch::default())),
            LINKS => each(rows, |(name, row): (Arc<str>, LinkChange)| state.load_link(&name, row)),
            DATACENTER => each(rows, |name| state.datacenter = Some(name)),
            CAPACITIES => each(rows, |(server, row)| state.put_capacity(server, Some(row))),
            MAJORITY_CAPACITY => each(rows, |row| state.majority_capacity = Some(row)),
            ROTATION => each(rows, |row| state.rotation.apply(&row)),
            MEMBERS_BY_POLICY => load(rows, &mut state.names.members_by_policy),
            HISTORY.. if part == SnapshotScope::Server => self.take_server_part(kind, rows),
            _ => Ok(()),
        }
    }

    /// Reads a section that only servers have.
    fn take_server_part(&mut self, kind: u8, rows: &[u8]) -> Result<(), RowError> {
        match kind {
            SECRETS => load(rows, &mut self.state.secrets),
            IMPORTED_TOKENS => load(rows, &mut self.state.imported_tokens),
            PASSWORDS => load(rows, &mut self.state.passwords),
            TOKENS => load(rows, &mut self.state.tokens),
            TOKEN_POLICIES => load(rows, &mut self.state.token_policies),
            TOKEN_SERVICES => load(rows, &mut self.state.names.token_services),
            MEMBER_TOKENS => load(rows, &mut self.state.names.member_tokens),
            TRACKED_TOKENS => each(rows, |id: TokenId| {
                self.state.names.tracked_tokens.insert(id);
            }),
            LOST_AT => load(rows, &mut self.state.names.lost_at),
            EXCLUSIONS => load(rows, &mut self.state.names.exclusions),
            TOKEN_INDEXES => load(rows, &mut self.state.names.token_indexes),
            TOKEN_NAMES => load(rows, &mut self.state.names.token_names),
            FORMER_SERVERS => load(rows, &mut self.state.names.former_servers),
            TOKEN_SERVERS => load(rows, &mut self.state.names.token_servers),
            TOKENS_BY_POLICY => each(rows, |id: TokenId| {
                self.state.names.tokens_by_policy.insert(id);
            }),
            APPS_ENDED => each(rows, |id: NodeId| {
                self.state.names.apps_ended.insert(id);
            }),
            LEFT_BEHIND => load(rows, &mut self.state.names.tokens_left_behind),
            EXCLUDED_TOKENS => load(rows, &mut self.state.names.excluded_tokens),
            LAST_BACKUP => each(rows, |time| self.state.last_backup = Some(time)),
            IMPORT => each(rows, |head| self.import.get_or_insert_default().head = head),
            IMPORT_OWN_KEYS => each(rows, |key: Key| {
                self.import.get_or_insert_default().own_keys.insert(key);
            }),
            HISTORY => each(rows, |(compacted, before)| {
                self.history = Some(HistoryLoader::new(History::compacted_to(compacted, before)));
            }),
            STAGED => each(rows, |piece: Piece| self.state.apply_piece(&piece)),
            STAGED_KEYS => each(rows, |(key, row): (Key, Arc<KeyRow>)| {
                let shared = self.state.shared_row(&key, &row).cloned();
                if let Some(staging) = &mut self.state.staging {
                    staging.add_key(&key, &shared.unwrap_or(row));
                }
            }),
            STAGED_MEMORY => each(rows, |memory| {
                self.state.staging.iter_mut().for_each(|staging| staging.key_memory = Some(memory));
            }),
            _ => self.take_history(kind, rows),
        }
    }

    fn take_history(&mut self, kind: u8, rows: &[u8]) -> Result<(), RowError> {
        let Some(history) = &mut self.history else {
            return Err(RowError::Malformed("it comes before the history's header".to_owned()));
        };
        match kind {
            KEPT => try_each(rows, |row| history.take_kept(&self.state.keys, row)),
            PAST => try_each(rows, |row| history.take_event(&self.state.keys, row)),
            _ => Ok(()),
        }
    }

    pub fn finish(self, part: SnapshotScope) -> Result<State, SnapshotError> {
        let Tables { mut state, head, history, import, .. } = self;
        head.ok_or(SnapshotError::Missing("shared"))?.apply_to(&mut state);
        state.history = history.map(HistoryLoader::finish);
        state.import = import.map(Arc::new);
        if part == SnapshotScope::Server && state.history.is_none() {
            return Err(SnapshotError::Missing("server"));
        }
        state.recent = RecentRevisions::after(state.revision);
        Ok(state)
    }
}

/// Reads the rows of a table from which nothing is derived.
fn load<K: Ord + Clone + DeserializeOwned, V: Clone + DeserializeOwned>(
    rows: &[u8],
    table: &mut OrdMap<K, V>,
) -> Result<(), RowError> {
    each(rows, |(key, row): (K, V)| _ = table.insert(key, row))
}

fn each<T: DeserializeOwned>(rows: &[u8], mut take: impl FnMut(T)) -> Result<(), RowError> {
    try_each(rows, |row| {
        take(row);
        Ok(())
    })
}

fn try_each<T: DeserializeOwned>(
    mut rows: &[u8],
    mut take: impl FnMut(T) -> Result<(), RowError>,
) -> Result<(), RowError> {
    while !rows.is_empty() {
        let (row, rest) = postcard::take_from_bytes(rows)
            .map_err(|error| RowError::Malformed(error.to_string()))?;
        take(row)?;
        rows = rest;
    }
    Ok(())
}
