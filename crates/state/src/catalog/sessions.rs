//! Sessions, their locks and lock delays.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use remora_access::table_diff::put_row;
use remora_model::{Folded, Index, SessionId};

use crate::State;
use crate::mvcc::quota_usage;
use crate::rows::{CheckKey, Key, LockDelay, SessionRow};
use crate::topic::{Topic, Touch};

/// The tables of sessions and lock delays.
#[derive(Clone, Default)]
pub struct Sessions {
    pub rows: OrdMap<SessionId, Arc<SessionRow>>,
    /// The last time that a session was created or ended.
    pub index: Index,
    pub delays: OrdMap<Key, LockDelay>,
    /// Derived: the keys that each session holds.
    pub held: OrdMap<SessionId, OrdSet<Key>>,
    /// Derived: the sessions of each node.
    on_nodes: OrdSet<(Folded, SessionId)>,
    /// Derived: the sessions that depend on each check.
    on_checks: OrdSet<(CheckKey, SessionId)>,
    /// Derived: the bytes of sessions and lock delays, as the quota counts them.
    weight: u64,
}

impl Sessions {
    pub fn apply_session(
        &mut self,
        id: SessionId,
        row: Option<&Arc<SessionRow>>,
        touch: &mut Touch,
    ) {
        touch.mark(&mut self.index, Topic::Sessions);
        let old = put_row(&mut self.rows, &id, row);
        if let Some(old) = old {
            let node = Folded::of(&old.def.node);
            for check in old.def.all_checks() {
                self.on_checks.remove(&(CheckKey::new(&node, check), id));
            }
            self.on_nodes.remove(&(node, id));
            self.weight -= quota_usage::session(&old);
        }
        if let Some(row) = row {
            let node = Folded::of(&row.def.node);
            for check in row.def.all_checks() {
                self.on_checks.insert((CheckKey::new(&node, check), id));
            }
            self.on_nodes.insert((node, id));
            self.weight += quota_usage::session(row);
        }
    }

    pub fn apply_delay(&mut self, key: &Key, delay: Option<LockDelay>) {
        let old = put_row(&mut self.delays, key, delay.as_ref());
        self.weight += delay.map_or(0, |_| quota_usage::delay(key));
        self.weight -= old.map_or(0, |_| quota_usage::delay(key));
    }

    /// Returns the size in bytes, as the quota counts it.
    pub fn weight(&self) -> u64 {
        self.weight
    }
}

impl State {
    /// Returns the session, if it was created and hasn't ended.
    pub fn session(&self, id: SessionId) -> Option<&Arc<SessionRow>> {
        self.sessions.rows.get(&id)
    }

    /// Returns all sessions, ordered by id.
    pub fn sessions(&self) -> impl Iterator<Item = &Arc<SessionRow>> {
        self.sessions.rows.values()
    }

    /// Returns the sessions that are bound to this node, ordered by id.
    pub fn sessions_on<'a>(
        &'a self,
        node: &'a Folded,
    ) -> impl Iterator<Item = &'a Arc<SessionRow>> {
        self.sessions
            .on_nodes
            .range((node.clone(), SessionId::NOBODY)..)
            .take_while(move |(of, _)| of == node)
            .filter_map(|(_, id)| self.session(*id))
    }

    /// Returns the sessions that end when this check turns critical, in order.
    pub fn sessions_of_check(&self, check: CheckKey) -> impl Iterator<Item = SessionId> {
        let from_check = self.sessions.on_checks.range((check.clone(), SessionId::NOBODY)..);
        from_check.take_while(move |(of, _)| *of == check).map(|(_, id)| *id)
    }

    /// Returns the keys that the session holds, in order.
    pub fn session_keys(&self, id: SessionId) -> impl Iterator<Item = &Key> {
        self.sessions.held.get(&id).into_iter().flat_map(|keys| keys.iter())
    }

    /// Returns the index of `session/list`.
    pub fn sessions_index(&self) -> Index {
        self.sessions.index
    }

    /// Returns the lock delay during which no session may acquire the key.
    pub fn lock_delay(&self, key: &[u8]) -> Option<&LockDelay> {
        self.sessions.delays.get(key)
    }

    /// Returns the keys under a lock delay, in order.
    #[cfg(test)]
    pub(crate) fn lock_delays(&self) -> impl Iterator<Item = (&Key, &LockDelay)> {
        self.sessions.delays.iter()
    }
}
