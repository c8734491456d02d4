//! Commits what the leader observes of one datacenter: its catalog, or the age of an outage.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use remora_cluster::{Cluster, Consistency};
use remora_lifecycle::run_blocking;
use remora_model::Feature;
use remora_state::{
    CatalogOp, Command, CommandRejected, Freshness, LinkErrorKind, LinkRow, LinkUpdate, Outcome,
    State,
};

use crate::decode::Catalog;
use crate::diff::{Outputs, diff, diff_without_growth};
use crate::fetch::{Observation, Outage};
use crate::request::error;

/// A shorter outage is not reported: the other side elects a leader, or restarts a server.
pub const GRACE: Duration = Duration::from_secs(3);
/// Each update of the age wakes every agent, so they become rarer as an outage lasts.
const AGE_INTERVAL: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));
/// If the other side sends whole catalogs, a change of only a check's output is committed at most
/// this often.
const OUTPUT_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Writes one link, in one term of this leader.
pub struct Writer<'a> {
    pub cluster: &'a Cluster,
    pub name: Arc<str>,
    pub term: u64,
}

/// The local cluster has not confirmed a read or a write.
#[derive(Debug, thiserror::Error)]
pub enum NotCommitted {
    #[error("{0}")]
    NoSpace(CommandRejected),
    #[error("{0}")]
    Other(String),
}

impl Writer<'_> {
    /// `configured` is the row of the link before any contact.
    pub async fn run(&self, configured: &LinkRow, sender: &watch::Sender<Observation>) -> ! {
        let mut observed = sender.subscribe();
        let mut next_outputs = Instant::now();
        let mut failures = 0;
        loop {
            let observation = observed.borrow_and_update().clone();
            let result = match &observation {
                Observation::Pending => self.write_outage(configured, None).await,
                Observation::Failing(outage) => self.write_outage(configured, Some(outage)).await,
                Observation::Committed { .. } => {
                    let _ = observed.changed().await;
                    continue;
                }
                Observation::Catalog(catalog) => {
                    let is_due = catalog.has_cursor || Instant::now() >= next_outputs;
                    if is_due {
                        next_outputs = Instant::now() + OUTPUT_INTERVAL;
                    }
                    let outputs = if is_due { Outputs::Compare } else { Outputs::Ignore };
                    let result = self.write_catalog(configured, catalog.clone(), outputs).await;
                    if !matches!(result, Err(NotCommitted::Other(_))) {
                        let is_complete = result.is_ok() && catalog.omission.is_none();
                        sender.send_replace(Observation::Committed { is_complete });
                    }
                    result
                }
            };
            failures = if result.is_err() { failures + 1 } else { 0_u32 };
            if let Err(error) = result {
                if failures.is_power_of_two() {
                    tracing::warn!(datacenter = %self.name, %error, "cannot update the link");
                }
                drop(observation);
                sleep(RETRY_DELAY).await;
            } else if let Observation::Failing(outage) = observation {
                let recovered = observed.wait_for(|it| matches!(it, Observation::Catalog(_)));
                let _ = timeout(next_update(&outage, configured.max_stale), recovered).await;
            } else {
                drop(observation);
                let _ = observed.changed().await;
            }
        }
    }

    /// Returns the link's row after every write of this and of earlier leaders, even one whose
    /// outcome is unknown.
    pub async fn read_row(&self) -> Result<Option<Arc<LinkRow>>, NotCommitted> {
        let state = self.cluster.read(Consistency::Linearizable).await.map_err(not_committed)?;
        Ok(state.link(&self.name).cloned())
    }

    async fn write_outage(
        &self,
        configured: &LinkRow,
        outage: Option<&Outage>,
    ) -> Result<(), NotCommitted> {
        let old = self.read_row().await?;
        let row = row_during(outage, old.as_deref(), configured);
        if old.as_deref() == Some(&row) {
            return Ok(());
        }
        self.write(Vec::new(), Some(Arc::new(row))).await
    }

    async fn write_catalog(
        &self,
        configured: &LinkRow,
        catalog: Arc<Catalog>,
        outputs: Outputs,
    ) -> Result<(), NotCommitted> {
        let remote = catalog.clone();
        let whole = move |local: &State| diff(local, &remote, outputs);
        let row = self.current_row(configured, &catalog, catalog.omission.as_deref());
        let result = self.write_diff(configured, row, whole).await;
        if let Err(NotCommitted::NoSpace(why)) = &result {
            let omission = format!("new instances are missing: {why}");
            let row = self.current_row(configured, &catalog, Some(&omission));
            self.write_diff(configured, row, move |local| diff_without_growth(local, &catalog))
                .await?;
        }
        result
    }

    /// Returns the row of a link whose catalog has arrived.
    fn current_row(
        &self,
        configured: &LinkRow,
        catalog: &Catalog,
        omission: Option<&str>,
    ) -> Arc<LinkRow> {
        let mut row = LinkRow { freshness: Freshness::Current, ..configured.clone() };
        row.error = omission.map(|text| error(LinkErrorKind::Incomplete, text));
        if let Some(denial) = &catalog.denial {
            let kind = if self.cluster.snapshot().supports(Feature::DeniedServices) {
                LinkErrorKind::Denied(denial.kept.clone())
            } else {
                LinkErrorKind::Rejected
            };
            row.error = Some(error(kind, &denial.text));
            // Every agent fails the lookups of a service that is not in this list.
            row.services = row.services.map(|listed| Arc::new(&*listed - &denial.unavailable));
        }
        Arc::new(row)
    }

    async fn write_diff(
        &self,
        configured: &LinkRow,
        row: Arc<LinkRow>,
        diff: impl FnOnce(&State) -> Vec<Vec<CatalogOp>> + Send + 'static,
    ) -> Result<(), NotCommitted> {
        let old = self.read_row().await?;
        let local = self.cluster.snapshot().link_catalog(&self.name);
        let batches = run_blocking(move || diff(&local)).await;
        let mut batches = batches.map_err(not_committed)?;
        if batches.is_empty() && old.as_ref() == Some(&row) {
            return Ok(());
        }
        // Only the last entry declares the catalog complete.
        let last = batches.pop().unwrap_or_default();
        let between = Arc::new(row_between(old.as_deref().unwrap_or(configured), &row));
        for ops in batches {
            let begun = Instant::now();
            self.write(ops, Some(between.clone())).await?;
            // Leaves at least half of the log's time to local writes.
            sleep(begun.elapsed()).await;
        }
        self.write(last, Some(row)).await
    }

    pub async fn write(
        &self,
        ops: Vec<CatalogOp>,
        row: Option<Arc<LinkRow>>,
    ) -> Result<(), NotCommitted> {
        let update = LinkUpdate { name: self.name.clone(), term: self.term, ops, row };
        match self.cluster.propose(Command::Link(Box::new(update))).await.map_err(not_committed)? {
            Outcome::Refused(why @ CommandRejected::OverCapacity { .. }) => {
                Err(NotCommitted::NoSpace(why))
            }
            Outcome::Refused(why) => Err(not_committed(why)),
            _ => Ok(()),
        }
    }
}

