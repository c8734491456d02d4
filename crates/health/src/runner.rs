//! Schedules health checks.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use tokio::sync::{Semaphore, broadcast, mpsc};
use tokio::time::{Instant, timeout};

use remora_lifecycle::{Shutdown, TaskContext, Tasks};
use remora_model::{CheckDef, CheckKind, Folded, Health, Target, limits};
use remora_net::dial::Dialer;
use remora_telemetry::Metrics;

use super::HealthError;
use super::flap_filter::{FlapFilter, FlapOutcome};
use super::probe::Probe;
use super::probe_error::ProbeError;
use super::probe_times::ProbeTimes;
use super::tls::TlsTable;

/// Longest interval between the probes of an app that was just started.
const STARTUP_INTERVAL: Duration = Duration::from_secs(1);

/// A probe of an instance that has been open for this long is reported as slow, before its result.
const SLOW_PROBE: Duration = Duration::from_millis(1500);
/// That lasts until a probe ends within this time, so an app under load does not cause two writes for
/// each probe.
const PROMPT_PROBE: Duration = Duration::from_secs(1);

/// A check update: a status that has changed, or new output for one that hasn't.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckUpdate {
    pub check: Arc<str>,
    pub status: Health,
    pub output: String,
    /// Every failure since the last good result of this probe was a timeout.
    pub only_timeouts: bool,
    /// The probe is still open after `SLOW_PROBE`, or none has been prompt since one was.
    pub is_slow: bool,
    /// Identifies the start of the probe that sent this update. See [`Runner::is_current`].
    start: u64,
}

/// The running probes, by check id. A check without a probe (TTL, static) is no error.
pub struct Runner {
    running: BTreeMap<Arc<str>, Running>,
    /// Keeps the hanging probes of one service from delaying those of the others.
    service_permits: BTreeMap<Option<Folded>, Arc<Semaphore>>,
    starts: u64,
    shared: Shared,
}

#[derive(Clone)]
struct Running {
    def: CheckDef,
    service: Option<Folded>,
    is_configured: bool,
    service_permits: Arc<Semaphore>,
    start: u64,
    stop: Shutdown,
}

#[derive(Clone)]
struct Shared {
    /// Has the TLS configuration that all probes share.
    dialer: Dialer,
    tls: TlsTable,
    findings: mpsc::Sender<CheckUpdate>,
    permits: Arc<Semaphore>,
    tasks: Tasks,
    probes: Counter,
    status_changes: Counter,
    times: ProbeTimes,
    trigger: ProbeTrigger,
    recovery: Duration,
    status_board: remora_lifecycle::StatusBoard,
}

/// Runs probes ahead of their schedule. Each holds the sender that it receives until it has reported.
#[derive(Debug, Clone)]
pub struct ProbeTrigger {
    rounds: broadcast::Sender<mpsc::Sender<()>>,
    stop: Shutdown,
}

impl ProbeTrigger {
    /// Returns once every probe has run again, and sent what it has found.
    pub async fn run_all(&self) {
        let (running, mut done) = mpsc::channel(1);
        drop(self.rounds.send(running));
        done.recv().await;
    }

    /// Stops all probes for good. Their checks keep the last results.
    pub fn stop_all(&self) {
        self.stop.begin();
    }
}

impl Runner {
    /// Creates a runner, and the channel on which the findings arrive. While the channel is full,
    /// the probes wait. A check runs every second for `recovery` after it turns critical.
    pub fn new(
        tls: TlsTable,
        recovery: Duration,
        context: &TaskContext,
        metrics: &Metrics,
    ) -> Result<(Runner, mpsc::Receiver<CheckUpdate>), HealthError> {
        let (findings, received) = mpsc::channel(limits::PROBE_RESULTS);
        let shared = Shared {
            dialer: Dialer::new().map_err(|error| HealthError::Client(error.to_string()))?,
            tls,
            findings,
            permits: Arc::new(Semaphore::new(limits::PROBES_IN_FLIGHT)),
            tasks: context.tasks.clone(),
            probes: metrics.counter("health_probes", "Health checks run"),
            status_changes: metrics.counter("health_turns", "Health check status changes"),
            times: ProbeTimes::default(),
            recovery,
            status_board: context.status_board.clone(),
            trigger: ProbeTrigger {
                rounds: broadcast::Sender::new(1),
                stop: context.shutdown.child(),
            },
        };
        let service_permits = BTreeMap::new();
        Ok((Runner { running: BTreeMap::new(), service_permits, starts: 0, shared }, received))
    }

