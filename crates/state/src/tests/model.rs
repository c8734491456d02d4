//! A deliberately simple model of the state: lists of events, every answer found by scanning.
//! It has the rules of the current feature level only.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use remora_model::{
    CheckDef, ClusterTime, Folded, Health, LeaseId, Member, NodeId, QueryId, Role, ServiceDef,
    SessionId, Source, TokenId,
};

use super::members::member;
use super::table::Table;
use crate::commands::taken_address::MARK;
use crate::{
    ABSENT, Admission, AutopilotRow, CatalogOp, CheckKey, Command, CommandRejected, EventDef,
    InstanceKey, Key, KvCommand, LEVEL, Lock, NodeDef, Outcome, PRESENCE_CHECK, Put, QueryDef,
    SessionDef, Settings, TokenRow, presence_check,
};

#[derive(Clone, Debug, PartialEq)]
pub struct Write {
    pub value: Bytes,
    pub lease: LeaseId,
    pub flags: u64,
    pub lock: Option<Lock>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Check {
    pub def: CheckDef,
    pub status: Health,
    pub output: String,
    pub source: Source,
}

#[derive(Clone, Default)]
pub struct Model {
    pub index: u64,
    pub revision: i64,
    pub compacted: i64,
    pub floor: i64,
    pub keys: Table<Key, Write>,
    pub leases: Table<LeaseId, Duration>,
    pub sessions: Table<SessionId, SessionDef>,
    pub delays: Table<Key, Duration>,
    pub queries: Table<QueryId, QueryDef>,
    pub events: Vec<EventDef>,
    pub autopilot: AutopilotRow,
    pub nodes: Table<Folded, NodeDef>,
    pub instances: Table<InstanceKey, (ServiceDef, Source)>,
    pub checks: Table<CheckKey, Check>,
    pub members: Table<NodeId, Member>,
    pub lost: Table<NodeId, Member>,
    pub tokens: Table<TokenId, TokenRow>,
    /// The token with which each agent has last joined. Ids are not reused, so no entry is removed.
    pub member_tokens: BTreeMap<NodeId, TokenId>,
    /// The tokens of removed servers, by name.
    pub former_servers: BTreeMap<Folded, TokenId>,
    pub founding: Option<TokenId>,
    pub next_node: u64,
    pub settings: Settings,
    pub level: u32,
    pub stamp: ClusterTime,
    stamps: Vec<(i64, ClusterTime)>,
    /// True if the current command changed something that isn't in a table.
    pub changed: bool,
}

pub type Decision = Result<Outcome, CommandRejected>;

impl Model {
    /// Returns the model of a new cluster with one member.
    pub fn founded(founder: &Admission) -> Model {
        let mut model =
            Model { index: 1, revision: 1, next_node: 2, level: LEVEL, ..Model::default() };
        model.members.put(1, &NodeId(1), member(NodeId(1), founder));
        for def in super::trust().offline {
            let founds = (def.role == Role::Server).then_some(def.id);
            model.founding = founds.or(model.founding);
            let row = TokenRow { def: def.clone(), ends: None, left: None, offline: true };
            model.tokens.put(1, &def.id, row);
        }
        model
    }

    /// Applies an entry of term 1.
    pub fn apply(&mut self, stamp: ClusterTime, command: &Command) -> Outcome {
        self.stamp = self.stamp.max(stamp);
        let before = self.clone();
        self.changed = false;
        let outcome = match self.decide(command) {
            Ok(outcome) => outcome,
            Err(refusal) => {
                *self = Model { stamp: self.stamp, ..before };
                return Outcome::Refused(refusal);
            }
        };
        self.end_unbound_sessions();
        if self.keys.len() > before.keys.len() {
            self.revision += 1;
            self.stamps.push((self.revision, self.stamp));
        }
        if self.changed || self.lengths() != before.lengths() {
            self.index += 1;
        }
        outcome
    }

    fn lengths(&self) -> [usize; 10] {
        let [keys, leases, members] = [self.keys.len(), self.leases.len(), self.members.len()];
        let [nodes, instances] = [self.nodes.len(), self.instances.len()];
        let [sessions, delays] = [self.sessions.len(), self.delays.len()];
        let [checks, tokens] = [self.checks.len(), self.tokens.len()];
        let other_rows = self.queries.len() + self.events.len() + self.lost.len();
        [keys, leases, members, nodes, instances, checks, tokens, sessions, delays, other_rows]
    }

