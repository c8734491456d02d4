//! Evaluates the command of a log entry against the state.
//!
//! Every server applies the same log and must reach the same state. Edges, the agents that
//! replicate the state without taking part in Raft, lack the history and the secrets that commands
//! depend on. So applying an entry has two steps. [`State::apply`] evaluates the command without
//! mutating anything, and returns the outcome for the client and a list of changed rows.
//! [`State::apply_changes`] then stores those rows. Servers run both steps, and edges only the
//! second.
//!
//! Every entry advances `applied`, the position in Raft's log. Consul's `index` advances if the
//! entry changes a row that a query can see, and etcd's `revision` if it writes or deletes a key. A
//! restore, an import or a recovery can make both jump.
//!
//! # Invariants
//!
//! * Evaluation is deterministic. It reads no clock, random number or local configuration: the
//!   proposer puts such values into the entry. A new behavior needs a feature level, because
//!   servers of different releases apply the same log during an upgrade.
//! * A command is atomic. Its handler collects rows in a `ChangeSet`, and all of them are discarded
//!   if a later step rejects the command.
//! * The quota and a client's permissions (`Command::OnBehalfOf`) are checked here, against the
//!   state at the entry's position in the log. A check before the proposal could be outdated by the
//!   time the entry is applied.
//!
//! # Example
//!
//! A client puts a key while the store is at revision 41:
//!
//! 1. `authorize_and_evaluate` checks the caller's permissions, and that no alarm blocks the write.
//! 2. `kv_etcd::put` adds one `Change::Key`, whose row has revision 42.
//! 3. The size with that row is checked against the quota and the servers' capacity.
//! 4. If the history has outgrown its space, a `Change::Compacted` is added.
//!
//! If step 3 fails, the row is discarded and the revision stays at 41. The rejection may raise the
//! quota's alarm, and step 4 still runs. The entry counts as applied, and its outcome is
//! `Outcome::Refused`.

mod acl;
mod auth;
mod autopilot;
mod capacity;
mod catalog;
mod change_set;
mod close;
mod exclusions;
mod import;
mod join_tokens;
mod kv_consul;
mod kv_etcd;
mod leases;
mod links;
mod members;
mod names;
mod node_ids;
mod prepared_queries;
mod quota;
mod replace;
mod response_budget;
mod restore;
mod rotation;
mod service_limit;
mod sessions;
mod slots;
mod take_over;
pub(crate) mod taken_address;
mod txn_consul;
mod txn_etcd;
mod user_events;

use remora_access::Denied;
use remora_model::Applied;

use super::State;
use super::change::{Change, Changes};
use super::command::{Command, CommandRejected, Outcome, Proposal};
use change_set::{ChangeSet, change_identity};

impl State {
    /// Evaluates the entry at `at` and returns its outcome and changes, without mutating the state.
    /// Deterministic: the same state and entry give the same result on every server. A rejected
    /// command has no effect of its own, but its entry may raise or clear the quota's alarm.
    pub fn apply(&self, at: Applied, proposal: &Proposal) -> (Outcome, Changes) {
        // Cluster time never goes back, even if an entry has an earlier stamp than its predecessor.
        let stamp = self.stamp.max(proposal.stamp);
        let mut change_set = ChangeSet::new(self, at, stamp);
        let outcome = match authorize_and_evaluate(&mut change_set, at, &proposal.command) {
            Ok(outcome) => outcome,
            Err(rejection) => {
                change_set.discard();
                quota::raise_alarm(&mut change_set, &rejection);
                Outcome::Refused(rejection)
            }
        };
        // Reclaiming space is part of the entry, so all servers do it at the same log position.
        quota::compact_and_clear_alarm(&mut change_set);
        capacity::trim_history(&mut change_set);
        (outcome, change_set.finish())
    }

