//! Detects changes of the app's files and environment variables.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use remora_cluster::Cluster;
use remora_lifecycle::rng;
use remora_replica::Watch;

use super::AppSpec;
use super::environment::{holds, topics, variables};

/// Debounce time: changes within it count as one.
const DEBOUNCE: Duration = Duration::from_secs(1);

/// Watcher of the app's files, and of the keys behind its environment variables.
pub(super) struct Changes {
    cluster: Cluster,
    prefixes: Vec<String>,
    pub(super) variables: BTreeMap<String, String>,
    splay: Duration,
    keys: Watch,
    files: watch::Receiver<u64>,
    /// The change that `next` has seen but not reported yet. Stored here because `next` may be
    /// cancelled.
    seen: Option<Change>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Key,
    File,
}

impl Changes {
    pub(super) fn new(cluster: &Cluster, files: watch::Receiver<u64>, spec: &AppSpec) -> Changes {
        let (cluster, keys) = (cluster.clone(), cluster.watch(topics(&spec.env)));
        // Read after the watch has begun, so that no change is missed.
        let variables = variables(&cluster.snapshot(), &spec.env);
        let (prefixes, splay) = (spec.env.clone(), spec.splay);
        Changes { cluster, prefixes, variables, splay, keys, files, seen: None }
    }

    /// Returns the current variables. The old ones stay if this agent may no longer hold the keys.
    fn current(&self) -> BTreeMap<String, String> {
        let state = self.cluster.snapshot();
        match holds(&state, &self.prefixes) {
            Ok(()) => variables(&state, &self.prefixes),
            Err(_) => self.variables.clone(),
        }
    }

    /// Returns the variables after the next change, once no further one has come for a while.
    pub(super) async fn next(&mut self) -> BTreeMap<String, String> {
        loop {
            if self.seen.is_none() {
                self.seen = Some(tokio::select! {
                    Ok(()) = self.files.changed() => Change::File,
                    () = self.keys.changed() => Change::Key,
                });
            }
            while let Ok(Ok(())) = timeout(DEBOUNCE, self.files.changed()).await {
                self.seen = Some(Change::File);
            }
            let is_changed = self.seen == Some(Change::File) || self.current() != self.variables;
            if is_changed {
                sleep(self.splay.mul_f64(rng::random_range(0.0..1.0))).await;
                self.variables = self.current();
            }
            self.seen = None;
            if is_changed {
                return self.variables.clone();
            }
        }
    }
}
