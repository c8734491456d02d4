//! `remora files`: which agents have the current version of each rendered file.

use std::time::Duration;

use anyhow::anyhow;
use http::StatusCode;
use tokio::time::{Instant, sleep, timeout_at};

use remora_admin_api::{ClusterFiles, FileRollout};
use remora_client::{Document, Error, FileQuery};
use remora_text::printable;
use remora_text::units::{count, human_duration};

use crate::cli::Result;
use crate::cli::console::coverage;
use crate::cli::console::output::{self, CommonArgs};

/// The pause between two requests. The server adds its own in a large cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Wait until all earlier writes are rendered and reloaded on every agent, but no longer than this
    #[arg(
        long,
        value_name = "TIME",
        num_args = 0..=1,
        default_missing_value = "5m",
        value_parser = crate::cli::flags::duration
    )]
    wait: Option<Duration>,
    /// Do not wait for agents that were shut down cleanly
    #[arg(long, requires = "wait")]
    ignore_stopped: bool,
    /// Only this file or directory, by its absolute path
    #[arg(long, value_name = "PATH")]
    file: Option<String>,
    /// Only the files that may use this key
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

/// What a response means for a command that waits.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Done,
    Waiting(String),
    Failed(String),
}

pub(super) async fn run(args: &Args) -> Result {
    let query = FileQuery { file: args.file.as_deref(), key: args.key.as_deref(), position: None };
    if let Some(timeout) = args.wait {
        return wait(args, query, timeout).await;
    }
    let files = args.common.api.open()?.cluster_files(query).await?;
    let files = files.ok_or_else(coverage::unsupported)?;
    coverage::warn_if_hidden(&files.agents, "files");
    if !files.confirmed {
        note!("remora: this may be stale: the server reaches no quorum");
    }
    args.common.output.print(&files, &describe(&files))
}

