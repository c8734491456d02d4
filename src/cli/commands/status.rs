//! `remora status`: the verdict, the problems, and a summary of the cluster and this agent, on one
//! screen.

mod fields;
mod summary;

use std::time::SystemTime;

use remora_admin_api::Report;

use crate::cli::Result;
use crate::cli::console::advice::AgentFlags;
use crate::cli::console::output::{self, CommonArgs};
use crate::cli::console::problems::{self, Printer};
use crate::cli::console::terminal::{self, Size, rows_of};
use crate::cli::console::verdict::{CheckArgs, Verdict};
use crate::cli::console::visibility;

/// Rows of the screen that are left for the command line and the next prompt.
const PROMPT_ROWS: usize = 2;
/// Minimum number of rows for problems, even if the page then exceeds a small screen.
const MIN_PROBLEM_ROWS: usize = 4;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// List all problems, and every field of the agent's status
    #[arg(long, short)]
    verbose: bool,
    #[command(flatten)]
    check: CheckArgs,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    if args.common.output.json && !args.check.check {
        let api = args.common.api.open()?;
        let status = api.status().await?;
        visibility::warn_by_rights(&api, "members or instances", visibility::CATALOG).await;
        return output::print_json(&status);
    }
    args.check.exit(show(args).await)
}

async fn show(args: &Args) -> Result<Verdict> {
    let api = args.common.api.open()?;
    let status = api.status().await?;
    let services = api.service_summaries().await?;
    let report = problems::fetch(&api, &status, &services).await?;
    if args.common.output.json {
        output::print_json(&status)?;
        return Ok(problems::verdict(&report));
    }
    let size = terminal::size();
    let printer = Printer { flags: &AgentFlags::of(&args.common.api), now: SystemTime::now() };
    let summary = summary::lines(&status, &services, report.complete, printer.now, size.columns);
    let text = if args.verbose {
        let fields = vec![fields::page(&status.json())];
        join(&[problems::headline(&report), printer.all(&report), summary, fields])
    } else {
        screen(&report, summary, &printer, size)
    };
    output::print(&text)?;
    Ok(problems::verdict(&report))
}

/// Returns the page. The problems get the rows that the rest leaves.
fn screen(report: &Report, summary: Vec<String>, printer: &Printer<'_>, size: Size) -> String {
    let headline = problems::headline(report);
    let separators = 2;
    let used = rows_of(&headline, size.columns) + rows_of(&summary, size.columns) + separators;
    let rows = size.rows.saturating_sub(used + PROMPT_ROWS).max(MIN_PROBLEM_ROWS);
    join(&[headline, printer.fit(report, size.columns, rows), summary])
}

fn join(parts: &[Vec<String>]) -> String {
    let parts = parts.iter().filter(|lines| !lines.is_empty());
    parts.map(|lines| lines.join("\n")).collect::<Vec<_>>().join("\n\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use remora_admin_api::AgentStatus;
    use remora_model::Health;

    use remora_admin::diagnosis::{Catalog, FailingInstance, Failure, Service, diagnose};

    use super::*;

    /// Returns the page of a cluster whose edge has died with `count` services, while as many fail
    /// elsewhere.
    fn page(count: usize, name: &str) -> String {
        let listener = |n| json!({ "name": "http", "address": format!("127.0.0.1:{n}") });
        let status = json!({
            "node": "s1", "id": 1, "role": "server", "leader": 1, "voters": [1], "board": [],
            "holds_all_keys": true,
            "size": 1536, "quota": 1_u64 << 31, "listeners": (8000..8050).map(listener).collect::<Vec<_>>(),
            "members": [{ "id": 1, "name": "s1", "role": "server", "alive": true },
                        { "id": 2, "name": "e1", "role": "edge", "alive": false }],
        });
        let status: AgentStatus = serde_json::from_value(status).expect("a status");
        let output = "refused\u{1b}[31m ".repeat(50);
        let failure = Failure { status: Health::Critical, check: "http".to_owned(), output };
        let service = |n: usize| {
            let node = if n < count { "e1" } else { "s1" }.to_owned();
            let failing = vec![FailingInstance { node, own_failure: Some(failure.clone()) }];
            Service { name: format!("{name}-{n}"), critical: 1, failing, ..Service::default() }
        };
        let services = (0..2 * count).map(service).collect();
        let now = SystemTime::UNIX_EPOCH;
        let report = diagnose(&status, &Catalog { services, ..Catalog::default() }, now);
        let printer = Printer { flags: &AgentFlags::default(), now };
        let summary = summary::lines(&status, &[], true, now, 80);
        screen(&report, summary, &printer, Size { columns: 80, rows: 24 })
    }

    #[test]
    fn the_page_fits_one_screen_and_begins_with_the_cause() {
        for name in ["web".to_owned(), "界".repeat(200)] {
            for count in [1, 2, 5, 30, 500] {
                let page = page(count, &name);
                let lines: Vec<String> = page.lines().map(str::to_owned).collect();
                assert!(rows_of(&lines, 80) <= 22, "{page}");
                assert!(lines[0].starts_with("CRITICAL  Node e1 is unreachable"), "{page}");
                assert_eq!(lines[2], "critical  node e1: edge is unreachable");
                assert!(lines[3].starts_with("          - service "), "{page}");
                assert!(page.contains("1.5 KiB of 2 GiB") && !page.contains('\u{1b}'), "{page}");
            }
        }
    }

    #[test]
    fn the_keys_in_use_are_not_shown_as_those_of_the_cluster() {
        let status =
            AgentStatus { synced: true, keys: 1, holds_all_keys: false, ..AgentStatus::default() };
        let page = summary::lines(&status, &[], true, SystemTime::UNIX_EPOCH, 80).join("\n");
        assert!(page.contains("only the keys in use: 1 key") && !page.contains("quota"), "{page}");
    }

    #[test]
    fn problems_that_do_not_fit_are_counted() {
        let page = page(500, "web");
        let listed = page.lines().filter(|line| line.starts_with("critical")).count();
        let footer = format!("and {} more problems: remora status --verbose", 501 - listed);
        assert!(page.contains(&footer) && page.contains("- and 497 more"), "{page}");
    }
}
