//! `remora top`: a live view of services, upstreams and servers.

mod page;
mod traffic;

use std::io::{self, IsTerminal as _};
use std::time::{Duration, SystemTime};

use http::Method;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::Result;
use super::api::Api;
use super::diagnosis::AgentStatus;
use super::output::{self, CommonArgs};
use super::service_health::{self, ServiceHealth};
use super::signals::Signals;
use super::terminal::Screen;

use page::View;
use traffic::{Counts, UpstreamTraffic};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Refresh interval, over which rates are measured
    #[arg(long, value_name = "TIME", value_parser = super::flags::duration, default_value = "1s")]
    interval: Duration,
    #[command(flatten)]
    common: CommonArgs,
}

/// The agent's status and metrics at one moment.
struct Poll {
    at: Instant,
    status: AgentStatus,
    instances: Vec<Instance>,
    services: Vec<ServiceHealth>,
    counts: Counts,
}

/// An instance behind an upstream. An upstream without any has one row, without a node.
#[derive(Debug, Deserialize)]
struct Instance {
    service: String,
    state: String,
    node: Option<String>,
}

#[derive(Deserialize)]
struct Upstreams {
    /// None if the caller may not read the agent.
    upstreams: Option<Vec<Instance>>,
}

pub(super) fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    api.block_on(async {
        let first = poll(&api).await?;
        if args.common.output.json || !io::stdout().is_terminal() {
            sleep(args.interval).await;
            let view = view(&first, poll(&api).await?).0;
            return match args.common.output.json {
                true => output::print_json(&view),
                false => output::print(&page::text(&view, SystemTime::now(), None)),
            };
        }
        live(&api, first, args.interval).await
    })
}

/// Redraws the view at each interval until the user quits. Keeps polling while the agent is down.
async fn live(api: &Api, first: Poll, interval: Duration) -> Result {
    let (mut signals, mut screen) = (Signals::listen()?, Screen::open()?);
    let (mut current, mut last) = view(&first, poll(api).await?);
    let mut error = None;
    loop {
        let (_, lines) = screen.size();
        let mut text = page::text(&current, SystemTime::now(), Some(lines));
        if let Some(error) = &error {
            text = format!("{error}\nThis is the last answer:\n{text}");
        }
        screen.show(&text)?;
        tokio::select! {
            key = screen.key() => match key {
                b'q' | b'Q' => return Ok(()),
                _ => continue,
            },
            _ = signals.next() => return Ok(()),
            () = sleep(interval) => {}
        }
        match poll(api).await {
            Ok(newer) => {
                (current, last) = view(&last, newer);
                error = None;
            }
            Err(failure) => error = Some(output::printable(&failure.error.to_string())),
        }
    }
}

async fn poll(api: &Api) -> Result<Poll> {
    let get = async |path| api.send(Method::GET, path, Vec::new()).await?.success();
    let (status, metrics) = (get("/status").await?, get("/metrics").await?);
    let instances = status.json::<Upstreams>()?.upstreams.unwrap_or_default();
    Ok(Poll {
        at: Instant::now(),
        status: status.json()?,
        instances,
        services: service_health::fetch(api).await?,
        counts: Counts::read(&String::from_utf8_lossy(&metrics.body)),
    })
}

/// Builds the view from two polls, and returns the newer poll for the next comparison.
fn view(before: &Poll, now: Poll) -> (View, Poll) {
    let elapsed = now.at.duration_since(before.at);
    let mut upstreams: Vec<UpstreamTraffic> = Vec::new();
    for instance in &now.instances {
        let known = upstreams.iter().position(|upstream| upstream.service == instance.service);
        let at = known.unwrap_or_else(|| {
            let counts = (&before.counts, &now.counts);
            upstreams.push(UpstreamTraffic::between(&instance.service, counts, elapsed));
            upstreams.len() - 1
        });
        if let Some(upstream) = upstreams.get_mut(at).filter(|_| instance.node.is_some()) {
            upstream.instances += 1;
            upstream.usable += usize::from(instance.state == "ok");
        }
    }
    (View::new(&now.status, &now.services, upstreams), now)
}
