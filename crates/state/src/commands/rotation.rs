//! Commands that rotate the agents' certificate authority.

use std::sync::Arc;

use remora_model::{Digest, Feature, Member, NodeId, limits};

use super::change_set::{ChangeSet, change_identity};
use super::join_tokens;
use crate::State;
use crate::change::Change;
use crate::command::{CommandRejected, Outcome};
use crate::rotation::{
    MovedAgent, OUTDATED_BACKUP, RotationChange, RotationCommand, RotationRejected,
};

type Decision = Result<Outcome, CommandRejected>;

pub(super) fn evaluate(change_set: &mut ChangeSet<'_>, command: &RotationCommand) -> Decision {
    let base = change_set.base();
    base.require_level(Feature::Rotation.level())?;
    match command {
        RotationCommand::Begin(root) => begin(change_set, *root),
        RotationCommand::Move(id, report) => record_move(change_set, *id, report),
        RotationCommand::Finish(root) => finish(change_set, *root),
        RotationCommand::Reseal(secrets) => {
            let unchanged = secrets.iter().filter(|it| base.secret(it.accessor) == Some(&it.old));
            change_set
                .extend(unchanged.map(|it| Change::Secret(it.accessor, Some(it.new.clone()))));
            Ok(Outcome::Done)
        }
    }
}

fn begin(change_set: &mut ChangeSet<'_>, root: Digest) -> Decision {
    let base = change_set.base();
    if [base.rotation.next_root, base.identity.root].contains(&Some(root)) {
        return Ok(Outcome::Done);
    }
    if base.servers().any(|server| base.rotation.has_moved(server.id)) {
        return Err(RotationRejected::InProgress.into());
    }
    join_tokens::forget_former_servers(change_set);
    change_set.push(Change::Rotation(RotationChange::NextRoot(Some(root))));
    Ok(Outcome::Done)
}

fn record_move(change_set: &mut ChangeSet<'_>, id: NodeId, report: &MovedAgent) -> Decision {
    let base = change_set.base();
    base.agent(id).ok_or(CommandRejected::NoMember(id))?;
    let keys = report.keys.iter().take(limits::FORMER_ROOTS).copied().collect();
    let row = Arc::new(MovedAgent { root: report.root, keys });
    if base.rotation.next_root == Some(row.root) && base.rotation.report_of(id) != Some(&row) {
        change_set.push(Change::Rotation(RotationChange::Moved(id, Some(row))));
    }
    Ok(Outcome::Done)
}

fn finish(change_set: &mut ChangeSet<'_>, root: Digest) -> Decision {
    let base = change_set.base();
    if base.identity.root == Some(root) {
        return Ok(Outcome::Done);
    }
    if base.rotation.next_root != Some(root) {
        return Err(RotationRejected::Superseded.into());
    }
    // An edge can join again. A server without the new key would be cut off from its quorum.
    if let Some(server) = base.servers().find(|server| !base.rotation.has_moved(server.id)) {
        return Err(RotationRejected::ServerBehind(server.name.clone()).into());
    }
    // A report of an earlier rotation would keep the connections of its agent open.
    for (id, _) in base.rotation.moved.iter().filter(|(_, report)| report.root != root) {
        forget(change_set, *id);
    }
    join_tokens::forget_former_servers(change_set);
    if base.supports(Feature::OutdatedBackup) && base.last_backup.is_some() {
        change_set.push(Change::BackupSaved(OUTDATED_BACKUP));
    }
    change_set.push(Change::Rotation(RotationChange::NextRoot(None)));
    change_identity(change_set, |identity| identity.root = Some(root))
}

/// Removes an agent's report, if it has one.
pub(super) fn forget(change_set: &mut ChangeSet<'_>, id: NodeId) {
    if change_set.state().rotation.report_of(id).is_some() {
        change_set.push(Change::Rotation(RotationChange::Moved(id, None)));
    }
}

impl State {
    /// Returns the agents that have no certificate of the next root, with those that were removed
    /// for their silence and may return. Removed pods are left out, because nearly all are gone.
    pub fn unmoved_agents(&self) -> impl Iterator<Item = &Arc<Member>> {
        let lost = self.lost.values().filter(|agent| !self.has_joined_by_login(agent.id));
        let agents = self.members().chain(lost).filter(|_| self.rotation.next_root.is_some());
        agents.filter(|agent| !self.rotation.has_moved(agent.id))
    }

    /// Returns whether the cluster would admit an edge or relay again without its certificate.
    pub fn admits_again(&self, agent: &Member) -> bool {
        let token = self.token_of(agent.id).and_then(|id| self.token(id));
        agent.role.follows() && (token.is_some() || self.has_joined_by_login(agent.id))
    }
}