async fn wait(args: &Args, mut query: FileQuery<'_>, timeout: Duration) -> Result {
    let deadline = Instant::now() + timeout;
    let mut last: Option<Document<ClusterFiles>> = None;
    let mut last_reason = String::new();
    let outcome = loop {
        // A new connection, because a load balancer keeps each one at the same server.
        let api = args.common.api.open()?;
        let request = api.cluster_files(query);
        // However short the time is, the first request gets its response.
        let response = if last_reason.is_empty() {
            Ok(request.await)
        } else {
            timeout_at(deadline, request).await
        };
        let Ok(response) = response else {
            break Err(anyhow!("timed out after {}: {last_reason}", human_duration(timeout)));
        };
        let verdict = match response {
            Ok(files) => {
                let files = last.insert(files.ok_or_else(coverage::unsupported)?);
                // Later writes must not prolong the wait, so the first position stays.
                query.position = query.position.or(files.confirmed.then_some(files.position));
                judge(files, query, args.ignore_stopped)
            }
            Err(error) if error.has_status(StatusCode::SERVICE_UNAVAILABLE) => {
                Verdict::Waiting(printable(&error.to_string()))
            }
            // A server that has responded may be restarting. Otherwise the address is likely wrong.
            Err(Error::Transport { agent, .. }) if last.is_some() => {
                Verdict::Waiting(format!("the server at {agent} is unreachable"))
            }
            Err(error) => return Err(error.into()),
        };
        match verdict {
            Verdict::Done => break Ok(()),
            Verdict::Failed(reason) => break Err(anyhow!(reason)),
            Verdict::Waiting(reason) if reason != last_reason => {
                note!("waiting: {reason}");
                last_reason = reason;
            }
            Verdict::Waiting(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    };
    if let Some(files) = last {
        args.common.output.print(&files, &describe(&files))?;
    }
    Ok(outcome?)
}

fn judge(files: &ClusterFiles, query: FileQuery<'_>, ignores_stopped: bool) -> Verdict {
    let ClusterFiles { total, agents, .. } = files;
    if !agents.complete {
        let advice = "waiting needs agent:read and node:read on all of them";
        return Verdict::Failed(format!("ACLs hide some agents: {advice}"));
    }
    if query.position.is_none() {
        return Verdict::Waiting("the server reaches no quorum, so it may lack writes".to_owned());
    }
    // The worst file and its worst agent come first.
    let worst = files.files.first().and_then(|file| {
        let agent = file.outdated.first()?;
        Some(printable(&format!("{} on {}: {}", file.file, agent.node, agent.cause)))
    });
    if total.failed > 0 {
        let failed = format!("{} of {} failed", total.failed, count(total.sum(), "file"));
        return Verdict::Failed(format!("{failed}; {}", worst.unwrap_or_default()));
    }
    let mut parts = vec![format!("{} of {} current", total.current, count(total.sum(), "file"))];
    parts.extend(worst);
    let unknown = agents.unknown() - if ignores_stopped { agents.stopped } else { 0 };
    if let Some(agent) = agents.missing.first().filter(|_| unknown > 0) {
        let more = if unknown > 1 { format!(", and {} more", unknown - 1) } else { String::new() };
        parts.push(format!("{} is {}{more}", printable(&agent.node), agent.state.as_str()));
    }
    if total.pending + unknown > 0 {
        return Verdict::Waiting(parts.join("; "));
    }
    // A mistyped name must not look like a finished rollout.
    if total.current == 0 && (query.file.is_some() || query.key.is_some()) {
        let advice = "--file takes an absolute path, and --key the full name of one key";
        return Verdict::Failed(format!("no agent has a file that matches: {advice}"));
    }
    Verdict::Done
}

fn describe(files: &ClusterFiles) -> String {
    let mut text = if files.files.is_empty() {
        "no agent has reported such a file".to_owned()
    } else {
        let titles = ["FILE", "CURRENT", "PENDING", "FAILED", "UNKNOWN"];
        let rows = files.files.iter().map(|file| cells(file, files.agents.unknown()));
        output::table(titles, rows.collect())
    };
    text += &coverage::and_more(files.omitted);
    let outdated = files.files.iter().flat_map(|file| {
        file.outdated.iter().map(|agent| {
            let state = agent.state.as_str().to_owned();
            [file.file.clone(), agent.node.clone(), state, agent.cause.clone()]
        })
    });
    let outdated: Vec<[String; 4]> = outdated.collect();
    if !outdated.is_empty() {
        let omitted = (files.total.pending + files.total.failed).saturating_sub(outdated.len());
        let table = output::table(["FILE", "NODE", "STATE", "CAUSE"], outdated);
        text += &format!("\n\n{table}{}", coverage::and_more(omitted));
    }
    text + &coverage::missing_agents(&files.agents, "files")
}

/// Any agent that has not answered may have the file too.
fn cells(FileRollout { file, counts, .. }: &FileRollout, unknown: usize) -> [String; 5] {
    let [current, pending, failed, unknown] =
        [counts.current, counts.pending, counts.failed, unknown].map(|count| count.to_string());
    [file.clone(), current, pending, failed, unknown]
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_wait_succeeds_only_if_every_agent_is_known_to_be_current() {
        let confirmed = FileQuery { position: Some(Default::default()), ..FileQuery::default() };
        let selected = FileQuery { key: Some("a"), ..confirmed };
        let verdict =
            |[current, pending, failed]: [usize; 3], agents: &Value, query, ignores_stopped| {
                let total = json!({ "current": current, "pending": pending, "failed": failed });
                let files = json!({ "position": { "index": 1, "revision": 1 }, "confirmed": true,
                                "total": total, "files": [], "omitted": 0, "agents": agents });
                match judge(&serde_json::from_value(files).unwrap(), query, ignores_stopped) {
                    Verdict::Done => "done",
                    Verdict::Waiting(_) => "waiting",
                    Verdict::Failed(_) => "failed",
                }
            };
        let with = |field: &str| json!({ "complete": true, field: 1 });
        for (counts, agents, query, expected) in [
            ([1, 0, 0], with("reported"), confirmed, "done"),
            ([0, 0, 0], with("reported"), confirmed, "done"),
            ([1, 0, 0], with("stopped"), confirmed, "waiting"),
            ([1, 1, 0], with("reported"), confirmed, "waiting"),
            ([1, 0, 0], with("unreachable"), confirmed, "waiting"),
            ([1, 0, 0], with("not_reported"), confirmed, "waiting"),
            ([0, 0, 0], with("unreachable"), selected, "waiting"),
            ([1, 0, 0], with("reported"), FileQuery::default(), "waiting"),
            ([1, 1, 1], with("unreachable"), confirmed, "failed"),
            ([1, 0, 0], json!({ "complete": false }), confirmed, "failed"),
            ([0, 0, 0], with("reported"), selected, "failed"),
        ] {
            assert_eq!(verdict(counts, &agents, query, false), expected, "{counts:?} {agents}");
        }
        assert_eq!(verdict([1, 0, 0], &with("stopped"), confirmed, true), "done");
        assert_eq!(verdict([1, 0, 0], &with("unreachable"), confirmed, true), "waiting");
    }
}
