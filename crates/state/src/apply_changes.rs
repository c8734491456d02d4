//! Applies changes to a state: the only code that mutates it.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};

use remora_access::table_diff::put_row;
use remora_model::{Feature, NodeId, Revision, Role};

use super::State;
use super::change::{Change, Changes};
use super::footprint;
use super::held_keys::HeldRanges;
use super::key_diff::KeyDiff;
use super::mvcc::history::{History, HistoryEvent, KeyEvent};
use super::mvcc::key_table::KeyVersion;
use super::mvcc::quota_usage;
use super::mvcc::recent_revisions::RecentRevisions;
use super::mvcc::revision_log::KeyWrite;
use super::rows::{Key, KeyRow, Tombstone, unshared};
use super::snapshot::head::Head;
use super::staging::{Piece, StagedKeys, Staging};
use super::topic::{Topic, Touch};
use super::view::ViewChanges;

impl State {
    /// Applies the changes of one log entry and returns the topics that they touched. Servers and
    /// edges share this code. Entries must come in log order.
    pub fn apply_changes(&mut self, changes: &Changes) -> BTreeSet<Topic> {
        if cfg!(debug_assertions) {
            self.assert_precedes(changes);
        }
        let before = self.index;
        self.applied = changes.applied;
        self.stamp = changes.stamp;
        self.index = changes.index;
        self.revision = changes.revision;
        let mut touch = Touch::at(changes.index);
        let rebased = changes.rows.iter().any(|row| matches!(row, Change::Rebased(_)));
        let is_logged = self.history.is_some() && !rebased;
        if self.history.is_none() && !rebased {
            self.push_recent(changes);
        }
        let mut writes = Vec::new();
        for change in &changes.rows {
            match change {
                Change::Key(key, row) if is_logged => {
                    let write = self.apply_key(key, row.as_ref(), &mut touch);
                    // Older rows are copied only when the history starts over.
                    debug_assert_eq!(write.version.revision, changes.revision);
                    writes.push(write);
                }
                _ => self.apply_row(change, &mut touch),
            }
        }
        if let Some(history) = &mut self.history {
            history.append(changes.revision, changes.stamp, writes);
            history.debug_assert_matches(self.revision, &self.keys, self.keys_size);
        }
        if changes.rows.iter().any(|row| !row.is_quiet()) {
            touch.topics.insert(Topic::All);
        }
        self.recent_changes.push(before, changes.index, &touch.topics);
        if cfg!(debug_assertions) {
            self.assert_consistent_after(changes);
        }
        touch.topics
    }

    /// Applies the changes of this agent's view, and returns the topics that they touched.
    pub fn apply_view_changes(&mut self, changes: ViewChanges) -> BTreeSet<Topic> {
        let ViewChanges { head, rows, service_indexes, node_indexes } = changes;
        let Head { applied, stamp, index, revision, .. } = head;
        let topics = self.apply_changes(&Changes { applied, stamp, index, revision, rows });
        head.apply_to(self);
        for (name, indexes) in service_indexes {
            self.catalog.load_service_indexes(&name, indexes);
        }
        for (name, indexes) in node_indexes {
            self.catalog.load_node_indexes(&name, indexes);
        }
        topics
    }

    /// Records the key events of changes that aren't applied yet, with the rows that they replace.
    fn push_recent(&mut self, changes: &Changes) {
        let past = |event: KeyEvent| {
            let prev = self.keys.get(&event.key).cloned();
            HistoryEvent { revision: changes.revision, event, prev }
        };
        let events: Vec<HistoryEvent> = changes.key_events().map(past).collect();
        if !events.is_empty() {
            self.recent.push(changes.revision, events);
        }
    }