    pub fn decide(&mut self, command: &Command) -> Decision {
        match command {
            Command::Bootstrap(_) => Err(CommandRejected::Founded),
            Command::AddMember(admission) => self.admit(admission),
            Command::UpdateMember { id, peer_addr, client_urls, version, level } => {
                let lost = self.lost.get(id).map(|found| found.value);
                let mut member = lost.map_or_else(|| self.member(*id), Ok)?;
                self.supports_level(*level)?;
                member.level = *level;
                member.peer_addr = *peer_addr;
                member.client_urls = client_urls.as_slice().into();
                member.version = version.as_str().into();
                self.put_member(member);
                Ok(Outcome::Done)
            }
            Command::RemoveMember(id) => {
                if !self.lost.has(id) {
                    self.member(*id)?;
                }
                self.remember_server(*id);
                self.remove_nodes_of(*id);
                self.remove_member(*id);
                Ok(Outcome::Done)
            }
            Command::Settings(settings) => {
                self.changed = self.settings != *settings;
                self.settings = settings.clone();
                Ok(Outcome::Done)
            }
            Command::Put(put) => self.put(put),
            Command::DeleteRange(delete) if delete.range.key.is_empty() => {
                Err(CommandRejected::EmptyKey)
            }
            Command::DeleteRange(delete) => {
                let gone = self.delete(|key| delete.range.contains(key));
                let prev = if delete.prev_kv { gone.clone() } else { Vec::new() };
                let prev = prev.into_iter().map(|(key, row)| (key, row.into())).collect();
                let revision = self.revision + i64::from(!gone.is_empty());
                Ok(Outcome::Deleted { count: gone.len() as u64, prev, revision })
            }
            Command::Kv(command) => self.kv(command),
            Command::EtcdTxn(txn) => super::txn_etcd::decide(self, txn),
            Command::Compact(revision) => self.compact(*revision),
            Command::LeaseGrant { id, ttl } => {
                if *id == LeaseId(0) {
                    return Err(CommandRejected::LeaseNotFound(*id));
                }
                if self.leases.has(id) {
                    return Err(CommandRejected::LeaseExists(*id));
                }
                self.leases.put(self.index + 1, id, *ttl);
                Ok(Outcome::Done)
            }
            Command::LeaseRevoke(id) if !self.leases.has(id) => {
                Err(CommandRejected::LeaseNotFound(*id))
            }
            Command::LeaseRevoke(id) => self.end_leases(&[*id]),
            Command::LeaseExpire { ids, term: 1 } => self.end_leases(ids),
            Command::MarkAgentFailed { nodes, term: 1 } => self.mark_failed(nodes),
            Command::RemoveFailedAgent { nodes, term: 1 } => self.remove_failed(nodes),
            Command::SessionCreate(def) => self.create_session(def),
            Command::SessionDestroy(id) => Ok(self.end_sessions(&[*id])),
            Command::SessionExpire { ids, term: 1 } => Ok(self.end_sessions(ids)),
            Command::LockDelayEnd { delays, term: 1 } => Ok(self.end_delays(delays)),
            Command::LeaseExpire { .. }
            | Command::SessionExpire { .. }
            | Command::LockDelayEnd { .. }
            | Command::MarkAgentFailed { .. }
            | Command::RemoveFailedAgent { .. } => Err(CommandRejected::StaleTerm),
            Command::Catalog(ops) => {
                ops.iter().try_for_each(|op| self.apply_op(op))?;
                Ok(Outcome::Done)
            }
            Command::QueryPut { .. }
            | Command::QueryDelete(_)
            | Command::EventFire(_)
            | Command::Autopilot { .. } => self.decide_other(command),
            Command::PruneHistory { tombstones, history } => self.forget(*tombstones, *history),
            Command::ConsulTxn(ops) => Ok(super::txn_consul::decide(self, ops)),
            Command::Stage { .. }
            | Command::StageKeys(_)
            | Command::Restore { .. }
            | Command::ImportEtcd { .. }
            | Command::Replace(_)
            | Command::LeaseExpireGrant { .. }
            | Command::Link(_)
            | Command::Unstage(_)
            | Command::Recover { .. }
            | Command::Alarm { .. }
            | Command::CompactForQuota
            | Command::Datacenter(_)
            | Command::BackupSaved(_)
            | Command::Slot(..)
            | Command::Rotation(_)
            | Command::Capacity(..)
            | Command::MajorityCapacity(_)
            | Command::Account(_)
            | Command::Acl(_)
            | Command::OnBehalfOf(_)
            | Command::PolicyTokenPut { .. }
            | Command::Name(_)
            | Command::Close(..)
            | Command::Checkpoint => unreachable!("these commands are tested separately"),
            Command::RaiseFeatureLevel(level) => self.raise(*level),
            Command::TokenPut(put) => self.put_token(put),
            Command::TokenRetire(id) => self.retire_token(*id),
        }
    }

