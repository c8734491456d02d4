//! Renews this agent's certificate, and closes connections of removed members.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use prometheus_client::metrics::gauge::Gauge;
use tokio::time::sleep;

use remora_lifecycle::{Backoff, Level, Repeats, TaskContext, rng, run_blocking, subject};
use remora_replica::Replica;
use remora_rpc::{ConnectionPool, PeerTls};
use remora_state::Topic;
use remora_telemetry::Metrics;

use super::credentials::AgentCredentials;
use super::join_client::{JoinRejection, ask_servers, request_renewal};
use super::token_cache::TokenCache;

const STORE_SUBJECT: &str = "cluster/certificate/file";
/// Interval at which the clock is checked, because it may jump.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Time from a change of the members to the check of all connections.
const RECHECK_DELAY: Duration = Duration::from_millis(100);
/// The pause after a check. While thousands of agents join, each check looks at all of them.
const RECHECK_PAUSE: Duration = Duration::from_millis(400);

/// The tasks that renew this agent's certificate and disconnect removed members.
pub struct CertRenewal {
    pub agent_credentials: Arc<AgentCredentials>,
    pub pool: ConnectionPool,
    pub replica: Replica,
    pub token_cache: Arc<TokenCache>,
    pub join: Vec<String>,
    pub context: TaskContext,
}

impl CertRenewal {
    pub fn spawn(self, metrics: &Metrics) {
        let left = metrics.gauge(
            "cluster_certificate_seconds",
            "Seconds until this agent's certificate expires; negative once expired",
        );
        let lifetime = metrics.gauge(
            "cluster_certificate_lifetime_seconds",
            "Seconds from the start to the end of the validity of this agent's certificate",
        );
        let clock_offset = metrics.gauge(
            "cluster_clock_offset_seconds",
            "Seconds by which this agent's clock is ahead of the servers'; 0 within 30 s of them",
        );
        let context = self.context.clone();
        let tls = self.pool.peer_tls().clone();
        let (credentials, token_cache) = (self.agent_credentials.clone(), self.token_cache.clone());
        let members = recheck(tls, self.replica.clone(), credentials, token_cache);
        context.spawn_until_shutdown("members' certificates", members);
        context.spawn_until_shutdown("own certificate", self.run(left, lifetime, clock_offset));
    }

    async fn run(self, left: Gauge, lifetime: Gauge, clock_offset: Gauge) {
        let mut jitter: f64 = rng::random();
        let pause = self.agent_credentials.lifetimes().leaf / 50;
        // Without a valid certificate the agent is cut off, and its servers may start later than it
        // does. So it retries more often than it checks the clock.
        let mut backoff =
            Backoff::new(pause.min(Duration::from_secs(1)), pause.min(CLOCK_CHECK_INTERVAL));
        let mut repeats = Repeats::default();
        loop {
            // Also after a renewal: by a clock that is days ahead, the new certificate is due too.
            let mut wait = pause.min(CLOCK_CHECK_INTERVAL);
            let mut problem = None;
            // Agents check at different moments, which spreads the renewals of a rotation.
            let must_move = self.agent_credentials.must_move(&self.replica.snapshot());
            if must_move || self.agent_credentials.is_due(jitter) {
                match self.renew().await {
                    Ok(()) => {
                        tracing::info!("certificate renewed");
                        backoff.reset();
                        jitter = rng::random();
                    }
                    Err(rejection) => {
                        problem = Some(self.describe(&rejection));
                        wait = backoff.next_delay();
                    }
                }
            }
            self.report(subject::CERTIFICATE, problem, &mut repeats);
            let unstored = self.flush().await;
            self.report(STORE_SUBJECT, unstored, &mut repeats);
            left.set(seconds_left(self.agent_credentials.ends(), self.agent_credentials.now()));
            if let Some(begins) = self.agent_credentials.begins() {
                lifetime.set(seconds_left(self.agent_credentials.ends(), begins));
            }
            clock_offset.set(self.agent_credentials.clock_offset().unwrap_or(0));
            sleep(wait).await;
        }
    }

    fn describe(&self, rejection: &JoinRejection) -> String {
        let Some(dates) = self.agent_credentials.unmet_dates() else {
            return format!("not renewed: {rejection}");
        };
        let (state, date) = if self.agent_credentials.now() < *dates.start() {
            ("is not valid before", *dates.start())
        } else {
            ("expired at", *dates.end())
        };
        format!(
            "not renewed: by this agent's clock, its certificate {state} {}; it waits until the \
             clock is corrected or a server issues a new one: {rejection}",
            humantime::format_rfc3339_seconds(date)
        )
    }

    /// Stores a certificate that is only in memory. Returns the warning if that fails again.
    async fn flush(&self) -> Option<String> {
        let store = self.agent_credentials.unflushed_store()?;
        let error = run_blocking(move || store.flush()).await.ok()?.err()?;
        Some(format!(
            "not stored: this agent uses its certificate from memory, and may need a join token \
             after a restart: {error}"
        ))
    }

    fn report(&self, subject: &str, problem: Option<String>, repeats: &mut Repeats) {
        let Some(problem) = problem else { return self.context.status_board.clear(subject) };
        if repeats.is_new(&problem) {
            tracing::warn!("certificate {problem}");
        }
        self.context.status_board.set(subject, Level::Warning, problem);
    }

    async fn renew(&self) -> Result<(), JoinRejection> {
        if self.agent_credentials.sign_own()? {
            return Ok(());
        }
        let ask = |addr| request_renewal(&self.agent_credentials, &self.pool, addr);
        ask_servers(&self.pool, &self.replica, &self.join, ask).await
    }
}

fn seconds_left(ends: Option<SystemTime>, now: SystemTime) -> i64 {
    let Some(ends) = ends else { return 0 };
    let seconds = |span: Duration| i64::try_from(span.as_secs()).unwrap_or(i64::MAX);
    match ends.duration_since(now) {
        Ok(left) => seconds(left),
        Err(over) => -seconds(over.duration()),
    }
}

/// Stops trusting the keys that the cluster has retired. Closes the connections that rest on those,
/// and those of removed members, in both directions.
async fn recheck(
    tls: PeerTls,
    replica: Replica,
    credentials: Arc<AgentCredentials>,
    token_cache: Arc<TokenCache>,
) {
    let mut watch = replica.watch([Topic::Members]);
    let mut root = credentials.pinned_root();
    loop {
        if let Err(error) = credentials.update_trust(&replica.snapshot()) {
            tracing::error!(%error, "cannot store the agents' CA without its retired keys");
        }
        tls.recheck();
        let former = std::mem::replace(&mut root, credentials.pinned_root());
        if former.is_some() && former != root {
            tracing::info!("the former root of the agents' CA is no longer trusted");
            token_cache.clear();
        }
        sleep(RECHECK_PAUSE).await;
        // An edge that was away may learn of the new root before its certificate proves it.
        tokio::select! {
            biased;
            _ = watch.changed() => {}
            () = credentials.certificate_replaced() => {}
        }
        sleep(RECHECK_DELAY).await;
    }
}