    pub(super) fn apply_row(&mut self, change: &Change, touch: &mut Touch) {
        // Edges store no join tokens or their policies, password hashes, secrets of ACL tokens or
        // import records, even if they receive one.
        let is_server = self.history.is_some();
        match change {
            Change::Identity(identity) => {
                self.identity = identity.clone();
                touch.topics.insert(Topic::Members);
            }
            Change::Member(..) | Change::Lost(..) => self.apply_member(change, touch),
            Change::Key(key, row) => _ = self.apply_key(key, row.as_ref(), touch),
            Change::Lease(id, row) => _ = put_row(&mut self.leases, id, row.as_ref()),
            Change::Session(id, row) => self.sessions.apply_session(*id, row.as_ref(), touch),
            Change::LockDelay(key, delay) => self.sessions.apply_delay(key, *delay),
            Change::Node(name, row) => {
                self.catalog.apply_node(&self.shared_name(name), row.as_ref(), touch);
            }
            Change::Instance(key, row) => self.catalog.apply_instance(key, row.as_ref(), touch),
            Change::Check(key, row) => self.catalog.apply_check(key, row.as_ref(), touch),
            Change::Compacted(revision) => match &mut self.history {
                Some(history) => history.compact(*revision),
                None => self.recent.compact(*revision),
            },
            Change::Floor(revision) => self.apply_floor(*revision),
            Change::Token(id, row) => {
                put_row(&mut self.tokens, id, row.as_ref().filter(|_| is_server));
                if row.is_none() {
                    self.names.tokens_left_behind.remove(id);
                }
            }
            Change::Rebased(revision) => {
                self.apply_floor(*revision);
                if self.supports(Feature::Replace) {
                    self.advance_indexes(touch);
                }
                match self.history {
                    Some(_) => self.history = Some(History::from_keys(*revision, &self.keys)),
                    None => self.recent = RecentRevisions::after(*revision),
                }
            }
            Change::Staged(None) => self.staging = None,
            Change::Staged(Some(piece)) => self.apply_piece(piece),
            Change::StagedKeys(staged) => self.apply_staged_keys(staged),
            Change::Alarm(alarm, raised) => _ = put_row(&mut self.alarms, alarm, raised.as_ref()),
            Change::Account(change) => {
                self.accounts.apply_change(change);
                touch.topics.insert(Topic::Acl);
            }
            Change::Query(id, row) => self.queries.apply_query(*id, row.as_ref(), touch),
            Change::Event(number, event) => self.apply_event(*number, event.as_ref(), touch),
            Change::Autopilot(row) => self.autopilot = row.clone(),
            Change::Password(user, hash) => {
                put_row(&mut self.passwords, user, hash.as_ref().filter(|_| is_server));
            }
            Change::Acl(change) => {
                self.acl.apply_change(change);
                touch.topics.insert(Topic::Acl);
            }
            Change::Secret(id, secret) => {
                put_row(&mut self.secrets, id, secret.as_ref().filter(|_| is_server));
            }
            Change::ImportedToken(id, index) => {
                put_row(&mut self.imported_tokens, id, index.as_ref().filter(|_| is_server));
            }
            Change::MemberPolicies(id, policies) => {
                put_row(&mut self.member_policies, id, policies.as_ref());
                touch.topics.extend([Topic::Members, Topic::Policies(*id)]);
            }
            Change::TokenPolicies(id, policies) => {
                put_row(&mut self.token_policies, id, policies.as_ref().filter(|_| is_server));
            }
            Change::Name(change) => self.names.apply(change, touch),
            Change::Imported(record) => self.import = record.clone().filter(|_| is_server),
            Change::Link(name, change) => self.apply_link(name, change, touch),
            Change::Capacity(server, capacity) => self.put_capacity(*server, *capacity),
            Change::MajorityCapacity(capacity) => {
                self.majority_capacity = Some(*capacity);
                // Like a change of the settings, it can change the quota.
                touch.topics.insert(Topic::Members);
            }
            Change::Rotation(change) => {
                self.rotation.apply(change);
                touch.topics.insert(Topic::Members);
            }
            Change::Datacenter(name) => {
                self.datacenter = Some(name.clone());
                touch.topics.insert(Topic::Links);
            }
            Change::BackupSaved(time) => self.last_backup = is_server.then_some(*time),
            Change::Checkpoint => {}
        }
    }

    /// Stores or removes a member or a lost member. An agent is both while it changes between them.
    fn apply_member(&mut self, change: &Change, touch: &mut Touch) {
        let (table, id, member) = match change {
            Change::Member(id, member) => (&mut self.members, *id, member),
            Change::Lost(id, member) => (&mut self.lost, *id, member),
            _ => return,
        };
        if let Some(old) = put_row(table, &id, member.clone().map(Arc::new).as_ref()) {
            self.agent_names.replace(Some(&old), None);
            self.agent_nonces.replace(Some(&old), None);
            self.upstreams.remove(&id);
        }
        if matches!(change, Change::Lost(_, None)) {
            self.names.lost_at.remove(&id);
        }
        self.index_agent(id);
        touch.topics.insert(Topic::Members);
    }

