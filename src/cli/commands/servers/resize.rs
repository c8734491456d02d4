//! `remora servers resize`: makes the voters follow the replicas of a StatefulSet.

use std::time::Duration;

use anyhow::anyhow;

use remora_admin_api::{ServerList, SettingsRequest};
use remora_client::{Client, Probe};
use remora_model::limits;
use remora_text::errors::error_message;

use super::resize_plan::{Goal, Step, next_step};
use crate::cli::connection::ApiArgs;
use crate::cli::console::output;
use crate::cli::polling::retry;
use crate::cli::{CliError, Result};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Name of the servers without their ordinal, such as `remora-`
    #[arg(long)]
    prefix: String,
    /// New number of servers
    #[arg(long, value_name = "N", value_parser = parse_replicas)]
    replicas: u32,
    /// Current number of servers. If none has to stop, the command succeeds even without a cluster
    #[arg(long, value_name = "N")]
    from: Option<u32>,
    /// After the change: wait until all servers vote, and remove those that have stopped
    #[arg(long)]
    prune: bool,
    /// Fail after this time
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = crate::cli::flags::duration)]
    timeout: Duration,
    #[command(flatten)]
    api: ApiArgs,
}

fn parse_replicas(text: &str) -> anyhow::Result<u32> {
    let is_valid = |n: &u32| usize::try_from(*n).is_ok_and(|n| (1..=limits::SERVERS).contains(&n));
    let replicas = text.parse().ok().filter(is_valid);
    replicas.ok_or_else(|| anyhow!("from 1 to {} servers are allowed", limits::SERVERS))
}

pub(super) async fn run(args: &Args) -> Result {
    let goal = Goal { prefix: &args.prefix, replicas: args.replicas, prune: args.prune };
    if !args.prune && args.from.is_some_and(|from| from <= args.replicas) {
        // The upgrade may be the repair of a cluster that is down, so nothing may block it.
        if let Err(failure) = prepare_growth(&goal, &args.api).await {
            note!("the number of voters is unchanged: {}", error_message(&failure.error));
        }
        return output::print("no server has to stop");
    }
    let mut resize = Resize { goal, previous_voters: None };
    if let Err(failure) =
        retry(&args.api, args.timeout, async |api| resize.advance(api).await).await
    {
        resize.roll_back(&args.api).await;
        let error = failure.error.context(format!("cannot resize to {}", args.replicas));
        return Err(CliError { exit: failure.exit, error });
    }
    output::print(&format!("voters: {}", args.replicas))
}

async fn prepare_growth(goal: &Goal<'_>, api: &ApiArgs) -> Result {
    let api = api.open()?;
    match next_step(goal, &list_servers(&api).await?) {
        Step::SetVoters(voters) if voters == goal.replicas => set_voters(&api, voters).await,
        _ => Ok(()),
    }
}

struct Resize<'a> {
    goal: Goal<'a>,
    /// The configured number of voters before this command changed it.
    previous_voters: Option<u32>,
}

impl Resize<'_> {
    /// Takes the next step. Succeeds only if none is left.
    async fn advance(&mut self, api: &Client) -> Result {
        let mut list = list_servers(api).await?;
        if next_step(&self.goal, &list) == Step::Done {
            // A server shows new voters before they are committed. A later write commits them.
            set_voters(api, self.goal.replicas).await?;
            list = list_servers(api).await?;
        }
        let name = |id| list.servers.iter().find(|s| s.id == id).map_or("", |s| s.name.as_str());
        let reason = match next_step(&self.goal, &list) {
            Step::Done => return Ok(()),
            Step::Wait(reason) => reason,
            Step::SetVoters(voters) => {
                self.previous_voters.get_or_insert(list.settings.voters);
                set_voters(api, voters).await?;
                format!("the number of voters is changing to {voters}")
            }
            Step::TransferLeader(id) => {
                api.transfer_leader(Some(&id.to_string())).await?;
                format!("leadership is moving to {}", name(id))
            }
            Step::Remove(id) => {
                // Its volume is kept, and the pod returns with it if the StatefulSet grows again.
                if api.remove_server(&id.to_string()).await?.excluded {
                    api.undo_revoke(name(id)).await?;
                }
                format!("server {} is being removed", name(id))
            }
        };
        Err(anyhow!(reason).into())
    }

    /// Restores the number of voters if the StatefulSet keeps its size because this command fails.
    async fn roll_back(&self, api: &ApiArgs) {
        let Some(voters) = self.previous_voters.filter(|_| !self.goal.prune) else { return };
        if async { set_voters(&api.open()?, voters).await }.await.is_err() {
            note!("the number of voters was changed: run `remora servers set --voters {voters}`");
        }
    }
}

async fn list_servers(api: &Client) -> Result<ServerList> {
    // Any server may answer, also one that lags or was removed.
    api.probe(Probe::LinearizableRead).await?;
    Ok(api.servers().await?.value)
}

async fn set_voters(api: &Client, voters: u32) -> Result {
    let request = SettingsRequest { voters: Some(voters), ..SettingsRequest::default() };
    Ok(api.change_settings(&request).await.map(drop)?)
}
