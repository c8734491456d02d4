//! Keeps callers without rights from using up the memory for waiting requests.

use remora_access::{Caller, Level, Resource};
use remora_lifecycle::memory::{CONNECTION, Class, Reservation};

use super::Cluster;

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
}
