//! `remora reload`: makes the agent reload its config file.

use remora_client::Definitions;
use remora_lifecycle::subject::CONFIG;
use remora_text::printable;
use remora_text::units::count;

use crate::cli::connection::ApiArgs;
use crate::cli::console::output;
use crate::cli::pending::is_delivered;
use crate::cli::{CliError, Result, local_catalog};

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Send SIGHUP to this process instead of calling the API, and fail unless the whole config is
    /// applied. For ExecReload in a unit with a RuntimeDirectory
    #[arg(long, value_name = "PID", value_parser = clap::value_parser!(i32).range(1..))]
    pid: Option<i32>,
    #[command(flatten)]
    api: ApiArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    if let Some(pid) = args.pid {
        crate::agent::request_reload(pid).await?;
        return output::print("reloaded");
    }
    let api = args.api.open()?;
    let before = local_catalog::instances(&api).await;
    let is_done = is_delivered(&api, api.reload().await?).await;
    let status = api.status().await?;
    let mut report = "reloaded".to_owned();
    if is_done && let Some((before, after)) = before.zip(local_catalog::instances(&api).await) {
        report = format!("{report}: {}", describe_changes(&before, &after));
    }
    // The agent's problems include the config keys that need a restart.
    if let Some(entry) = status.board.iter().flatten().find(|entry| entry.subject == CONFIG) {
        report = format!("{report}, except for {}", printable(&entry.text));
    }
    output::print(&report)?;
    if is_done {
        Ok(())
    } else {
        Err(CliError::pending("a change of this agent's services or checks"))
    }
}

fn describe_changes(before: &Definitions, after: &Definitions) -> String {
    let added = after.keys().filter(|id| !before.contains_key(*id)).count();
    let removed = before.keys().filter(|id| !after.contains_key(*id)).count();
    let changed = after.iter().filter(|(id, new)| before.get(*id).is_some_and(|old| old != *new));
    let changed = changed.count();
    let instances = count(after.len(), "instance");
    format!("{instances} registered ({added} added, {changed} changed, {removed} removed)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_counted_by_id() {
        let parse = |text| serde_json::from_str::<Definitions>(text).unwrap();
        let before = parse(r#"{"same": 1, "changed": 1, "removed": 1, "removed too": 1}"#);
        let after = parse(r#"{"same": 1, "changed": 2, "added": 1}"#);
        let expected = "3 instances registered (1 added, 1 changed, 2 removed)";
        assert_eq!(describe_changes(&before, &after), expected);
    }
}
