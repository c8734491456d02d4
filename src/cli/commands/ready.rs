//! `remora ready`: reports through its exit code whether the agent is ready.

use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::anyhow;
use tokio::time::sleep;

use remora_client::{Client, Probe};

use crate::agent::Signals;
use crate::cli::Result;
use crate::cli::connection::ApiArgs;
use crate::cli::console::signals::interrupted;

/// Interval between polls of an agent that is not ready.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often a long wait prints its reason.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Wait until the agent is ready, but no longer than this
    #[arg(
        long,
        value_name = "TIME",
        num_args = 0..=1,
        default_missing_value = "60s",
        value_parser = crate::cli::flags::duration
    )]
    wait: Option<Duration>,
    /// Also require that one of the agent's instances has become healthy, as a pod's readiness probe
    #[arg(long)]
    instances: bool,
    /// Record the first success as `FILE.$POD_UID`. From then on, only require that the agent responds
    #[arg(long, value_name = "FILE")]
    latch: Option<PathBuf>,
    #[command(flatten)]
    api: ApiArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    // As the first process of an init container, it would ignore SIGTERM without a handler.
    let mut signals = Signals::listen()?;
    tokio::select! {
        result = wait(args) => result,
        signal = signals.next() => Err(interrupted(signal, "waiting for the agent")),
    }
}

async fn wait(args: &Args) -> Result {
    let started = Instant::now();
    let mut next_report = REPORT_INTERVAL;
    loop {
        let Err(error) = check(args).await else { return Ok(()) };
        if args.wait.is_none_or(|wait| started.elapsed() >= wait) {
            return Err(error);
        }
        if started.elapsed() >= next_report {
            note!("remora: still waiting: {:#}", error.error);
            next_report = started.elapsed() + REPORT_INTERVAL;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Polls the agent once.
async fn check(args: &Args) -> Result {
    let api = args.api.open()?;
    // Pods with `hostIPC` share /dev/shm.
    let pod = env::var("POD_UID").unwrap_or_default();
    let latch = args.latch.as_ref().map(|file| file.with_added_extension(pod.replace('/', "-")));
    if latch.as_ref().is_some_and(|file| file.exists()) {
        api.probe_failures(Probe::WithoutLeader).await?;
        return Ok(());
    }
    require_ready(&api, args.instances).await?;
    if let Some(file) = &latch
        && let Err(error) = fs::write(file, "")
    {
        note!("remora: cannot write {}: {error}", file.display());
    }
    Ok(())
}

/// Fails with the reason unless the agent is ready. `instances` also requires a healthy instance.
pub(super) async fn require_ready(api: &Client, instances: bool) -> Result {
    // The agent can serve its app even while the cluster has no leader. A server passes the first
    // probe before it has registered.
    let instances = instances.then_some(Probe::Instances);
    for probe in [Probe::WithoutLeader, Probe::Registered].into_iter().chain(instances) {
        if let Some(failed) = api.probe_failures(probe).await? {
            return Err(anyhow!("not ready: {}", failed.join("; ")).into());
        }
    }
    Ok(())
}