    /// Fails unless this feature level is in force.
    fn require_level(&self, asked: u32) -> Result<(), CommandRejected> {
        let current = self.identity.level;
        if current < asked { Err(CommandRejected::Level { asked, current }) } else { Ok(()) }
    }

    /// Returns the changes of an entry without a command: a blank or a membership change.
    pub fn blank(&self, at: Applied) -> Changes {
        Changes {
            applied: at,
            stamp: self.stamp,
            index: self.index,
            revision: self.revision,
            rows: Vec::new(),
        }
    }
}

/// Checks permissions and alarms, evaluates the command, and checks the resulting size. After an
/// error, the caller must discard `change_set`.
fn authorize_and_evaluate(
    change_set: &mut ChangeSet<'_>,
    at: Applied,
    command: &Command,
) -> Result<Outcome, CommandRejected> {
    // Only a command on behalf of a client names a caller to authorize. Any other command is
    // trusted here, because a member of the cluster has proposed it on its own authority.
    let (caller, command) = match command {
        Command::OnBehalfOf(delegated) => {
            change_set.base().admits(&delegated.caller, &delegated.command)?;
            (Some(&delegated.caller), &delegated.command)
        }
        command => (None, command),
    };
    quota::check_alarms(change_set.base(), command)?;
    let outcome = match command {
        // A Consul transaction reports a denial for each operation, so it needs the caller and
        // authorizes the operations itself.
        Command::ConsulTxn(ops) => txn_consul::evaluate_txn(change_set, caller, ops),
        command => evaluate(change_set, at, command)?,
    };
    // Many commands can remove a node or fail a check. The sessions that depend on those end in the
    // same entry, so that no reader sees a lock whose session should have ended.
    sessions::end_invalidated(change_set);
    // The size of a command's changes is known only now that it has been evaluated.
    quota::check_size(change_set, command)?;
    capacity::check_size(change_set, command)?;
    Ok(outcome)
}

