//! `remora reload`: makes the agent reload its config file.

use serde::Deserialize;

use super::Result;
use super::api::ApiArgs;
use super::output::{self, printable};

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Deserialize)]
struct Status {
    /// Empty if the caller may not read the agent.
    #[serde(default)]
    board: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    subject: String,
    text: String,
}

pub(super) fn run(args: &Args) -> Result {
    let api = args.api.open()?;
    api.put("/v1/agent/reload", Vec::new())?.success()?;
    let status: Status = api.get("/status")?.success()?.json()?;
    // The status board lists the config keys that need a restart.
    match status.board.iter().find(|entry| entry.subject == "config") {
        Some(entry) => output::print(&format!("reloaded, except for {}", printable(&entry.text))),
        None => output::print("reloaded"),
    }
}
