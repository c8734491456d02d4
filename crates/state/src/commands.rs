//! Evaluates a command against a state; mutates nothing.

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
mod service_limit;
mod sessions;
mod take_over;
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
    /// command changes only `applied`, and raises an alarm if the quota is the reason.
    pub fn apply(&self, at: Applied, proposal: &Proposal) -> (Outcome, Changes) {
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
        quota::settle(&mut change_set);
        capacity::settle(&mut change_set);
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

fn authorize_and_evaluate(
    change_set: &mut ChangeSet<'_>,
    at: Applied,
    command: &Command,
) -> Result<Outcome, CommandRejected> {
    let (caller, command) = match command {
        Command::OnBehalfOf(delegated) => {
            change_set.base().admits(&delegated.caller, &delegated.command)?;
            (Some(&delegated.caller), &delegated.command)
        }
        command => (None, command),
    };
    quota::allows(change_set.base(), command)?;
    let outcome = match command {
        // Its operations are authorized one by one.
        Command::ConsulTxn(ops) => txn_consul::evaluate_txn(change_set, caller, ops),
        command => evaluate(change_set, at, command)?,
    };
    sessions::end_unbound(change_set);
    quota::fits(change_set, command)?;
    capacity::fits(change_set, command)?;
    Ok(outcome)
}

fn evaluate(
    change_set: &mut ChangeSet<'_>,
    at: Applied,
    command: &Command,
) -> Result<Outcome, CommandRejected> {
    if !change_set.state().is_bootstrapped() && !command.is_bootstrap() {
        return Err(CommandRejected::NotFounded);
    }
    if command.term().is_some_and(|term| term != at.term) {
        return Err(CommandRejected::StaleTerm);
    }
    match command {
        Command::Bootstrap(founding) => members::bootstrap(change_set, founding),
        Command::Close(on, access) => close::close(change_set, on, access),
        Command::AddMember(admission) => members::add(change_set, admission, None),
        Command::UpdateMember { id, peer_addr, client_urls, version, level } => {
            members::update(change_set, *id, *peer_addr, client_urls, version, *level)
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
        Command::Restore { id, lineage } => restore::restore(change_set, *id, *lineage),
        Command::ImportEtcd { id, lineage, force } => {
            import::import_etcd(change_set, *id, *lineage, *force, None)
        }
        Command::Replace(replacement) => replace::replace(change_set, replacement),
        Command::Link(update) => links::update(change_set, at, update),
        Command::Capacity(server, capacity) => capacity::put(change_set, *server, *capacity),
        Command::MajorityCapacity(capacity) => capacity::put_majority(change_set, *capacity),
        Command::Datacenter(name) => {
            change_set.push(Change::Datacenter(name.clone()));
            Ok(Outcome::Done)
        }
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
