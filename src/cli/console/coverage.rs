//! Formats the agents that a response about the whole cluster does not cover.

use anyhow::anyhow;

use remora_admin_api::Coverage;
use remora_text::units::count;

use super::output;
use crate::cli::CliError;

/// Returns the error for an agent that lacks the routes under `/status/cluster/`.
pub(in crate::cli) fn unsupported() -> CliError {
    anyhow!("this needs a server of version 0.4.0 or later: check --http-addr").into()
}

/// Warns if ACLs may have hidden some of the `rows`.
pub(in crate::cli) fn warn_if_hidden(agents: &Coverage, rows: &str) {
    if !agents.complete {
        note!("remora: there may be more {rows}: ACLs hide agents, nodes or services");
    }
}

/// Returns a paragraph about the agents that have not answered, or nothing.
pub(in crate::cli) fn missing_agents(agents: &Coverage, rows: &str) -> String {
    let total = agents.unknown();
    if total == 0 {
        return String::new();
    }
    let cells = agents.missing.iter();
    let cells = cells.map(|it| [it.node.clone(), it.state.as_str().to_owned(), it.cause.clone()]);
    let table = output::table(["NODE", "STATE", "CAUSE"], cells.collect());
    let more = and_more(total.saturating_sub(agents.missing.len()));
    format!("\n\nThe {rows} of {} are unknown:\n{table}{more}", count(total, "agent"))
}

/// Returns the line below a table that was cut, or nothing.
pub(in crate::cli) fn and_more(omitted: usize) -> String {
    if omitted == 0 { String::new() } else { format!("\nand {omitted} more") }
}