    /// Returns the times of the last and next run of each check.
    pub fn times(&self) -> ProbeTimes {
        self.shared.times.clone()
    }

    pub fn trigger(&self) -> ProbeTrigger {
        self.shared.trigger.clone()
    }

    /// Runs a check from now on. A check that already runs with the same definition isn't
    /// restarted. `service` is the name of its service, if it has one. Only a check that
    /// `is_configured` gets the rights of a local client at this agent's own listeners.
    pub fn put(&mut self, def: &CheckDef, service: Option<Folded>, is_configured: bool) {
        if let Some(old) = self.running.get(&def.id)
            && (&old.def, &old.service, old.is_configured) == (def, &service, is_configured)
        {
            return;
        }
        self.start(def, service, is_configured, None);
    }

    /// Restarts a probe as if it had reported this status. Returns false if there is none.
    pub fn resume(&mut self, check: &str, status: Health) -> bool {
        let Some(old) = self.running.get(check).cloned() else { return false };
        self.start(&old.def, old.service, old.is_configured, Some(status));
        true
    }

    fn start(
        &mut self,
        def: &CheckDef,
        service: Option<Folded>,
        is_configured: bool,
        known: Option<Health>,
    ) {
        self.remove(&def.id);
        let Some(probe) = Probe::of(def) else { return };
        self.starts += 1;
        if self.service_permits.len() > 2 * self.running.len() {
            self.service_permits.retain(|_, permits| Arc::strong_count(permits) > 1);
        }
        let permits = self.service_permits.entry(service.clone());
        let permits = permits.or_insert_with(|| Semaphore::new(limits::PROBES_PER_SERVICE).into());
        let running = Running {
            def: def.clone(),
            service,
            is_configured,
            service_permits: permits.clone(),
            start: self.starts,
            stop: self.shared.trigger.stop.child(),
        };
        self.running.insert(def.id.clone(), running.clone());
        self.shared.times.add(&def.id);
        let mut shared = self.shared.clone();
        shared.dialer.is_configured = is_configured;
        self.shared.tasks.spawn("probe", async move {
            running.stop.clone().or(watch(shared, running, probe, known)).await;
        });
    }

    pub fn remove(&mut self, check: &str) {
        if let Some(running) = self.running.remove(check) {
            running.stop.begin();
            self.shared.times.remove(check);
        }
    }

    /// Returns false for a finding of a probe that has been stopped or redefined since.
    pub fn is_current(&self, finding: &CheckUpdate) -> bool {
        self.running.get(&finding.check).is_some_and(|running| running.start == finding.start)
    }
}

/// Logs that a check isn't passing any more and why, and that it passes again. A check that passes
/// from the start isn't logged.
pub fn log_status_change(check: &str, before: Option<Health>, now: Health, output: &str) {
    match (before, now) {
        (_, Health::Critical | Health::Warning) => {
            tracing::warn!(check, why = reason(output), "the check is now {now}");
        }
        (Some(_), Health::Passing) => tracing::info!(check, "the check is now {now}"),
        (None, Health::Passing) => {}
    }
}

/// Returns the first line of the output that isn't blank, truncated for the log.
fn reason(output: &str) -> String {
    let line = output.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    line.chars().take(limits::LOGGED_OUTPUT).collect()
}

