//! The data that a request depends on, and whether an agent holds it. Pure.

use remora_state::State;

/// Data that an agent with a view may lack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// Keys, and what depends on them: leases, sessions, locks and watches.
    Keys,
    /// Any service, node or member.
    Catalog,
    Services(Vec<String>),
    /// The service of the prepared query with this name or id.
    Query(String),
}

impl Subject {
    /// Returns whether an agent with this state can answer as a server would.
    pub fn is_held(&self, state: &State) -> bool {
        match self {
            Subject::Keys => state.view().is_none(),
            Subject::Catalog => state.holds_catalog(),
            Subject::Services(names) => names.iter().all(|name| state.holds_service(name)),
            Subject::Query(name) => state.holds_query(name) && state.holds_failover(name),
        }
    }
}
