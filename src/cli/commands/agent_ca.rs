//! `remora agent-ca`: rotates the certificate authority with which agents authenticate each other.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::anyhow;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use tokio::time::{Instant, sleep};

use remora_admin_api::{AgentCa, FinishRequest, PendingAgent, RotateRequest};
use remora_identity::Key;
use remora_model::Role;
use remora_text::units::count;

use crate::cli::Result;
use crate::cli::console::output::{self, CommonArgs};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Show the CA, and the agents that have not moved to its successor
    Status(CommonArgs),
    /// Create a new CA, and wait until all running agents have moved to it
    Rotate(RotateArgs),
    /// Stop accepting the old CA
    Finish(FinishArgs),
}

#[derive(clap::Args)]
struct RotateArgs {
    /// Private key of the new CA: ECDSA on P-256, PEM [default: a server generates one]
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// How long to wait for the agents
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = crate::cli::flags::duration)]
    wait: Duration,
    #[command(flatten)]
    trust: TrustArgs,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(clap::Args)]
struct FinishArgs {
    /// Finish although some edges or relays have not moved. They must then join again
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    trust: TrustArgs,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(clap::Args)]
struct TrustArgs {
    /// Trust the hosts of removed agents, although their join token admits any server
    #[arg(long)]
    keep_token: bool,
}

pub(super) async fn run(args: &Args) -> Result {
    match &args.command {
        Command::Status(common) => {
            let ca = common.api.open()?.agent_ca().await?;
            common.output.print(&ca, &describe(&ca))
        }
        Command::Rotate(args) => rotate(args).await,
        Command::Finish(args) => finish(args).await,
    }
}

async fn rotate(args: &RotateArgs) -> Result {
    let key = args.key.as_deref().map(read_key).transpose()?;
    let api = args.common.api.open()?;
    let begun = Instant::now();
    let mut ca =
        api.rotate_agent_ca(&RotateRequest { key, keep_token: args.trust.keep_token }).await?;
    let next_root = ca.next_root;
    let is_awaited = |agent: &PendingAgent| agent.running || agent.role == Role::Server;
    while ca.pending.iter().any(is_awaited) && begun.elapsed() < args.wait {
        sleep(POLL_INTERVAL).await;
        ca = api.agent_ca().await?;
        if ca.next_root != next_root && ca.root != next_root {
            let why = "another command has replaced this rotation: see `remora agent-ca status`";
            return Err(anyhow!(why).into());
        }
    }
    args.common.output.print(&ca, &describe(&ca))?;
    if ca.pending.iter().any(is_awaited) {
        let why = "not all agents have moved yet. The rotation goes on, and the old CA is still \
                   accepted: see `remora status`, and run this command again to wait";
        return Err(anyhow!(why).into());
    }
    Ok(())
}

async fn finish(args: &FinishArgs) -> Result {
    let api = args.common.api.open()?;
    let was_in_progress = api.agent_ca().await?.next_root.is_some();
    let request = FinishRequest { force: args.force, keep_token: args.trust.keep_token };
    let ca = api.finish_agent_ca(&request).await?;
    let advice = if was_in_progress {
        "Agents accept no older CA. Save a backup now: after the loss of all servers, an earlier one \
         does not bring the agents back."
    } else {
        "This command has replaced no CA. `remora agent-ca rotate` begins a rotation."
    };
    args.common.output.print(&ca, &format!("{}\n{advice}", describe(&ca)))
}

/// Returns the key as the request has it.
fn read_key(file: &Path) -> anyhow::Result<String> {
    let der = remora_tls::read_private_key("--key", file)?;
    Key::from_der(&der).map_err(|error| anyhow!("--key {}: {error}", file.display()))?;
    Ok(BASE64_STANDARD.encode(der))
}

fn describe(ca: &AgentCa) -> String {
    let Some(root) = ca.root else { return "This cluster uses no certificates.".to_owned() };
    let Some(next_root) = ca.next_root else {
        return format!("Root: {root}\nNo rotation is in progress.");
    };
    let moved = count(ca.moved, "agent");
    let head = format!("Old root: {root}\nNew root: {next_root}\nMoved:    {moved}");
    let next_step = "The old CA is accepted until you run `remora agent-ca finish`.";
    if ca.pending.is_empty() {
        return format!("{head}\n{next_step}");
    }
    let titles = ["NOT MOVED", "ROLE", "STATE", "IF YOU FINISH NOW"];
    let table = output::table(titles, ca.pending.iter().map(row).collect());
    let removal = "`remora force-leave --prune NAME` removes an edge or relay that is gone.";
    format!("{head}\n\n{table}\n\n{removal}\n{next_step}")
}

fn row(agent: &PendingAgent) -> [String; 4] {
    let consequence = match (agent.role, agent.can_rejoin) {
        (Role::Server, _) => "refused: start or remove it",
        (_, false) => "needs a new join token",
        (_, true) => "must join again",
    };
    let state = if agent.running { "running" } else { "down" };
    [agent.name.as_str(), agent.role.as_str(), state, consequence].map(str::to_owned)
}
