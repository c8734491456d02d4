//! Chooses among several agents. All requests of a client go to the same one, so that they see each
//! other's effects, and no write is sent twice.

use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::sync::OnceCell;
use tokio::time::sleep;

use crate::Endpoint;

/// The head start of each agent over the next one.
const STAGGER: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Agents {
    first: Endpoint,
    fallbacks: Vec<Endpoint>,
    chosen: OnceCell<Endpoint>,
}

impl Agents {
    pub(crate) fn new(first: Endpoint, fallbacks: Vec<Endpoint>) -> Agents {
        Agents { first, fallbacks, chosen: OnceCell::new() }
    }

    /// Returns the chosen agent, or the first one before the choice.
    pub(crate) fn current(&self) -> &Endpoint {
        self.chosen.get().unwrap_or(&self.first)
    }

    pub(crate) async fn choose(&self, http: &reqwest::Client) -> &Endpoint {
        if self.fallbacks.is_empty() {
            return &self.first;
        }
        self.chosen.get_or_init(|| self.find_best(http)).await
    }

    /// Returns the first agent that confirms a quorum. Without one, an agent that responds can at
    /// least tell why.
    fn find_best<'a>(&'a self, http: &'a reqwest::Client) -> BoxFuture<'a, Endpoint> {
        Box::pin(async move {
            let mut probes = FuturesUnordered::new();
            for (place, agent) in (0..).zip([&self.first].into_iter().chain(&self.fallbacks)) {
                let probe =
                    |path| http.get(format!("{}{path}", agent.base)).timeout(PROBE_TIMEOUT).send();
                probes.push(async move {
                    sleep(STAGGER * place).await;
                    // Without a quorum, the second request takes longer than the timeout.
                    probe("/livez").await.ok()?;
                    let read = probe("/readyz/linearizable_read").await;
                    Some((agent, read.is_ok_and(|response| response.status().is_success())))
                });
            }
            let mut responding = None;
            while let Some(result) = probes.next().await {
                match result {
                    Some((agent, true)) => return agent.clone(),
                    Some((agent, false)) => responding = responding.or(Some(agent)),
                    None => {}
                }
            }
            responding.unwrap_or(&self.first).clone()
        })
    }
}