    /// Adds an agent's rows to the derived tables.
    pub(super) fn index_agent(&mut self, id: NodeId) {
        for row in self.members.get(&id).into_iter().chain(self.lost.get(&id)) {
            self.agent_names.replace(None, Some(row));
            self.agent_nonces.replace(None, Some(row));
            if row.role != Role::Edge {
                self.upstreams.insert(id);
            }
        }
    }

    /// Updates the keys that an edge with policies holds, and returns the affected topics. A server
    /// sends these keys separately from the log's changes.
    pub fn apply_key_diff(&mut self, diff: &KeyDiff) -> BTreeSet<Topic> {
        let mut topics = BTreeSet::new();
        let old = self.held.clone().unwrap_or_default();
        if diff.base.is_some_and(|base| base != old.position) {
            // A snapshot has replaced the keys since the request. The edge asks again.
            return topics;
        }
        if diff.position.revision < self.identity.restored {
            // The server has read them before the restore that this agent has received since.
            return topics;
        }
        for key in self.withdrawn_keys(&old.grants, diff) {
            self.put_key(&key, None);
            topics.insert(Topic::Key(key));
        }
        for (key, row) in &diff.rows {
            if self.key(key) != row.as_ref() {
                self.put_key(key, row.as_ref());
                topics.insert(Topic::Key(key.clone()));
            }
        }
        let grants = diff.grants.clone().unwrap_or_else(|| old.grants.clone());
        if grants != old.grants {
            // Readers wait for these ranges, whether they contain a key or not.
            topics.extend(grants.keys().map(|range| Topic::Key(range.key.clone())));
        }
        self.held = Some(HeldRanges { grants, position: diff.position });
        topics
    }

    /// Copies the values of about `max_bytes` of the keys after `cursor` to new memory. Returns the
    /// next cursor, which is `None` at the end. No reader can tell the difference.
    ///
    /// An allocator can release a page only once all of its blocks are free. So the few values that
    /// outlive those written with them can pin many times their size, until they are copied together.
    pub fn relocate_values(&mut self, cursor: Option<Key>, max_bytes: u64) -> Option<Key> {
        // The history points to all later versions too, so a copy of those would free nothing.
        let compacted = self.history.as_ref().map_or(Revision::MAX, History::compacted);
        let start = cursor.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut scanned = 0;
        for (key, row) in self.keys.clone().range((start, Bound::Unbounded)) {
            if row.modified < compacted {
                let copy =
                    KeyRow { value: Bytes::copy_from_slice(&row.value), ..KeyRow::clone(row) };
                self.keys.insert(KeyVersion::of(key.clone(), Arc::new(copy)));
            }
            scanned += footprint::VERSION + quota_usage::version(key, Some(row));
            if scanned >= max_bytes {
                return Some(key.clone());
            }
        }
        None
    }

    fn apply_key(&mut self, key: &Key, row: Option<&Arc<KeyRow>>, touch: &mut Touch) -> KeyWrite {
        touch.topics.insert(Topic::Key(key.clone()));
        self.remove_tombstone(key);
        let write = self.put_key(key, row);
        if row.is_none() {
            let tombstone = Tombstone { revision: self.revision, at: self.stamp };
            self.add_tombstone(&write.version.key, tombstone);
        }
        write
    }

    /// Puts or removes a key's row, and updates what is derived from it.
    pub(super) fn put_key(&mut self, key: &Key, row: Option<&Arc<KeyRow>>) -> KeyWrite {
        let revision = row.map_or(self.revision, |row| row.modified);
        let version_after = |old: Option<&Arc<KeyVersion>>| {
            // All versions of a key share its bytes.
            let key = old.map_or_else(|| unshared(key), |old| old.key.clone());
            Arc::new(KeyVersion { key, revision, row: row.cloned() })
        };
        let (version, old) = if row.is_some() {
            self.keys.insert_with(key, version_after)
        } else {
            let old = self.keys.remove(key);
            (version_after(old.as_ref()), old)
        };
        self.index_key(&version.key, old.as_ref().and_then(|old| old.row.as_ref()), row);
        KeyWrite { version, replaced: old }
    }

