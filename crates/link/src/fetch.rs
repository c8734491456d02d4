//! Reads the catalog of another datacenter whenever it changes.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::{Instant, sleep, timeout};

use remora_http::url::encode_query;
use remora_lifecycle::{Backoff, StatusBoard, run_blocking};
use remora_model::limits;
use remora_state::LinkErrorKind::{Invalid, Unreachable};
use remora_state::{LinkError, State};

use crate::cursor_losses::CursorLosses;
use crate::decode::Catalog;
use crate::denials::Denials;
use crate::diff::lost_service;
use crate::request::{self, Response, error};
use crate::rights::{Item, find_denied, is_filtered};
use crate::{CLUSTER_HEADER, CURSOR_HEADER, Link, LinkConfig, RemoteServer};

/// The route of Consul's web UI. No other returns nodes, instances and checks at one index.
const ROUTE: &str = "/v1/internal/ui/nodes";
/// Each query of Consul's ends with the whole catalog. A longer wait would save traffic, but Consul reports a
/// changed policy only then.
const WAIT: Duration = Duration::from_secs(30);
/// A query for changes costs little, and a short one soon shows a server that hangs.
const SHORT_WAIT: Duration = Duration::from_secs(5);
/// The time to build a whole catalog.
const BUILD_TIMEOUT: Duration = Duration::from_secs(20);
const MIN_PAUSE: Duration = Duration::from_millis(100);
/// A link pauses as long as a transfer took, to leave half of the WAN to others. It counts as
/// current meanwhile.
const MAX_TRANSFER_PAUSE: Duration = Duration::from_secs(10);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The pause after a response as a multiple of its decoding time, which bounds a link's CPU share.
const PAUSE_FACTOR: u32 = 3;

/// The latest that the leader knows of a datacenter.
#[derive(Debug, Clone, Default)]
pub enum Observation {
    #[default]
    Pending,
    Catalog(Arc<Catalog>),
    /// The writer is done with the catalog. Changes can follow only if it has stored every row.
    Committed {
        is_complete: bool,
    },
    Failing(Outage),
}

#[derive(Debug, Clone)]
pub struct Outage {
    pub error: LinkError,
    pub since: Instant,
    /// How long it had lasted at `since`.
    pub inherited: Duration,
}

impl Observation {
    pub fn outage(&self) -> Option<Outage> {
        let Observation::Failing(outage) = self else { return None };
        Some(outage.clone())
    }

    /// Begins an outage, or replaces its error.
    pub fn fail(&mut self, error: LinkError) {
        let inherited = self.outage().map_or(Duration::ZERO, |outage| outage.age());
        *self = Observation::Failing(Outage { error, since: Instant::now(), inherited });
    }
}

impl Outage {
    pub fn age(&self) -> Duration {
        self.inherited + self.since.elapsed()
    }
}

/// Reads one link.
pub struct Reader<'a> {
    pub link: &'a Link,
    pub observed: &'a watch::Sender<Observation>,
    /// Returns the replicated catalog.
    pub stored: &'a (dyn Fn() -> State + Sync),
    /// Only one link at a time holds a large decoded catalog, so more links take no more memory.
    pub turn: &'a Mutex<()>,
    pub status_board: &'a StatusBoard,
}

