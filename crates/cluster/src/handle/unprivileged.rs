//! Keeps callers without rights from using up the log, or the memory for waiting requests.

use futures::FutureExt as _;

use remora_access::{AclError, Caller, Level, Resource};
use remora_lifecycle::memory::{CONNECTION, Class, Reservation};
use remora_model::Revision;
use remora_state::{Command, CommandRejected, Outcome, Proposal};

use super::{Cluster, Consistency};
use crate::peer::error::ProposeError;

#[derive(Debug, thiserror::Error)]
#[error("too many requests of callers without permissions are waiting on this agent")]
pub struct TooManyWaiters;

impl Cluster {
    /// Admits a blocking query or a stream about `subjects` of these resources. Returns a
    /// reservation if the caller may read none, which must last as long as the request.
    pub fn admit_waiter(
        &self,
        caller: &Caller,
        resources: &[Resource],
        subjects: usize,
    ) -> Result<Option<Reservation>, TooManyWaiters> {
        if self.snapshot().has_any_right(caller, resources, Level::Read) {
            return Ok(None);
        }
        let pool = Class::UnprivilegedWaiters.pool();
        pool.try_reserve(subjects * CONNECTION).map(Some).ok_or(TooManyWaiters)
    }

    /// Returns the outcome of a command that would change nothing, if its caller may write nothing.
    /// In the log, such a command costs as much as any other.
    pub(super) async fn dry_run(
        &self,
        caller: &Caller,
        command: &Command,
    ) -> Result<Option<(Outcome, Revision)>, ProposeError> {
        if self.snapshot().has_any_right(caller, &Resource::ALL, Level::Write) {
            return Ok(None);
        }
        let state = self.read(Consistency::Linearizable).boxed().await;
        let state = state.map_err(|_| ProposeError::NoLeader)?;
        let proposal =
            Proposal { stamp: state.stamp(), command: command.clone().by(caller.clone()) };
        let (outcome, changes) = state.apply(state.applied(), &proposal);
        let is_final = match &outcome {
            // The secret of a first bootstrap is encrypted only on its way into the log.
            Outcome::Refused(CommandRejected::Acl(why)) => *why != AclError::Unsealed,
            Outcome::Refused(CommandRejected::Denied(_)) => true,
            // A view may lack the rows that the command changes.
            _ => changes.rows.is_empty() && state.view().is_none(),
        };
        Ok(is_final.then_some((outcome, state.revision())))
    }
}
