//! Prints tables and JSON. A closed pipe on standard output is not an error.

use std::io::{self, Write};

use comfy_table::{Table, presets};
use serde::Serialize;

use remora_telemetry::escape_line;
use remora_text::printable;

use crate::cli::Result;
use crate::cli::connection::ApiArgs;

/// The flag that selects the output format.
#[derive(clap::Args, Clone, Copy)]
pub(in crate::cli) struct OutputArgs {
    /// Print JSON instead of text
    #[arg(long)]
    pub(in crate::cli) json: bool,
}

/// The flags that most subcommands share: the agent to connect to, and the output format.
#[derive(clap::Args)]
pub(in crate::cli) struct CommonArgs {
    #[command(flatten)]
    pub(in crate::cli) api: ApiArgs,
    #[command(flatten)]
    pub(in crate::cli) output: OutputArgs,
}

/// Formats rows under a header line. Control characters in cells are escaped.
pub(in crate::cli) fn table<const N: usize>(titles: [&str; N], cells: Vec<[String; N]>) -> String {
    let titles = titles.map(str::to_owned).to_vec();
    rows(titles, cells.into_iter().map(|row| row.to_vec()).collect())
}

/// Like [`table`], for a number of columns that is known only at run time.
pub(in crate::cli) fn rows(titles: Vec<String>, cells: Vec<Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(titles);
    for row in cells {
        table.add_row(row.iter().map(|cell| printable(cell)));
    }
    let text = table.to_string();
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    lines.join("\n")
}

pub(in crate::cli) fn print_json(value: &impl Serialize) -> Result {
    print(&serde_json::to_string_pretty(value)?)
}

/// Prints the text and a newline. Line breaks are the only control characters that pass, so a caller
/// needs [`printable`] to keep a value within one line.
pub(in crate::cli) fn print(text: &str) -> Result {
    let lines: String = text.split('\n').map(|line| escape_line(line) + "\n").collect();
    print_bytes(lines.as_bytes())
}

pub(in crate::cli) fn print_bytes(bytes: &[u8]) -> Result {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        // The reader has closed the pipe, as in `remora kv tree | head`.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        done => Ok(done?),
    }
}

impl OutputArgs {
    /// Prints the text, or with `--json` the value.
    pub(in crate::cli) fn print(self, value: &impl Serialize, text: &str) -> Result {
        if self.json { print_json(value) } else { print(text) }
    }
}
