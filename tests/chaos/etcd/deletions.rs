//! Records when keys on leases were first seen to be deleted; the clients that own them wait for
//! it.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;

use remora_testkit::history::{Micros, Revision};

/// Maps each deleted key to the revision of its deletion and the time when a client first saw it.
#[derive(Clone)]
pub struct Deletions(Arc<watch::Sender<BTreeMap<String, (Revision, Micros)>>>);

impl Deletions {
    pub fn new() -> Deletions {
        Deletions(Arc::new(watch::Sender::default()))
    }

    pub fn record(&self, key: String, revision: Revision, now: Micros) {
        self.0.send_if_modified(|ends| {
            let known = ends.contains_key(&key);
            ends.entry(key).or_insert((revision, now));
            !known
        });
    }

    /// Waits until a key is deleted. These keys are never created again.
    pub async fn wait_for_deletion(&self, key: &str) -> (Revision, Micros) {
        let mut ends = self.0.subscribe();
        let ends = ends.wait_for(|ends| ends.contains_key(key)).await;
        ends.expect("the sender exists as long as `self`")[key]
    }
}
