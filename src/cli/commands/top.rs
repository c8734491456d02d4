//! `remora top`: a live view of services, upstreams and servers.

mod layout;
mod page;
mod traffic;

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};
use std::pin::pin;
use std::time::{Duration, SystemTime};

use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use remora_admin_api::{AgentStatus, Report, ServiceSummary};
use remora_client::Client;
use remora_text::errors::error_message;

use crate::agent::Signals;
use crate::cli::Result;
use crate::cli::console::advice::AgentFlags;
use crate::cli::console::output::CommonArgs;
use crate::cli::console::problems::{self, Printer};
use crate::cli::console::terminal::{self, Key, Screen};
use layout::Viewport;
use page::View;
use traffic::{Counts, UpstreamTraffic};

/// How long a poll may take before the view is marked as outdated.
const MAX_UNMARKED_DELAY: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Refresh interval, over which rates are measured
    #[arg(long, value_name = "TIME", value_parser = crate::cli::flags::duration, default_value = "1s")]
    interval: Duration,
    #[command(flatten)]
    common: CommonArgs,
}

/// The agent's status and metrics at one moment.
struct Poll {
    at: Instant,
    status: AgentStatus,
    report: Report,
    services: Vec<ServiceSummary>,
    counts: Counts,
}

pub(super) async fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    let flags = AgentFlags::of(&args.common.api);
    let first = poll(&api).await?;
    if !args.common.output.json && io::stdout().is_terminal() {
        return live(&api, &flags, first, args.interval).await;
    }
    sleep(args.interval).await;
    let view = view(&first, &poll(&api).await?, &flags);
    args.common.output.print(&view, &view.text())
}

/// Redraws the view at each interval until the user quits. Keeps polling while the agent is down,
/// and handles keys while a poll waits for it.
async fn live(api: &Client, flags: &AgentFlags, first: Poll, interval: Duration) -> Result {
    let mut signals = Signals::listen()?;
    let mut resizes = signal(SignalKind::window_change())?;
    let mut screen = Screen::open()?;
    let mut viewport = Viewport::default();
    let mut current = view(&first, &first, flags);
    let mut last = first;
    let mut error = None;
    loop {
        let mut banner = current.banner(error.as_deref());
        let mut overdue = pin!(sleep(interval.saturating_add(MAX_UNMARKED_DELAY)));
        let mut is_marked = error.is_some();
        let mut sections = current.sections(name_width());
        let mut next = pin!(async {
            sleep(interval).await;
            poll(api).await
        });
        let polled = loop {
            let size = terminal::size();
            screen.show(&viewport.frame(&banner, &sections, size), size)?;
            tokio::select! {
                key = screen.key() => match key {
                    Key::Char(b'q' | b'Q') => return Ok(()),
                    key => viewport.press(key),
                },
                _ = signals.next() => return Ok(()),
                _ = resizes.recv() => sections = current.sections(name_width()),
                () = &mut overdue, if !is_marked => {
                    banner = current.banner(Some("the agent has not responded yet"));
                    is_marked = true;
                }
                polled = &mut next => break polled,
            }
        };
        match polled {
            Ok(newer) => {
                current = view(&last, &newer, flags);
                last = newer;
                error = None;
            }
            Err(failure) => error = Some(error_message(&failure.error)),
        }
    }
}

/// Returns the columns that a name may take: a third of the screen.
fn name_width() -> usize {
    terminal::size().columns / 3
}

async fn poll(api: &Client) -> Result<Poll> {
    let status = api.status().await?.value;
    let counts = Counts::read(&api.metrics().await?);
    let at = Instant::now();
    let services = api.service_summaries().await?;
    let report = problems::fetch(api, &status, &services).await?;
    Ok(Poll { at, status, report, services, counts })
}

/// Builds the view, with the rates between two polls.
fn view(before: &Poll, now: &Poll, flags: &AgentFlags) -> View {
    let elapsed = now.at.duration_since(before.at);
    let mut upstreams = BTreeMap::new();
    for instance in now.status.upstreams.iter().flatten() {
        let upstream = upstreams.entry(&instance.service).or_insert_with(|| {
            UpstreamTraffic::between(&instance.service, (&before.counts, &now.counts), elapsed)
        });
        upstream.instances += usize::from(instance.state != "none");
        upstream.usable += usize::from(instance.is_usable());
    }
    let printer = Printer { flags, now: SystemTime::now() };
    View::new(now, upstreams.into_values().collect(), &printer)
}
