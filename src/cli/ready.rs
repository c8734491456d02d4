//! `remora ready`: reports through its exit code whether the agent is ready.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::anyhow;

use super::Result;
use super::api::{Api, ApiArgs};

/// Interval between polls of an agent that is not ready.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(clap::Args)]
pub(super) struct Args {
    /// Wait until the agent is ready, but no longer than this
    #[arg(
        long,
        value_name = "TIME",
        num_args = 0..=1,
        default_missing_value = "60s",
        value_parser = super::flags::duration
    )]
    wait: Option<Duration>,
    #[command(flatten)]
    api: ApiArgs,
}

pub(super) fn run(args: &Args) -> Result {
    let started = Instant::now();
    loop {
        let Err(error) = check(args) else { return Ok(()) };
        if args.wait.is_none_or(|wait| started.elapsed() >= wait) {
            return Err(error);
        }
        sleep(POLL_INTERVAL);
    }
}

/// Polls the agent once.
fn check(args: &Args) -> Result {
    let api = args.api.open()?;
    // The agent can serve its app even while the cluster has no leader.
    probe(&api, "/readyz?exclude=linearizable_read")?;
    // A server passes that probe before it has registered.
    probe(&api, "/readyz/registered")
}

/// Sends a probe. The error lists the readiness checks that fail.
fn probe(api: &Api, path: &str) -> Result {
    let reply = api.get(path)?;
    if reply.status.is_success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&reply.body);
    let failed = text.lines().filter_map(|line| line.strip_prefix("[-]"));
    let failed: Vec<&str> = failed.collect();
    Err(anyhow!("not ready: {}", failed.join("; ")).into())
}