/// Rejects a command that precedes the bootstrap or belongs to another term, and passes any other
/// to its handler. `ConsulTxn` bypasses this function: its arm only completes the match.
fn evaluate(
    change_set: &mut ChangeSet<'_>,
    at: Applied,
    command: &Command,
) -> Result<Outcome, CommandRejected> {
    if !change_set.state().is_bootstrapped() && !command.is_bootstrap() {
        return Err(CommandRejected::NotFounded);
    }
    // Some commands, such as expiries, rest on what one leader has observed. They are invalid in
    // another term, because a later leader may have renewed what they would expire.
    if command.term().is_some_and(|term| term != at.term) {
        return Err(CommandRejected::StaleTerm);
    }
    match command {
        Command::Bootstrap(founding) => members::bootstrap(change_set, founding),
        Command::Close(on, access) => close::close(change_set, on, access),
        Command::AddMember(admission) => members::add(change_set, admission, None),
        Command::UpdateMember { id, peer_addr, client_urls, version, level } => {
            let update = members::MemberUpdate {
                peer_addr: *peer_addr,
                client_urls,
                version,
                level: *level,
            };
            members::update(change_set, *id, &update)
        }
        Command::RemoveMember(id) => members::remove(change_set, *id),
        Command::Settings(new) => change_identity(change_set, |it| it.settings = new.clone()),
        Command::Put(put) => kv_etcd::put(change_set, put),
        Command::DeleteRange(delete) => kv_etcd::delete_range(change_set, delete),
        Command::Kv(command) => kv_consul::kv(change_set, command),
        Command::Compact(revision) => kv_etcd::compact(change_set, *revision),
        Command::LeaseGrant { id, ttl } => leases::grant(change_set, *id, *ttl),
        Command::LeaseRevoke(id) => leases::revoke(change_set, *id),
        Command::LeaseExpire { ids, .. } => leases::expire(change_set, ids),
        Command::LeaseExpireGrant { id, decided, .. } => {
            // Clients can choose lease ids. If this id was granted again after the leader decided
            // on the expiry, it belongs to a new lease, which must stay.
            let lease = change_set.base().lease(*id).filter(|lease| lease.index <= *decided);
            leases::expire(change_set, lease.map(|lease| lease.id).as_slice())
        }
        Command::SessionCreate(def) => sessions::create(change_set, def),
        Command::SessionDestroy(id) => sessions::expire(change_set, &[*id]),
        Command::SessionExpire { ids, .. } => sessions::expire(change_set, ids),
        Command::LockDelayEnd { delays, .. } => sessions::end_delays(change_set, delays),
        Command::Catalog(ops) => catalog::apply_op(change_set, ops),
        Command::MarkAgentFailed { nodes, .. } => catalog::mark_failed(change_set, nodes),
        Command::RemoveFailedAgent { nodes, .. } => catalog::remove_failed(change_set, nodes),
        Command::PruneHistory { tombstones, history } => {
            kv_etcd::prune(change_set, *tombstones, *history);
            Ok(Outcome::Done)
        }
        Command::RaiseFeatureLevel(level) => members::raise_feature_level(change_set, *level),
        Command::TokenPut(put) => join_tokens::put(change_set, put),
        Command::PolicyTokenPut(put, policies) => join_tokens::put_for(change_set, put, policies),
        Command::Name(command) => names::evaluate(change_set, at.term, command),
        Command::TokenRetire(id) => join_tokens::retire(change_set, *id),
        Command::Stage { id, offset, bytes } => restore::stage(change_set, *id, *offset, bytes),
        Command::StageKeys(batch) => restore::stage_keys(change_set, batch),
        Command::Restore { id, lineage } => restore::restore(change_set, *id, *lineage),
        Command::ImportEtcd { id, lineage, force } => {
            import::import_etcd(change_set, *id, *lineage, *force, None)
        }
        Command::Replace(replacement) => replace::replace(change_set, replacement),
        Command::Link(update) => links::update(change_set, at, update),
        Command::Capacity(server, capacity) => capacity::put(change_set, *server, *capacity),
        Command::MajorityCapacity(capacity) => capacity::put_majority(change_set, *capacity),
        Command::Rotation(command) => rotation::evaluate(change_set, command),
        Command::Datacenter(name) => {
            change_set.push(Change::Datacenter(name.clone()));
            Ok(Outcome::Done)
        }
        Command::BackupSaved(time) => {
            change_set.push(Change::BackupSaved(*time));
            Ok(Outcome::Done)
        }
        Command::Slot(agent, command) => slots::evaluate(change_set, *agent, command),
        Command::Unstage(id) => Ok(restore::unstage(change_set, *id)),
        Command::Recover { survivor, lineage } => restore::recover(change_set, *survivor, *lineage),
        Command::EtcdTxn(txn) => txn_etcd::txn(change_set, txn),
        Command::ConsulTxn(ops) => Ok(txn_consul::evaluate_txn(change_set, None, ops)),
        Command::Account(command) => auth::change(change_set, command),
        Command::QueryPut { def, new } => prepared_queries::put(change_set, def, *new),
        Command::QueryDelete(id) => prepared_queries::delete(change_set, *id),
        Command::EventFire(event) => user_events::fire(change_set, event),
        Command::Autopilot { settings, cas } => Ok(autopilot::set(change_set, settings, *cas)),
        Command::Acl(command) => acl::change(change_set, command),
        // A command on behalf of a caller can't contain another one.
        Command::OnBehalfOf(_) => Err(Denied::Permission.into()),
        Command::Checkpoint => {
            change_set.push(Change::Checkpoint);
            Ok(Outcome::Done)
        }
        Command::Alarm { alarm, on } => quota::alarm(change_set, *alarm, *on),
        Command::CompactForQuota => {
            if let Some(revision) = change_set.base().quota_compaction() {
                change_set.push(Change::Compacted(revision));
            }
            Ok(Outcome::Done)
        }
    }
}
