//! Fetches the agent's diagnosis, and formats it for `remora status` and `remora top`.

use std::time::SystemTime;

use http::StatusCode;

use remora_admin::diagnosis::{self, Catalog, Service};
use remora_admin_api::{AgentStatus, InstanceCounts, Problem, Report, ServiceSummary};
use remora_client::{Client, Consistency, Visibility};
use remora_text::printable;
use remora_text::units::{count, human_duration};

use super::advice::AgentFlags;
use super::terminal::{clip, clip_middle, rows_of};
use super::verdict::Verdict;
use crate::cli::Result;

/// Aligns a line with the text after a problem's level.
const INDENT: &str = "          ";
/// Maximum number of a screen's rows that one sentence takes.
const MAX_SENTENCE_ROWS: usize = 4;
/// Numbers of effects to try for each problem, until all problems fit.
const EFFECT_LIMITS: [usize; 5] = [20, 12, 8, 5, 3];

/// Returns the agent's diagnosis. For an agent of a release without one, it is made here from the
/// status and the services' numbers, which do not link services to nodes.
pub(in crate::cli) async fn fetch(
    api: &Client,
    status: &AgentStatus,
    services: &[ServiceSummary],
) -> Result<Report> {
    if let Some(report) = api.problems().await? {
        if !report.complete {
            probe_acls(api).await?;
        }
        return Ok(report);
    }
    let is_filtered = probe_acls(api).await? != Visibility::Complete;
    let services = services.iter().map(service_facts).collect();
    let catalog = Catalog { services, is_filtered, ..Catalog::default() };
    Ok(diagnosis::diagnose(status, &catalog, SystemTime::now()))
}

/// Returns how ACLs affect the catalog. Fails for an unknown token, which `/status` treats as none.
async fn probe_acls(api: &Client) -> Result<Visibility> {
    match api.services(Consistency::Stale).await {
        Ok(services) => Ok(services.visibility),
        Err(error) if error.status().is_some_and(|it| it != StatusCode::FORBIDDEN) => {
            Ok(Visibility::Complete)
        }
        Err(error) => Err(error.into()),
    }
}

fn service_facts(service: &ServiceSummary) -> Service {
    let InstanceCounts { passing, warning, critical, maintenance } = service.instances;
    let name = service.name.to_string();
    let changed = service.changed.as_deref().map(str::to_owned);
    Service { name, passing, warning, critical, maintenance, changed, ..Service::default() }
}

pub(in crate::cli) fn verdict(report: &Report) -> Verdict {
    Verdict { level: report.verdict, is_complete: report.complete }
}

/// Returns the verdict with the headline, and a second line if problems may be hidden.
pub(in crate::cli) fn headline(report: &Report) -> Vec<String> {
    let verdict = verdict(report).as_str().to_uppercase();
    let mut lines = vec![format!("{verdict:8}  {}", printable(&report.headline))];
    if !report.complete {
        lines.push(format!(
            "{INDENT}ACLs hide problems: use a token that reads agents, nodes, services."
        ));
    }
    lines
}

/// Formats problems as lines.
pub(in crate::cli) struct Printer<'a> {
    pub(in crate::cli) flags: &'a AgentFlags,
    pub(in crate::cli) now: SystemTime,
}

/// How much of a problem is shown.
#[derive(Clone, Copy)]
struct Detail {
    /// The screen's width. None: no text is cut.
    columns: Option<usize>,
    max_effects: usize,
    has_advice: bool,
}