    /// Like `put_key`, for a version that another table has already.
    pub(super) fn adopt_key(&mut self, version: &Arc<KeyVersion>) {
        let old = self.keys.insert(version.clone());
        self.index_key(
            &version.key,
            old.as_ref().and_then(|old| old.row.as_ref()),
            version.row.as_ref(),
        );
    }

    fn index_key(&mut self, key: &Key, old: Option<&Arc<KeyRow>>, row: Option<&Arc<KeyRow>>) {
        let weight = |row: &Arc<KeyRow>| quota_usage::version(key, Some(row));
        self.keys_size += row.map_or(0, weight);
        self.keys_size -= old.map_or(0, weight);
        let discount = |row: &Arc<KeyRow>| footprint::value_discount(&row.value);
        self.value_discount += row.map_or(0, discount);
        self.value_discount -= old.map_or(0, discount);
        let holder = |row: &Arc<KeyRow>| row.holder();
        move_key(&mut self.sessions.held, key, old.and_then(holder), row.and_then(holder));
        let lease = |row: &Arc<KeyRow>| (!row.lease.is_none()).then_some(row.lease);
        move_key(&mut self.lease_keys, key, old.and_then(lease), row.and_then(lease));
    }

    pub(super) fn add_tombstone(&mut self, key: &Key, tombstone: Tombstone) {
        self.tombstones.insert((key.clone(), tombstone));
        self.deletions.insert((tombstone.revision, key.clone()));
        self.tombstones_size += footprint::tombstone(key);
    }

    fn remove_tombstone(&mut self, key: &Key) {
        if let Some((key, tombstone)) = self.tombstones.remove(key) {
            self.tombstones_size -= footprint::tombstone(&key);
            self.deletions.remove(&(tombstone.revision, key));
        }
    }

    fn apply_floor(&mut self, floor: Revision) {
        self.floor = floor;
        let forgotten = self.deletions.iter().take_while(|(revision, _)| *revision <= floor);
        let forgotten: Vec<Key> = forgotten.map(|(_, key)| key.clone()).collect();
        forgotten.iter().for_each(|key| self.remove_tombstone(key));
    }

    pub fn apply_piece(&mut self, piece: &Piece) {
        if piece.offset == 0 {
            self.staging = None;
        }
        let staging = self.staging.get_or_insert(Staging { id: piece.id, ..Staging::default() });
        staging.at = piece.at;
        staging.bytes += piece.bytes.len() as u64;
        staging.pieces.insert(piece.offset, piece.bytes.clone());
    }

    fn apply_staged_keys(&mut self, staged: &StagedKeys) {
        let Some(staging) = &mut self.staging else { return };
        (staging.at, staging.key_memory) = (staged.at, Some(staged.memory));
        staged.rows.iter().for_each(|(key, row)| staging.add_key(key, row));
    }

    /// Advances the index of every blocking query on the catalog, on sessions and on prepared
    /// queries. A client of a lost cluster may wait with a higher index, even on unchanged rows.
    fn advance_indexes(&mut self, touch: &Touch) {
        let index = touch.index;
        self.catalog.advance_indexes(index);
        for name in self.links.clone().keys() {
            self.links[name].catalog.advance_indexes(index);
        }
        self.sessions.index = index;
        self.queries.index = index;
    }
}

/// Moves a key between the sets of its owners, which are sessions or leases. No set stays empty.
fn move_key<O: Ord + Copy>(
    sets: &mut OrdMap<O, OrdSet<Key>>,
    key: &Key,
    was: Option<O>,
    is: Option<O>,
) {
    if was == is {
        return;
    }
    if let Some(was) = was
        && let Some(keys) = sets.get_mut(&was)
    {
        keys.remove(key);
        if keys.is_empty() {
            sets.remove(&was);
        }
    }
    if let Some(is) = is {
        sets.entry(is).or_default().insert(key.clone());
    }
}

/// Changes rows of data that is yet to be applied.
pub(crate) fn edit(source: &mut State, changes: &[Change]) {
    let mut touch = Touch::default();
    for change in changes {
        source.apply_row(change, &mut touch);
    }
}