    pub fn put(&mut self, put: &Put) -> Decision {
        let old = self.keys.get(&put.key);
        if put.key.is_empty() {
            return Err(CommandRejected::EmptyKey);
        }
        if put.lease != LeaseId(0) && !self.leases.has(&put.lease) {
            return Err(CommandRejected::LeaseNotFound(put.lease));
        }
        if old.is_none() && (put.ignore_lease || put.ignore_value) {
            return Err(CommandRejected::KeyNotFound);
        }
        let (value, lease) = (put.value.clone(), put.lease);
        let mut write = Write { value, lease, flags: 0, lock: None };
        if let Some(old) = &old {
            (write.flags, write.lock) = (old.value.flags, old.value.lock.clone());
            if put.ignore_value {
                write.value = old.value.value.clone();
            }
            if put.ignore_lease {
                write.lease = old.value.lease;
            }
        }
        self.keys.put(self.revision as u64 + 1, &put.key, write);
        let prev = old.filter(|_| put.prev_kv).map(|old| super::key_row(old).into());
        Ok(Outcome::Put { prev, revision: self.revision + 1 })
    }

    pub fn delete(&mut self, goes: impl Fn(&Key) -> bool) -> Vec<(Key, crate::KeyRow)> {
        let mut gone = self.keys.all();
        gone.retain(|(key, _)| goes(key));
        for (key, _) in &gone {
            self.keys.remove(self.revision as u64 + 1, key);
        }
        gone.into_iter().map(|(key, version)| (key, super::key_row(version))).collect()
    }

    fn kv(&mut self, command: &KvCommand) -> Decision {
        match command {
            KvCommand::Set { key, value, flags, cas } => {
                if key.is_empty() {
                    return Err(CommandRejected::EmptyKey);
                }
                let old = self.keys.get(key);
                let is = old.as_ref().map_or(0, |old| old.modified as i64);
                if cas.is_some_and(|cas| cas != is) {
                    return Ok(Outcome::Kv(false));
                }
                let lock = old.and_then(|old| old.value.lock);
                self.write(key, value, *flags, lock);
            }
            KvCommand::Delete { key, cas } => {
                if key.is_empty() {
                    return Err(CommandRejected::EmptyKey);
                }
                let old = self.keys.get(key);
                if let (Some(old), Some(cas)) = (&old, cas)
                    && old.modified as i64 != *cas
                {
                    return Ok(Outcome::Kv(false));
                }
                self.delete(|found| found == key);
            }
            KvCommand::DeleteTree { prefix } => {
                self.delete(|key| key.starts_with(prefix));
            }
            KvCommand::Acquire { key, .. } | KvCommand::Release { key, .. } if key.is_empty() => {
                return Err(CommandRejected::EmptyKey);
            }
            KvCommand::Acquire { key, value, flags, session } => {
                return self.acquire(key, value, *flags, *session).map(Outcome::Kv);
            }
            KvCommand::Release { key, value, flags, session } => {
                return Ok(Outcome::Kv(self.release(key, value, *flags, *session)));
            }
            KvCommand::ReleaseAcquisition { .. } => unreachable!("the scripts do not generate it"),
        }
        Ok(Outcome::Kv(true))
    }

    fn compact(&mut self, revision: i64) -> Decision {
        if revision > self.revision {
            return Err(CommandRejected::FutureRevision {
                asked: revision,
                current: self.revision,
            });
        }
        if revision == 0 && self.compacted == 0 {
            return Ok(Outcome::Done);
        }
        if revision <= self.compacted {
            return Err(CommandRejected::Compacted { asked: revision, compacted: self.compacted });
        }
        self.compacted = revision;
        self.changed = true;
        Ok(Outcome::Done)
    }

