//! `remora install`: copies a host's directory to `/etc/remora`, and starts or reloads the packaged agent.
//!
//! Nothing is changed before all checks have passed. If the agent then fails with the new files, one
//! that was running gets its previous files back. An interrupted run is completed by the next one.

mod access;
mod agent;
mod checks;
mod config;
mod files;
mod groups;
mod polkit;
mod readiness;
mod restore;
mod secrets;
mod system;

use std::path::{self, PathBuf};

use anyhow::{Context as _, anyhow};
use rustix::process::geteuid;

use super::JOIN_TOKEN;
use super::cluster_dir::CA_KEY;
use super::init::MANAGEMENT_TOKEN;
use crate::cli::console::output;
use crate::cli::{CliError, Result};
use agent::{Activation, Agent};
use config::HostConfig;
use files::Previous;
use readiness::Outcome;

const ETC: &str = "/etc/remora";
const DATA: &str = "/var/lib/remora";
/// The user and group of the packaged agent.
const USER: &str = "remora";
const SECRETS: [&str; 3] = [JOIN_TOKEN, MANAGEMENT_TOKEN, CA_KEY];

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Directory to install
    #[arg(long)]
    dir: PathBuf,
    /// Install although the existing agent seems to have another name or cluster
    #[arg(long)]
    force: bool,
    /// Drop an installed app that the directory lacks; may be repeated
    #[arg(long, value_name = "APP")]
    remove: Vec<String>,
    /// After the loss of all servers, on the first one only: start it from this backup
    #[arg(long, value_name = "BACKUP")]
    restore: Option<PathBuf>,
}

pub(in crate::cli) async fn run(args: &Args) -> Result {
    let backup = args.restore.as_ref().map(path::absolute).transpose()?;
    if let Some(file) = backup.as_ref().filter(|file| !file.is_file()) {
        return Err(CliError::usage(anyhow!("--restore: {} is not a file", file.display())));
    }
    if !geteuid().is_root() {
        return Err(anyhow!("run the installer as root").into());
    }
    if !system::succeeds("id", [USER]) {
        return Err(anyhow!("there is no user {USER}: install the remora package first").into());
    }
    // All other code refers to the directory's files by relative paths, and so may its config.
    let entered = std::env::set_current_dir(&args.dir);
    entered.with_context(|| format!("--dir: cannot open {}", args.dir.display()))?;
    let (config, installed) = (HostConfig::of_directory(), HostConfig::installed());
    checks::check_all(args, &config, &installed)?;
    // A directory may be writable only by the app's group.
    groups::arrange(&config, &installed)?;
    files::create_directories()?;
    if let Some(backup) = &backup {
        restore::run(backup, &config).await?;
    }
    install(&config, &installed).await?;
    let dir = std::env::current_dir()?;
    output::print(&format!(
        "{} holds secrets: delete it, unless it is your original",
        dir.display()
    ))
}

async fn install(config: &HostConfig, installed: &HostConfig) -> Result {
    let agent = Agent::connect()?;
    let was_running = agent::is_running();
    // Before the copy for a rollback, which would bring the replaced secrets back.
    secrets::protect()?;
    Previous::discard_unused()?;
    let mut previous = Previous::find();
    if was_running && previous.is_none() && files::any_differs()? {
        previous = Some(Previous::save(config, installed)?);
    }
    files::copy()?;
    polkit::update()?;
    agent::enable()?;

    // Equal files are not in effect after an interrupted run, or after a reload that was not applied.
    let is_due = !was_running
        || previous.is_some()
        || files::needs_restart()
        || !agent.has_applied_config().await;
    let mut activation = Activation::Restart;
    if is_due {
        activation = match agent.activate().await {
            Ok(activation) => activation,
            Err((activation, why)) => {
                return Err(roll_back(&agent, previous, activation, &why).await);
            }
        };
        previous = previous.map(Previous::release).transpose()?;
    }

    let outcome = agent.await_outcome().await;
    if !matches!(outcome, Outcome::Failed(_)) {
        Previous::discard()?;
    }
    let result = if is_due { "installed" } else { "unchanged" };
    let incomplete = |why: &str| Err(anyhow!("the files are installed, but {why}").into());
    match outcome {
        Outcome::Failed(why) => {
            let activation = if agent::is_running() { activation } else { Activation::Restart };
            Err(roll_back(&agent, previous, activation, &why).await)
        }
        Outcome::Pending(why) => incomplete(&why),
        Outcome::Bootstrapping => {
            output::print(&format!("{result}; this server waits for the others"))
        }
        Outcome::Ready => {
            // A loop over the servers must not stop the next one while the quorum depends on it.
            if config.is_server() && !agent.await_failure_tolerance().await {
                return incomplete("no other server may stop now: see remora status");
            }
            if let Some(entry) = agent.entry("settings/datacenter").await {
                return incomplete(&entry.text);
            }
            output::print(&format!("{result}; the agent is ready"))?;
            Ok(agent::print_status()?)
        }
    }
}

/// Returns to the files of the agent that was running, if any. Returns the error to exit with.
async fn roll_back(
    agent: &Agent,
    previous: Option<Previous>,
    activation: Activation,
    why: &str,
) -> CliError {
    let Some(previous) = previous else { return anyhow!("{why}").into() };
    if let Err(error) = previous.put_back().and_then(|()| polkit::update()) {
        return error.context(format!("{why}. The previous config cannot be put back")).into();
    }
    if let Err(error) = activation.by_systemd() {
        return error
            .context(format!("{why}. The previous config is back, but not in effect"))
            .into();
    }
    // The agent may have written them again. Stopping it first would close its upstreams' sockets.
    previous.revert_destinations();
    let access = previous.access();
    let (discarded, outcome) = (Previous::discard(), agent.await_outcome().await);
    access.iter().for_each(|file| file.restore(matches!(outcome, Outcome::Ready)));
    let remaining = match (discarded, outcome) {
        (Err(error), _) => format!(", but: {error:#}"),
        (_, Outcome::Pending(why) | Outcome::Failed(why)) => format!(", but: {why}"),
        (_, Outcome::Ready | Outcome::Bootstrapping) => String::new(),
    };
    anyhow!("{why}. The previous config is back{remaining}").into()
}
