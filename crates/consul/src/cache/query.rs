//! The part of a query that is evaluated against a state, and can be cached.

use remora_model::Index;
use remora_state::{State, Topic};

use crate::http::acl_filter::AclFilter;
use crate::http::cached_body::CachedBody;
use crate::http::error::Result;

/// The index of a response. Clients wait for an index above it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueryIndex {
    pub index: Index,
    /// True if the item exists.
    pub found: bool,
}

/// A query whose response can be cached and waited for.
pub trait CacheableQuery: Send + Sync {
    /// Returns all topics that can raise the query's index.
    fn topics(&self) -> Vec<Topic>;

    fn mark(&self, state: &State) -> QueryIndex;

    /// Returns two indexes, one of which changes whenever the rows do, within one lineage. They
    /// cover more than the query's index if the rows include data that clients do not wait for.
    fn stamp(&self, state: &State) -> [Index; 2] {
        [self.mark(state).index, 0]
    }

    /// Returns the service, if the query looks one up.
    fn service(&self) -> Option<&str> {
        None
    }

    /// Returns an error if the caller may not even wait for the response.
    fn admit(&self, _: &AclFilter<'_>) -> Result<()> {
        Ok(())
    }

    /// Encodes the rows that the caller may see. [`Self::admit`] has succeeded before.
    fn answer(&self, acl_filter: &AclFilter<'_>) -> Result<CachedBody>;

    /// Returns a number whose change wakes the waiters even if the response is the same. Clients
    /// watch some queries only to learn when to read others.
    fn signal(&self, _acl_filter: &AclFilter<'_>) -> Result<u64> {
        Ok(0)
    }
}