impl Reader<'_> {
    pub async fn run(&self, mut denials: Denials) -> ! {
        let mut backoff = Backoff::new(MIN_PAUSE, MAX_RETRY_DELAY);
        loop {
            for (position, server) in self.link.servers() {
                let mut pause = Duration::ZERO;
                let Err(why) = self.follow(&**server, &mut denials, &mut backoff, &mut pause).await;
                let why = error(why.kind, &format!("{}: {}", server.address(), why.text));
                self.link.prefer_successor_of(position);
                self.observed.send_modify(|observation| observation.fail(why));
                sleep(pause).await;
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Publishes the catalogs of one server until it fails. `pause` is due before the next request.
    async fn follow(
        &self,
        server: &dyn RemoteServer,
        denials: &mut Denials,
        backoff: &mut Backoff,
        pause: &mut Duration,
    ) -> Result<!, LinkError> {
        let config = &self.link.config;
        // Whatever the server returns counts, also a lower index after a restore.
        let (mut index, mut cursor, mut wait) = (0, None, Duration::ZERO);
        let mut transfer = Duration::ZERO;
        let mut losses = CursorLosses::new(&config.name, self.status_board);
        loop {
            let limit = wait + if cursor.is_some() { SHORT_WAIT } else { BUILD_TIMEOUT };
            let target = target(config, index, cursor, wait);
            let has_waited = index != 0 && cursor.is_none();
            let (response, turn) = self.receive(server, &target, limit, transfer).await?;
            if response.head.status == StatusCode::GONE && cursor.take().is_some() {
                losses.record(Instant::now());
                index = 0;
                continue;
            }
            let number = response.number("x-consul-index");
            index =
                number.ok_or_else(|| error(Invalid, "the response has no X-Consul-Index"))?.max(1);
            let next =
                response.number(CURSOR_HEADER).filter(|_| losses.allows_cursor(Instant::now()));
            transfer = response.transfer;
            let origin = response.number(CLUSTER_HEADER).map(|id| id.to_string());
            // Consul before 1.11 filters a response without saying so.
            let may_be_filtered = origin.is_none() || is_filtered(&response);
            let begun = Instant::now();
            let catalog = self.decode(response, origin.as_deref()).await;
            let decoding = begun.elapsed() * PAUSE_FACTOR;
            *pause = (transfer.min(MAX_TRANSFER_PAUSE) + decoding).max(MIN_PAUSE);
            let mut catalog = Catalog { has_cursor: next.is_some(), may_be_filtered, ..catalog? };
            if catalog.changed.is_some() && cursor.is_none() {
                let text = "the response has only changes, but none were requested";
                return Err(error(Invalid, text));
            }
            if !self.add_denials(server, origin.is_some(), has_waited, denials, &mut catalog).await
            {
                (index, cursor) = (0, None);
                continue;
            }
            if let Some(origin) = origin {
                for node in catalog.nodes.values_mut() {
                    node.def.meta.insert(remora_model::ORIGIN.to_owned(), origin.clone());
                }
            }
            let paused = sleep(std::mem::take(pause));
            let is_complete = self.publish(catalog).await;
            drop(turn);
            cursor = next.filter(|_| is_complete);
            wait = if cursor.is_some() { SHORT_WAIT } else { WAIT };
            backoff.reset();
            paused.await;
        }
    }

    /// Returns a response once it may be decoded. A delay beyond `limit` plus an allowance (twice
    /// `last_transfer`, at most `max_stale`) is an outage, but the request continues, because another
    /// one would take as long.
    async fn receive(
        &self,
        server: &dyn RemoteServer,
        target: &str,
        limit: Duration,
        last_transfer: Duration,
    ) -> Result<(Response, Option<MutexGuard<'_, ()>>), LinkError> {
        let mut received = pin!(async {
            let response = request::get(&self.link.config, server, target, limit).await?;
            let turn = if response.is_small() { None } else { Some(self.turn.lock().await) };
            Ok((response, turn))
        });
        // A link that is always slow must not flap.
        let allowance = (last_transfer * 2).min(self.link.config.max_stale);
        if let Ok(result) = timeout(limit + allowance, &mut received).await {
            return result;
        }
        let text = "the catalog is overdue: its transfer is slow, or waits for another link's";
        let why = error(Unreachable, &format!("{}: {text}", server.address()));
        self.observed.send_modify(|observation| observation.fail(why));
        received.await
    }

    /// `origin` is the id of the other cluster, if that is a Remora.
    async fn decode(&self, response: Response, origin: Option<&str>) -> Result<Catalog, LinkError> {
        let config = self.link.config.clone();
        let decoded = run_blocking(move || response.decode(&config)).await;
        let decoded = decoded.unwrap_or_else(|why| Err(why.into()));
        let catalog = decoded.map_err(|why| error(Invalid, &why.to_string()))?;
        let Some(origin) = origin else { return Ok(catalog) };
        let outage = self.observed.borrow().outage();
        if outage.is_none_or(|outage| outage.age() < self.link.config.max_stale)
            && let Some(service) =
                lost_service(&(self.stored)(), &catalog, origin, &self.link.config)
        {
            let text =
                format!("the cluster was reinstalled, and lacks the service {service}: restore it");
            return Err(error(Invalid, &text));
        }
        Ok(catalog)
    }

    /// Finds out which services are missing because the token may not read them. Returns
    /// false if the whole catalog must be read again.
    ///
    /// `has_waited`: it is the response of a blocking query without a cursor. Consul filters that by the
    /// rights at its start, so a service that the token may read by now can still be missing.
    async fn add_denials(
        &self,
        server: &dyn RemoteServer,
        is_remora: bool,
        has_waited: bool,
        denials: &mut Denials,
        catalog: &mut Catalog,
    ) -> bool {
        let (config, stored) = (&self.link.config, (self.stored)());
        let missing = denials.find_missing(config, &stored, catalog);
        let mut has_ended = false;
        if !denials.is_answered(&missing, Instant::now()) {
            let items = missing.values().flatten().cloned();
            let (lookups, names): (BTreeSet<_>, BTreeSet<_>) =
                items.partition(|item| matches!(item, Item::NodesOf(_)));
            let mut lacking = BTreeSet::new();
            // A proxy may fail either route for ever. The answers of the other one still count, and
            // the other services must stay current.
            for items in [names, lookups] {
                let answer = find_denied(config, server, is_remora, &items).await;
                lacking.extend(answer.unwrap_or_else(|_| &denials.lacking(&missing) & &items));
            }
            let age = self.observed.borrow().outage().map_or(Duration::ZERO, |outage| outage.age());
            has_ended = denials.record(missing.clone(), &lacking, age, Instant::now());
        }
        if has_waited && denials.may_predate_grant(has_ended, &missing, &stored) {
            return false;
        }
        denials.apply(catalog, &stored, config, Instant::now())
    }

    /// Hands the catalog to the writer, and returns whether that has stored all of it.
    async fn publish(&self, catalog: Catalog) -> bool {
        self.observed.send_replace(Observation::Catalog(Arc::new(catalog)));
        let mut observed = self.observed.subscribe();
        let done = observed.wait_for(|it| matches!(it, Observation::Committed { .. })).await;
        matches!(done.as_deref(), Ok(Observation::Committed { is_complete: true }))
    }
}

fn target(config: &LinkConfig, index: u64, cursor: Option<u64>, wait: Duration) -> String {
    // With `consistent`, a stale agent refuses.
    let plain = format!("{ROUTE}?consistent&index={index}&wait={}s", wait.as_secs());
    let mut target = format!("{plain}&cursor={}", cursor.unwrap_or_default());
    for name in config.services.iter().filter(|_| cursor.is_none()).flat_map(|all| all.iter()) {
        target += &format!("&service={}", encode_query(name.as_str().as_bytes()));
    }
    if target.len() + config.name.len() <= limits::LINK_QUERY { target } else { plain }
}