    fn end_leases(&mut self, ids: &[LeaseId]) -> Decision {
        for id in ids {
            if self.leases.has(id) {
                for (key, found) in self.keys.all() {
                    if found.value.lease == *id {
                        self.keys.remove(self.revision as u64 + 1, &key);
                    }
                }
                self.leases.remove(self.index + 1, id);
            }
        }
        Ok(Outcome::Done)
    }

    fn forget(&mut self, tombstones: ClusterTime, history: ClusterTime) -> Decision {
        let stamp_of =
            |at: i64| self.stamps.iter().find(|(revision, _)| *revision == at).unwrap().1;
        let deletions = self.keys.gone().into_iter().map(|(_, at)| at as i64);
        let old = deletions.filter(|at| *at > self.floor && stamp_of(*at) < tombstones);
        let floor = old.max();
        let past = self.stamps.iter().filter(|(_, at)| *at < history).map(|(at, _)| *at).max();
        if let Some(floor) = floor {
            (self.floor, self.changed) = (floor, true);
        }
        if let Some(past) = past.filter(|past| *past > self.compacted) {
            (self.compacted, self.changed) = (past, true);
        }
        Ok(Outcome::Done)
    }
}

/// Operations on the catalog.
impl Model {
    pub fn apply_op(&mut self, op: &CatalogOp) -> Result<(), CommandRejected> {
        let mut failed = self.nodes.all();
        failed.retain(|(name, _)| self.is_failed(name));
        self.change_rows(op)?;
        for (name, node) in failed {
            if self.nodes.has(&name) && !self.is_failed(&name) {
                self.mark_others(&name, &node.value.address);
            }
        }
        Ok(())
    }

    fn mark_others(&mut self, name: &Folded, address: &str) {
        for (other, _) in self.nodes.all() {
            if other != *name && self.has_address(&other, address) {
                self.mark_taken(&other);
            }
        }
    }

    fn change_rows(&mut self, op: &CatalogOp) -> Result<(), CommandRejected> {
        match op {
            CatalogOp::PutNode(def) => self.put_node(def)?,
            CatalogOp::PutInstance { node, def, source } => {
                self.need_node(node)?;
                let key = InstanceKey::new(node, &def.id);
                let value = (def.clone(), *source);
                if self.instances.get(&key).is_none_or(|old| old.value != value) {
                    self.instances.put(self.index + 1, &key, value);
                }
            }
            CatalogOp::PutCheck { node, def, status, output, source } => {
                self.need_node(node)?;
                if let Some(id) = &def.service_id
                    && !self.instances.has(&InstanceKey::new(node, id))
                {
                    let (node, id, check) = (node.clone(), id.clone(), def.id.clone());
                    return Err(CommandRejected::NoInstanceForCheck { node, id, check });
                }
                let (status, source) = (*status, *source);
                let (def, output) = (def.clone(), output.clone());
                self.put_check(node, Check { def, status, output, source });
            }
            CatalogOp::Report { node, check, status, output } => {
                self.report(node, check, *status, output);
            }
            CatalogOp::RemoveNode(node) => self.remove_node(node),
            CatalogOp::RemoveInstance { node, id } => {
                let key = InstanceKey::new(node, id);
                if self.instances.has(&key) {
                    let of = |check: &Check| check.def.service_id.as_ref() == Some(id);
                    self.remove_checks(|key, check| key.node == *node && of(check));
                    self.instances.remove(self.index + 1, &key);
                }
            }
            CatalogOp::RemoveCheck { node, id } => {
                self.remove_checks(|key, _| key.node == *node && key.id == *id);
            }
        }
        Ok(())
    }

    fn need_node(&self, node: &Folded) -> Result<(), CommandRejected> {
        if self.nodes.has(node) { Ok(()) } else { Err(CommandRejected::NoNode(node.clone())) }
    }

    fn put_node(&mut self, def: &NodeDef) -> Result<(), CommandRejected> {
        if let Some(agent) = def.agent
            && agent.0 < self.next_node
            && !self.members.has(&agent)
            && !self.lost.has(&agent)
            && self.nodes_of(&[agent]).is_empty()
        {
            return Err(CommandRejected::NoMember(agent));
        }
        let name = Folded::new(&def.name);
        let old = self.nodes.get(&name).map(|old| old.value);
        let mut def = def.clone();
        if let Some(NodeDef { agent: Some(owner), presence_ttl, .. }) = old {
            match def.agent {
                None => (def.agent, def.presence_ttl) = (Some(owner), presence_ttl),
                Some(agent) if agent < owner && self.members.has(&owner) => {
                    return Err(CommandRejected::NodeOwned { name, owner });
                }
                Some(_) => {}
            }
        }
        if old.as_ref().is_none_or(|old| old.address != def.address) {
            self.mark_others(&name, &def.address);
        }
        if old.as_ref() != Some(&def) {
            self.nodes.put(self.index + 1, &name, def);
        }
        Ok(())
    }