fn not_committed(why: impl ToString) -> NotCommitted {
    NotCommitted::Other(why.to_string())
}

/// Returns the row for all entries of a catalog but the last. A service that only one of the rows
/// lists may lack its instances meanwhile, so its lookups must fail.
pub fn row_between(old: &LinkRow, new: &LinkRow) -> LinkRow {
    let services = match (&old.services, &new.services) {
        (Some(old), Some(new)) => Some(Arc::new(&**old & &**new)),
        (listed, None) | (None, listed) => listed.clone(),
    };
    LinkRow { services, ..old.clone() }
}

/// Returns the row of a link from which no new catalog has arrived.
pub fn row_during(outage: Option<&Outage>, old: Option<&LinkRow>, configured: &LinkRow) -> LinkRow {
    // The old `services` describe the catalog that is stored.
    let old = old.unwrap_or(configured).clone();
    let mut row = LinkRow { position: configured.position, max_stale: configured.max_stale, ..old };
    let Some(outage) = outage else { return row };
    if row.freshness == Freshness::Current && outage.age() < GRACE {
        return row;
    }
    if row.freshness != Freshness::Connecting {
        row.freshness = Freshness::Stale(outage.age());
    }
    let mut error = outage.error.clone();
    // These services are older than the outage, which only their row remembers after an election.
    if let Some(ages) = row.denied_services().filter(|ages| !ages.is_empty()) {
        error.kind = LinkErrorKind::Denied(ages.clone());
    }
    LinkRow { error: Some(error), ..row }
}

/// Returns the time until the row of a failing link is written again.
fn next_update(outage: &Outage, max_stale: Duration) -> Duration {
    let age = outage.age();
    let interval = (age / 10).clamp(AGE_INTERVAL.0, AGE_INTERVAL.1);
    let deadlines = [GRACE, max_stale].into_iter().filter_map(|at| at.checked_sub(age));
    deadlines.fold(interval, Duration::min)
}
