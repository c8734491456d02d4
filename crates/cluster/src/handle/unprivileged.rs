//! Keeps callers without rights from using up the log, or the memory for waiting requests.

use std::sync::Arc;

use futures::FutureExt as _;

use remora_access::{Caller, Level, Resource};
use remora_lifecycle::memory::{CONNECTION, Class, Reservation};
use remora_state::State;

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

    /// Returns the newest state if the caller may write nothing. Its command should
    /// be tried on that state first: in the log, a denied one costs as much as any other.
    pub async fn state_for_dry_run(
        &self,
        caller: &Caller,
    ) -> Result<Option<Arc<State>>, ProposeError> {
        if self.snapshot().has_any_right(caller, &Resource::ALL, Level::Write) {
            return Ok(None);
        }
        let state = self.read(Consistency::Linearizable).boxed().await;
        state.map(Some).map_err(|_| ProposeError::NoLeader)
    }
}