impl Printer<'_> {
    /// Returns all that the report has.
    pub(in crate::cli) fn all(&self, report: &Report) -> Vec<String> {
        let detail = Detail { columns: None, max_effects: usize::MAX, has_advice: true };
        let mut lines: Vec<String> =
            report.problems.iter().flat_map(|problem| self.block(problem, detail)).collect();
        if report.omitted > 0 {
            let command = self.flags.add_to("remora checks");
            lines.push(format!("and {}: {command}", count(report.omitted, "more problem")));
        }
        lines
    }

    /// Returns lines that take at most `rows` rows of a screen. Effects are dropped first, then the
    /// advice of all problems but the first, then the last problems.
    pub(in crate::cli) fn fit(&self, report: &Report, columns: usize, rows: usize) -> Vec<String> {
        let blocks = |max_effects, has_advice: bool| -> Vec<Vec<String>> {
            let block = |(nth, problem)| {
                let has_advice = has_advice || nth == 0;
                self.block(problem, Detail { columns: Some(columns), max_effects, has_advice })
            };
            report.problems.iter().enumerate().map(block).collect()
        };
        let mut lines = Vec::new();
        let details = EFFECT_LIMITS.map(|limit| (limit, true)).into_iter().chain([(3, false)]);
        let mut briefest = Vec::new();
        for (max_effects, has_advice) in details {
            briefest = blocks(max_effects, has_advice);
            if report.omitted == 0 && rows_of(&briefest.concat(), columns) <= rows {
                return briefest.concat();
            }
        }
        let total = report.problems.len() + report.omitted;
        let command = self.flags.add_to("remora status --verbose");
        let footer = |hidden: usize| match hidden {
            0 => format!("details: {command}"),
            _ => format!("and {}: {command}", count(hidden, "more problem")),
        };
        let room = rows.saturating_sub(rows_of(&[footer(total)], columns));
        let mut listed = 0;
        for block in briefest {
            if listed > 0 && rows_of(&lines, columns) + rows_of(&block, columns) > room {
                break;
            }
            lines.extend(block);
            listed += 1;
        }
        while lines.len() > 1 && rows_of(&lines, columns) > room {
            lines.pop();
        }
        lines.push(footer(total - listed));
        lines
    }

    fn block(&self, problem: &Problem, detail: Detail) -> Vec<String> {
        let cut = |line: String, rows: usize| match detail.columns {
            Some(columns) => clip(&line, columns * rows),
            None => line,
        };
        let title = format!("{:8}  {}", problem.level.as_str(), printable(&problem.title()));
        let mut lines = vec![cut(format!("{title}{}", self.age(problem)), MAX_SENTENCE_ROWS)];
        let output = problem.output.lines().filter(|line| !line.trim().is_empty());
        for line in output.take(detail.columns.map_or(usize::MAX, |_| 1)) {
            let line = format!("{INDENT}| {}", printable(line.trim_end()));
            lines.push(clip_middle(&line, detail.columns.unwrap_or(usize::MAX)));
        }
        for effect in problem.effects.iter().take(detail.max_effects) {
            let mut text = effect.title();
            if let Some(line) =
                effect.output.lines().next().filter(|_| effect.output != problem.output)
            {
                text = format!("{text} ({line})");
            }
            lines.push(cut(format!("{INDENT}- {}", printable(&text)), 1));
        }
        let hidden = problem.effects.len().saturating_sub(detail.max_effects) + problem.omitted;
        if hidden > 0 {
            lines.push(format!("{INDENT}- and {hidden} more"));
        }
        if detail.has_advice && !problem.advice.is_empty() {
            lines.push(cut(format!("{INDENT}{}", printable(&problem.advice)), MAX_SENTENCE_ROWS));
        }
        // A command is never cut: a part of it would do something else.
        if detail.has_advice && !problem.command.is_empty() {
            lines.push(format!("{INDENT}$ {}", printable(&self.flags.add_to(&problem.command))));
        }
        lines
    }

    fn age(&self, problem: &Problem) -> String {
        let since = problem.since.as_deref().and_then(|at| humantime::parse_rfc3339(at).ok());
        let age = since.and_then(|since| self.now.duration_since(since).ok());
        let age = age.filter(|age| age.as_secs() > 0);
        age.map(|age| format!(" (for {})", human_duration(age))).unwrap_or_default()
    }
}