    fn has_address(&self, node: &Folded, address: &str) -> bool {
        let ip = address.parse::<std::net::IpAddr>();
        ip.is_ok() && self.nodes.get(node).is_some_and(|own| own.value.address.parse() == ip)
    }

    fn mark_taken(&mut self, node: &Folded) {
        if let Some(check) =
            self.checks.get(&CheckKey::new(node, PRESENCE_CHECK)).map(|it| it.value)
            && (check.status, check.source) == (Health::Critical, Source::System)
            && !check.output.ends_with(MARK)
            && self.instances.all().iter().any(|(key, _)| key.node == *node)
        {
            self.report(node, PRESENCE_CHECK, check.status, &format!("{}{MARK}", check.output));
        }
    }

    fn put_check(&mut self, node: &Folded, check: Check) {
        let key = CheckKey::new(node, &check.def.id);
        if self.checks.get(&key).is_none_or(|old| old.value != check) {
            self.checks.put(self.index + 1, &key, check);
        }
    }

    fn report(&mut self, node: &Folded, check: &str, status: Health, output: &str) {
        if let Some(old) = self.checks.get(&CheckKey::new(node, check)) {
            self.put_check(node, Check { status, output: output.to_owned(), ..old.value });
        }
    }

    fn remove_checks(&mut self, goes: impl Fn(&CheckKey, &Check) -> bool) {
        for (key, found) in self.checks.all() {
            if goes(&key, &found.value) {
                self.checks.remove(self.index + 1, &key);
            }
        }
    }

    fn remove_node(&mut self, node: &Folded) {
        self.remove_checks(|key, _| key.node == *node);
        for (key, _) in self.instances.all() {
            if key.node == *node {
                self.instances.remove(self.index + 1, &key);
            }
        }
        if self.nodes.has(node) {
            self.nodes.remove(self.index + 1, node);
        }
    }

    fn nodes_of(&self, agents: &[NodeId]) -> Vec<Folded> {
        let mut nodes = self.nodes.all();
        nodes.retain(|(_, node)| node.value.agent.is_some_and(|agent| agents.contains(&agent)));
        nodes.into_iter().map(|(name, _)| name).collect()
    }

    pub fn remove_nodes_of(&mut self, agent: NodeId) {
        for node in self.nodes_of(&[agent]) {
            self.remove_node(&node);
        }
    }

    pub fn is_failed(&self, node: &Folded) -> bool {
        let check = self.checks.get(&CheckKey::new(node, PRESENCE_CHECK));
        check.is_some_and(|check| check.value.status == Health::Critical)
    }

    fn mark_failed(&mut self, agents: &[NodeId]) -> Decision {
        for node in self.nodes_of(agents) {
            let old = self.checks.get(&CheckKey::new(&node, PRESENCE_CHECK));
            let old = old.map_or((presence_check(), Source::System), |old| {
                (old.value.def, old.value.source)
            });
            let (def, source, output) = (old.0, old.1, ABSENT.to_owned());
            self.put_check(&node, Check { def, status: Health::Critical, output, source });
            let mut live = self.nodes.all().into_iter().filter(|(other, _)| !self.is_failed(other));
            if live.any(|(_, other)| self.has_address(&node, &other.value.address)) {
                self.mark_taken(&node);
            }
        }
        Ok(Outcome::Done)
    }

    fn remove_failed(&mut self, agents: &[NodeId]) -> Decision {
        for node in self.nodes_of(agents) {
            if self.is_failed(&node) {
                self.remove_node(&node);
            }
        }
        for agent in agents {
            let follows = self.member(*agent).is_ok_and(|member| member.role.follows());
            if follows && self.nodes_of(&[*agent]).is_empty() {
                let lost = self.members.get(agent).unwrap().value;
                self.members.remove(self.index + 1, agent);
                let (client_urls, version) = Default::default();
                self.lost.put(self.index + 1, agent, Member { client_urls, version, ..lost });
            }
        }
        Ok(Outcome::Done)
    }
}
