//! Records when keys on leases were first seen to be deleted; the clients that own them wait for
//! it.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;

use remora_testkit::history::{Micros, Revision};

/// Maps the revision of each deletion of one key to the time when a client first saw it.
type Seen = BTreeMap<Revision, Micros>;

/// The deletions of each key. A retried Lock may create its key a second time.
#[derive(Clone)]
pub struct Deletions(Arc<watch::Sender<BTreeMap<String, Seen>>>);

impl Deletions {
    pub fn new() -> Deletions {
        Deletions(Arc::new(watch::Sender::default()))
    }

    pub fn record(&self, key: String, revision: Revision, now: Micros) {
        self.0.send_if_modified(|ends| {
            let seen = ends.entry(key).or_default();
            let known = seen.contains_key(&revision);
            seen.entry(revision).or_insert(now);
            !known
        });
    }

    /// Waits for the first deletion of a key from a revision on.
    pub async fn wait_for_deletion(&self, key: &str, from: Revision) -> (Revision, Micros) {
        let mut ends = self.0.subscribe();
        loop {
            let first = first_from(ends.borrow_and_update().get(key), from);
            if let Some(first) = first {
                return first;
            }
            ends.changed().await.expect("the sender exists as long as `self`");
        }
    }
}

fn first_from(seen: Option<&Seen>, from: Revision) -> Option<(Revision, Micros)> {
    seen?.range(from..).next().map(|(revision, at)| (*revision, *at))
}
