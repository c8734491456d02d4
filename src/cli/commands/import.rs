//! `remora import`: copies the data of a running etcd or Consul, and compares both sides.

mod consul;
mod etcd;

use std::io;

use anyhow::anyhow;
use tokio::sync::{mpsc, watch};

use remora_import::{Console, OnProgress, Report, Tally};
use remora_lifecycle::Signal;
use remora_text::units::{Unit, count};

use crate::agent::Signals;
use crate::cli::Result;
use crate::cli::console::output::{self, CommonArgs};
use crate::cli::console::progress::Progress;
use crate::cli::console::signals::interrupted;

#[derive(clap::Subcommand)]
pub(in crate::cli) enum Source {
    /// Copy keys, leases, users and roles from etcd, with their revisions
    Etcd(etcd::Args),
    /// Copy keys, ACLs, prepared queries and the catalog from Consul
    Consul(consul::Args),
}

/// The flags of both imports.
#[derive(clap::Args)]
struct ImportArgs {
    /// Report what would be copied, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Overwrite data that the cluster already has
    #[arg(long)]
    force: bool,
    /// Succeed although this is left out: a kind that the verdict lists, such as `sessions`, or one
    /// item, such as `policy legacy`; may be repeated
    #[arg(long, value_name = "OMISSION")]
    accept: Vec<String>,
    /// Copy in the other direction: make the keys at --from equal to Remora's, including deletions
    #[arg(long)]
    roll_back: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(source: &Source) -> Result {
    let (abort, mut aborted) = mpsc::unbounded_channel();
    let console = Terminal { abort };
    let import = async {
        match source {
            Source::Etcd(args) => etcd::run(args, &console).await,
            Source::Consul(args) => consul::run(args, &console).await,
        }
    };
    tokio::select! {
        Some(signal) = aborted.recv() => Err(interrupted(signal, "copying the last changes")),
        done = import => done,
    }
}

struct Terminal {
    /// Gets the second signal, which ends the command at once.
    abort: mpsc::UnboundedSender<Signal>,
}

impl Console for Terminal {
    fn note(&self, text: &str) {
        note!("{text}");
    }

    fn progress(&self, verb: &'static str, unit: Unit, total: Option<u64>) -> OnProgress {
        let progress = Progress::new(verb, unit, total);
        Box::new(move |amount| progress.add(amount))
    }

    fn listen_for_stop(&self) -> io::Result<watch::Receiver<bool>> {
        let mut signals = Signals::listen()?;
        let (stop, stopping) = watch::channel(false);
        let abort = self.abort.clone();
        tokio::spawn(async move {
            signals.next().await;
            note!("copying the last changes");
            stop.send_replace(true);
            abort.send(signals.next().await)
        });
        Ok(stopping)
    }
}

impl ImportArgs {
    /// Prints the report, and fails unless the import is complete.
    fn finish(&self, mut report: Report) -> Result {
        report.conclude(&self.accept);
        self.common.output.print(&report, &format_report(&report, self.dry_run))?;
        let mut failures = Vec::new();
        if let total @ 1.. = report.count_differences() {
            failures.push(format!("{} between both sides", count(total, "difference")));
        }
        if let Some(kinds) = list_omissions(&report, false) {
            let flags: Vec<_> =
                report.omitted_kinds(false).keys().map(|kind| format!("--accept {kind}")).collect();
            failures
                .push(format!("incomplete: {kinds}; to do without them, add {}", flags.join(" ")));
        }
        if report.complete { Ok(()) } else { Err(anyhow!(failures.join("; ")).into()) }
    }
}

fn list_omissions(report: &Report, accepted: bool) -> Option<String> {
    let kinds: Vec<_> = report
        .omitted_kinds(accepted)
        .iter()
        .map(|(kind, count)| format!("{kind} ({count})"))
        .collect();
    (!kinds.is_empty()).then(|| kinds.join(", "))
}

fn format_report(report: &Report, is_dry_run: bool) -> String {
    let rows = report.kinds.iter().map(|Tally { kind, copied, unchanged }| {
        [(*kind).to_owned(), copied.to_string(), unchanged.to_string()]
    });
    let titles = ["DATA", if is_dry_run { "TO COPY" } else { "COPIED" }, "UNCHANGED"];
    let table = output::table(titles, rows.collect());
    let mut parts = Vec::from_iter((!report.kinds.is_empty()).then_some(table));
    parts.extend(report.findings());
    let mut closing = report.notes();
    closing
        .extend(list_omissions(report, true).map(|kinds| format!("Accepted omissions: {kinds}.")));
    if is_dry_run {
        closing.push("Dry run: nothing was changed.".to_owned());
    } else if report.complete && !report.not_compared {
        closing.push("Compared both sides: no differences.".to_owned());
    }
    parts.extend((!closing.is_empty()).then(|| closing.join("\n")));
    parts.join("\n\n")
}