/// Probes at once, then at each interval. A probe that takes longer delays the next one. The second
/// probe comes early by a random part of the interval, so that checks that were started together
/// don't stay in step. Until the check is no longer critical for the first time, probes are more
/// frequent.
async fn watch(shared: Shared, running: Running, probe: Probe, known: Option<Health>) {
    let Running { def, service, service_permits, start, .. } = running;
    let mut filter = FlapFilter::new(def.flaps);
    if let Some(status) = known {
        filter.observe(status);
    }
    // The current status, and the output that was reported with it.
    let mut reported = known.map(|status| (status, String::new()));
    let early = probe.interval.mul_f64(rand::random_range(0.0..1.0));
    let started = Instant::now();
    let (mut starting, mut failed_at) = (known.is_none_or(|it| it == Health::Critical), None);
    // A failure other than a timeout has occurred since the last good result.
    let mut has_failed = false;
    let mut is_slow = false;
    // A UDP check passes by waiting for its whole timeout.
    let is_udp = matches!(&def.kind, CheckKind::Probe { target, .. } if matches!(**target, Target::Udp { .. }));
    let may_be_slow = def.service_id.is_some() && !is_udp;
    let update = |status, output, only_timeouts, is_slow| CheckUpdate {
        check: def.id.clone(),
        status,
        output,
        only_timeouts,
        is_slow,
        start,
    };
    let mut next = started;
    let mut gap = early;
    let mut trigger = shared.trigger.rounds.subscribe();
    loop {
        let _triggered = tokio::time::timeout_at(next, trigger.recv()).await;
        // The semaphores are never closed.
        let permits = (service_permits.acquire().await, shared.permits.acquire().await);
        let probed = Instant::now();
        let dialer = shared.tls.dialer(&shared.dialer, service.as_ref(), &def.id).await;
        shared.tls.report(&shared.status_board);
        let mut running = pin!(probe.run(&dialer));
        let result = match timeout(SLOW_PROBE, &mut running).await {
            Ok(result) => result,
            Err(_) => {
                if let Some((status, output)) = &reported
                    && *status != Health::Critical
                    && may_be_slow
                    && !is_slow
                {
                    // Without waiting, because the probe's own timeout runs meanwhile.
                    let slow = update(*status, output.clone(), false, true);
                    is_slow = shared.findings.try_send(slow).is_ok();
                }
                running.await
            }
        };
        let is_prompt_again = is_slow && probed.elapsed() < PROMPT_PROBE;
        is_slow &= !is_prompt_again;
        let is_timeout = result.as_ref().is_err_and(ProbeError::is_timeout);
        let (result, output) = result.unwrap_or_else(|error| (Health::Critical, error.to_string()));
        has_failed = result == Health::Critical && (has_failed || !is_timeout);
        drop(permits);
        shared.probes.inc();
        if result != Health::Passing {
            tracing::debug!(check = %def.id, %output, "probe result: {result}");
        }
        let to_report = match filter.observe(result) {
            FlapOutcome::Changed(status) => {
                starting &= status == Health::Critical;
                failed_at = (status == Health::Critical).then_some(probed);
                shared.status_changes.inc();
                log_status_change(
                    &def.id,
                    reported.as_ref().map(|(before, _)| *before),
                    status,
                    &output,
                );
                Some(status)
            }
            FlapOutcome::Confirmed => {
                reported.as_ref().filter(|(_, said)| *said != output).map(|(status, _)| *status)
            }
            FlapOutcome::BelowThreshold => None,
        };
        if failed_at.is_some_and(|at| probed - at < shared.recovery) {
            gap = gap.min(STARTUP_INTERVAL);
        }
        next = probed + if starting { gap.min(startup_interval(started.elapsed())) } else { gap };
        gap = probe.interval;
        shared.times.ran(&def.id, next);
        // The status may differ from the result: a bad result may cause only a warning.
        let current = reported.as_ref().filter(|_| is_prompt_again).map(|(status, _)| *status);
        let Some(status) = to_report.or(current) else { continue };
        reported = Some((status, output.clone()));
        let only_timeouts = is_timeout && !has_failed;
        if shared.findings.send(update(status, output, only_timeouts, is_slow)).await.is_err() {
            return;
        }
    }
}

/// Returns the longest interval of a check that has been critical since it was started, `age` ago.
/// Most apps take seconds to start and some take minutes: each is found within a tenth of that
/// time.
fn startup_interval(age: Duration) -> Duration {
    (age / 10).max(STARTUP_INTERVAL)
}
