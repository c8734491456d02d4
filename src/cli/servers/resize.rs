//! `remora servers resize`: makes the voters follow the replicas of a StatefulSet.

use std::time::Duration;

use anyhow::anyhow;
use serde_json::{Value, json};

use remora_model::limits;
use remora_text::errors::error_message;

use super::ServerList;
use super::resize_plan::{Goal, Step, next_step};
use crate::cli::api::{Api, ApiArgs};
use crate::cli::polling::{catch_up, retry};
use crate::cli::{CliError, Result, output};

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

fn parse_replicas(text: &str) -> std::result::Result<u32, String> {
    let is_valid = |n: &u32| usize::try_from(*n).is_ok_and(|n| (1..=limits::SERVERS).contains(&n));
    let replicas = text.parse().ok().filter(is_valid);
    replicas.ok_or_else(|| format!("from 1 to {} servers are allowed", limits::SERVERS))
}

pub(super) fn run(args: &Args) -> Result {
    let goal = Goal { prefix: &args.prefix, replicas: args.replicas, prune: args.prune };
    if !args.prune && args.from.is_some_and(|from| from <= args.replicas) {
        // The upgrade may be the repair of a cluster that is down, so nothing may block it.
        if let Err(failure) = prepare_growth(&goal, &args.api) {
            note!("the number of voters is unchanged: {}", error_message(&failure.error));
        }
        return output::print("no server has to stop");
    }
    let mut resize = Resize { goal, previous_voters: None };
    if let Err(failure) = retry(&args.api, args.timeout, |api| resize.advance(api)) {
        resize.roll_back(&args.api);
        let error = failure.error.context(format!("cannot resize to {}", args.replicas));
        return Err(CliError { exit: failure.exit, error });
    }
    output::print(&format!("voters: {}", args.replicas))
}

fn prepare_growth(goal: &Goal<'_>, api: &ApiArgs) -> Result {
    let api = api.open()?;
    match next_step(goal, &list_servers(&api)?) {
        Step::SetVoters(voters) if voters == goal.replicas => set_voters(&api, voters),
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
    fn advance(&mut self, api: &Api) -> Result {
        let mut list = list_servers(api)?;
        if next_step(&self.goal, &list) == Step::Done {
            // A server shows new voters before they are committed. A later write commits them.
            set_voters(api, self.goal.replicas)?;
            list = list_servers(api)?;
        }
        let name = |id| list.servers.iter().find(|s| s.id == id).map_or("", |s| s.name.as_str());
        let reason = match next_step(&self.goal, &list) {
            Step::Done => return Ok(()),
            Step::Wait(reason) => reason,
            Step::SetVoters(voters) => {
                self.previous_voters.get_or_insert(list.settings.voters);
                set_voters(api, voters)?;
                format!("the number of voters is changing to {voters}")
            }
            Step::TransferLeader(id) => {
                post(api, "/admin/servers/transfer-leader", &json!({ "id": id }))?;
                format!("leadership is moving to {}", name(id))
            }
            Step::Remove(id) => {
                api.delete(&format!("/admin/servers/{id}"))?.success()?;
                format!("server {} is being removed", name(id))
            }
        };
        Err(anyhow!(reason).into())
    }

    /// Restores the number of voters if the StatefulSet keeps its size because this command fails.
    fn roll_back(&self, api: &ApiArgs) {
        let Some(voters) = self.previous_voters.filter(|_| !self.goal.prune) else { return };
        if api.open().and_then(|api| set_voters(&api, voters)).is_err() {
            note!("the number of voters was changed: run `remora servers set --voters {voters}`");
        }
    }
}

fn list_servers(api: &Api) -> Result<ServerList> {
    // Any server may answer, also one that lags or was removed.
    catch_up(api)?;
    api.get("/admin/servers")?.success()?.json()
}

fn set_voters(api: &Api, voters: u32) -> Result {
    post(api, "/admin/servers/set", &json!({ "voters": voters }))
}

fn post(api: &Api, path: &str, body: &Value) -> Result {
    api.post(path, serde_json::to_vec(body)?)?.success().map(drop)
}
