//! Evaluates a query of the catalog on that of a linked datacenter.

use remora_model::Index;
use remora_state::{State, Topic};

use super::cached_query::{CacheableQuery, CachedBody, QueryIndex};
use crate::http::acl_filter::AclFilter;
use crate::http::error::Result;

pub struct LinkedQuery {
    pub datacenter: String,
    pub query: Box<dyn CacheableQuery>,
}

impl LinkedQuery {
    fn evaluate<T>(
        &self,
        acl_filter: &AclFilter<'_>,
        step: impl FnOnce(&AclFilter<'_>) -> Result<T>,
    ) -> Result<T> {
        step(&acl_filter.for_state(&acl_filter.state.in_datacenter(&self.datacenter)?))
    }
}

impl CacheableQuery for LinkedQuery {
    fn topics(&self) -> Vec<Topic> {
        let topics = self.query.topics().into_iter();
        topics.flat_map(|topic| topic.in_datacenter(Some(&self.datacenter))).collect()
    }

    fn mark(&self, state: &State) -> QueryIndex {
        match state.in_datacenter(&self.datacenter) {
            Ok(remote) => self.query.mark(&remote),
            Err(_) => QueryIndex { index: state.index(), found: false },
        }
    }

    /// No response has the stamp of an unreadable catalog.
    fn stamp(&self, state: &State) -> [Index; 2] {
        state.in_datacenter(&self.datacenter).map_or([Index::MAX; 2], |it| self.query.stamp(&it))
    }

    fn service(&self) -> Option<&str> {
        self.query.service()
    }

    fn admit(&self, acl_filter: &AclFilter<'_>) -> Result<()> {
        self.evaluate(acl_filter, |remote| self.query.admit(remote))
    }

    fn answer(&self, acl_filter: &AclFilter<'_>) -> Result<CachedBody> {
        self.evaluate(acl_filter, |remote| self.query.answer(remote))
    }

    fn signal(&self, acl_filter: &AclFilter<'_>) -> Result<u64> {
        self.evaluate(acl_filter, |remote| self.query.signal(remote))
    }
}
