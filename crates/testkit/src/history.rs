//! Checks a recorded history of client requests for linearizability and other guarantees. Pure.
//!
//! Times are in microseconds, of one monotonic clock. Each value is written only once in a history,
//! so a value identifies its write.

mod check;
mod leases;
mod locks;
#[cfg(test)]
mod tests;
mod versions;
mod watches;

pub use leases::Lease;
pub use locks::Hold;
pub use watches::{Event, Watch};

/// A time in microseconds.
pub type Micros = u64;
/// A revision of the key-value store.
pub type Revision = u64;

/// An operation that a client requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Put {
        key: String,
        value: String,
    },
    /// A put that succeeds only if the key was last changed at `expected`. 0 means that the key
    /// must be absent.
    Cas {
        key: String,
        expected: Revision,
        value: String,
    },
    Delete {
        key: String,
    },
    /// A linearizable read: it sees everything that was acknowledged before the call.
    Get {
        key: String,
    },
    /// A stale read of the agent's own replica.
    StaleGet {
        key: String,
    },
}

/// The result of a read: the revision of the response, and the value with the revision that wrote
/// it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadResult {
    pub revision: Revision,
    pub value: Option<(String, Revision)>,
}

/// How an operation ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpResult {
    /// The write was applied at this revision; `None` if the response doesn't contain the revision.
    Wrote(Option<Revision>),
    /// Also the result of a deletion that found no key.
    Read(ReadResult),
    /// The operation wasn't applied and never will be.
    Failed,
    /// The operation may have been applied, or may still be applied.
    Unknown,
}

/// A finished request of a client, with its times and its outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The name of the client, for the report.
    pub client: String,
    pub action: Action,
    pub called: Micros,
    /// When the operation returned. If its outcome is unknown: when the client gave up.
    pub returned: Micros,
    pub end: OpResult,
}

/// Everything that the clients recorded.
#[derive(Debug, Clone, Default)]
pub struct History {
    pub operations: Vec<Operation>,
    pub watches: Vec<Watch>,
    pub leases: Vec<Lease>,
    pub holds: Vec<Hold>,
    /// The final state, read after everything else: key, value and revision of each existing key.
    /// Keys that a lease may have deleted must be left out of `operations`.
    pub last: Option<Vec<(String, String, Revision)>>,
}

/// An operation that was called but hasn't returned. If it is dropped, it isn't recorded.
#[derive(Debug)]
pub struct Pending {
    client: String,
    action: Action,
    called: Micros,
}

impl Pending {
    pub fn call(client: impl Into<String>, action: Action, now: Micros) -> Pending {
        Pending { client: client.into(), action, called: now }
    }

    pub fn end(self, end: OpResult, now: Micros) -> Operation {
        let Pending { client, action, called } = self;
        Operation { client, action, called, returned: now, end }
    }
}

impl History {
    pub fn record(&mut self, operation: Operation) {
        self.operations.push(operation);
    }

    /// Returns a description of each violation. An empty list means that the history is valid.
    pub fn check(&self) -> Vec<String> {
        let (versions, mut violations) = versions::Versions::collect(self);
        violations.extend(check::operations(self, &versions));
        violations.extend(check::last(self, &versions));
        violations.extend(self.watches.iter().flat_map(|watch| watch.check(&versions)));
        violations.extend(self.leases.iter().filter_map(Lease::check));
        violations.extend(locks::check(&self.holds));
        violations
    }

    /// Returns the number of acknowledged writes.
    pub fn acknowledged(&self) -> usize {
        let wrote = |operation: &&Operation| matches!(operation.end, OpResult::Wrote(_));
        self.operations.iter().filter(wrote).count()
    }
}

impl Action {
    pub fn key(&self) -> &str {
        match self {
            Action::Put { key, .. }
            | Action::Cas { key, .. }
            | Action::Delete { key }
            | Action::Get { key }
            | Action::StaleGet { key } => key,
        }
    }

    fn value(&self) -> Option<&str> {
        match self {
            Action::Put { value, .. } | Action::Cas { value, .. } => Some(value),
            _ => None,
        }
    }
}
