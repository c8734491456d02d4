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

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    #[command(subcommand)]
    source: Source,
}

#[derive(clap::Subcommand)]
enum Source {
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
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    let (abort, mut aborted) = mpsc::unbounded_channel();
    let console = Terminal { abort };
    let import = async {
        match &args.source {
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
    /// Prints the report, and fails if there is a difference.
    fn finish(&self, report: &Report) -> Result {
        self.common.output.print(report, &format_report(report, self.dry_run))?;
        match report.count_differences() {
            0 => Ok(()),
            total => Err(anyhow!("{} between both sides", count(total, "difference")).into()),
        }
    }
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
    if is_dry_run {
        closing.push("Dry run: nothing was changed.".to_owned());
    } else if report.count_differences() == 0 && !report.not_compared {
        closing.push("Compared both sides: no differences.".to_owned());
    }
    parts.extend((!closing.is_empty()).then(|| closing.join("\n")));
    parts.join("\n\n")
}
