//! Reports the follower's progress as the TTL check of a service. So `status`, the web UI and alerts
//! show a follower that fails, hangs or was killed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use remora_client::{Client, Reason, Result};
use remora_model::{CheckDef, CheckKind, Health, ServiceDef};

use super::super::target::Target;

pub(in crate::consul) const SERVICE: &str = "remora-import";
const INTERVAL: Duration = Duration::from_secs(2);
const TTL: Duration = Duration::from_secs(30);
/// Rounds start every 10 s, but one of a large Consul takes long.
const MAX_SILENCE: Duration = Duration::from_secs(60);

/// For each kind of data: when its last round ended, and how.
#[derive(Default)]
pub(super) struct Progress(RefCell<BTreeMap<&'static str, (Instant, Health)>>);

impl Progress {
    pub(super) fn record(&self, what: &'static str, health: Health) {
        self.0.borrow_mut().insert(what, (Instant::now(), health));
    }

    /// The output has no details, because its readers may lack the right to see keys or tokens.
    fn verdict(&self) -> (Health, String) {
        let rounds = self.0.borrow();
        let judged = rounds.iter().map(|(what, (ended, health))| {
            (if ended.elapsed() < MAX_SILENCE { *health } else { Health::Critical }, *what)
        });
        let (health, what) = judged.max().unwrap_or((Health::Passing, ""));
        let output = match health {
            Health::Passing => "following Consul".to_owned(),
            Health::Warning => format!("not all of {what} can be copied: see the importer's log"),
            Health::Critical => format!("no progress in copying {what}: see the importer's log"),
        };
        (health, output)
    }

    /// Runs until the request to stop.
    pub(super) async fn publish(&self, target: &Target<'_>, mut stop: watch::Receiver<bool>) {
        let mut has_failed = false;
        while !*stop.borrow() {
            if let Err(error) = self.report(&target.api).await
                && !std::mem::replace(&mut has_failed, true)
            {
                target.console.note(&format!("cannot report the progress to Remora: {error}"));
            }
            let _ = timeout(INTERVAL, stop.changed()).await;
        }
        // If this fails, the check expires, which is true too.
        let _ = target.api.deregister_service(SERVICE).await;
    }

    async fn report(&self, api: &Client) -> Result {
        let (initial, output) = self.verdict();
        match api.update_check(SERVICE, initial, &output).await {
            Err(error) if error.has_reason(Reason::UnknownCheck) => {}
            updated => return updated,
        }
        // An earlier run may have used another agent.
        let _ = api.deregister_service(SERVICE).await;
        let check = CheckDef::new(SERVICE, "Import from Consul", CheckKind::Ttl { ttl: TTL });
        api.register_service(&ServiceDef::new(SERVICE, SERVICE), &[CheckDef { initial, ..check }])
            .await
            .map(drop)
    }
}
