//! Forwards queries for other names, and caches the responses.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::future::join_all;
use futures::poll;
use hickory_proto::op::{Edns, Message, Query};
use hickory_proto::rr::{Name, RecordType};
use hickory_proto::serialize::binary::BinDecodable;
use tokio::time::{sleep, timeout};

use remora_lifecycle::{Level, StatusBoard};
use remora_model::limits;
use remora_net::{
    AskError, HostDns, NameServers, QueryTimeouts, SourceLimit, is_listener, is_loopback,
};

use super::config::Forward;
use super::forward_cache::{Cache, Key, normalize_ttls};
use super::forward_response::{IncompleteAnswer, response_for};
use super::parse;
use super::responder::{Channel, limit};

/// Largest UDP payload that passes the internet without fragments (DNS flag day 2020).
const DATAGRAM: u16 = 1232;
const SUBJECT: &str = "dns/resolvers";
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// A caching client of the upstream name servers.
#[derive(Clone)]
pub struct Forwarder {
    upstreams: Upstreams,
    cache: Arc<Cache>,
    /// True from a query until the next response to any query.
    is_unanswered: Arc<AtomicBool>,
    pub(super) permits: SourceLimit,
}

/// The servers to which other names are forwarded.
#[derive(Clone)]
enum Upstreams {
    Disabled,
    Servers(Arc<NameServers>),
    /// The servers of the current `/etc/resolv.conf`.
    Host(Arc<HostDns>),
}

/// A query with its source and its transport.
#[derive(Clone, Copy)]
pub struct ClientQuery<'p> {
    pub packet: &'p [u8],
    pub from: SocketAddr,
    pub channel: Channel,
}

impl Forwarder {
    /// `own` are the addresses of our listeners: queries are never forwarded to them.
    pub fn new(forward: &Forward, own: &[SocketAddr]) -> Forwarder {
        let time_limit = limits::DNS_FORWARD_TIMEOUT;
        let upstreams = match forward {
            Forward::Off => Upstreams::Disabled,
            Forward::Servers(servers) => {
                let mut servers = servers.clone();
                servers.retain(|server| !is_listener(own, *server));
                // A single server gets two attempts. With several, the next one is asked instead.
                let attempts = if servers.len() == 1 { 2 } else { 1 };
                let options = QueryTimeouts { timeout: time_limit, attempts };
                Upstreams::Servers(Arc::new(NameServers::new(servers, options)))
            }
            Forward::System => Upstreams::Host(Arc::new(HostDns::new(own.to_vec(), time_limit))),
        };
        let permits = SourceLimit::new(limits::DNS_FORWARDS);
        Forwarder { upstreams, cache: Arc::default(), is_unanswered: Arc::default(), permits }
    }

    /// Returns whether there is no server to forward to.
    pub fn is_empty(&self) -> bool {
        match &self.upstreams {
            Upstreams::Disabled => true,
            Upstreams::Servers(servers) => servers.is_empty(),
            Upstreams::Host(host) => host.settings().servers.is_empty(),
        }
    }

    /// Forwards the query and returns the response for the client: SERVFAIL if no server answers,
    /// and `refusal` if there is no server or too many queries are in flight.
    pub async fn forward(&self, client_query: ClientQuery<'_>, refusal: Vec<u8>) -> Vec<u8> {
        let Ok(query) = parse::parse(client_query.packet) else { return refusal };
        let Ok(name) = Name::from_bytes(query.question.name) else { return refusal };
        let key = Key {
            name,
            kind: RecordType::from(query.question.qtype),
            signed: query.edns.is_some_and(|edns| edns.dnssec_ok),
            unchecked: query.head.checking_disabled,
        };
        let looked = timeout(limits::DNS_FORWARD, self.lookup(key, query.edns.is_some()));
        match self.within_limits(client_query.from, looked).await {
            Some(Ok(Err(AskError::NoServer))) | None => refusal,
            Some(result) => {
                response_for(&query, client_query.channel, result.ok().and_then(Result::ok))
            }
        }
    }

    /// Adds the addresses of foreign hosts to our own answer. An answer that is only a CNAME needs
    /// them: without them it becomes SERVFAIL. Other answers get the addresses that arrive within
    /// `limits::DNS_EXTRAS`.
    pub async fn complete(&self, client_query: ClientQuery<'_>, answer: Vec<u8>) -> Vec<u8> {
        let Ok(query) = parse::parse(client_query.packet) else { return answer };
        let Some(mut unfinished) = IncompleteAnswer::read(&answer) else { return answer };
        let needed = unfinished.needs_addresses();
        let time_limit = if needed { limits::DNS_FORWARD } else { limits::DNS_EXTRAS };
        let types = IncompleteAnswer::types(query.question.qtype);
        let names = unfinished.missing().into_iter().take(limits::DNS_ALIASES);
        let wanted = names.flat_map(|name| types.iter().map(move |kind| (name.clone(), *kind)));
        let looked = wanted.map(|(name, kind)| {
            let key = Key { name, kind, signed: false, unchecked: false };
            timeout(time_limit, self.lookup(key, false))
        });
        let Some(results) = self.within_limits(client_query.from, join_all(looked)).await else {
            return if needed { response_for(&query, client_query.channel, None) } else { answer };
        };
        let mut failed = false;
        for result in results {
            match result {
                Ok(Ok(found)) => unfinished.add(&found.answers),
                _ => failed = true,
            }
        }
        if failed && unfinished.needs_addresses() {
            return response_for(&query, client_query.channel, None);
        }
        // A client that sets DO is a resolver, which caches the CNAME.
        if needed && query.edns.is_some_and(|edns| edns.dnssec_ok) {
            unfinished.replace_alias();
        }
        unfinished.finish(limit(&query, client_query.channel), client_query.channel)
    }

    /// Runs `work` within the limits of queries in flight; none if a limit is reached. A result
    /// that is ready at once, such as a cached one, doesn't count. Loopback has no per-source
    /// limit.
    async fn within_limits<T>(&self, from: SocketAddr, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        if let Poll::Ready(done) = poll!(work.as_mut()) {
            return Some(done);
        }
        let most = if is_loopback(from) { usize::MAX } else { limits::DNS_FORWARDS_PER_SOURCE };
        let _permit = self.permits.acquire(from.ip(), most)?;
        Some(work.await)
    }

    /// Returns the cached response, or asks a server. The query has EDNS only if the client's has:
    /// clients without EDNS can then use servers that don't support it.
    async fn lookup(&self, key: Key, edns: bool) -> Result<Message, AskError> {
        if let Some(known) = self.cache.get(&key, Instant::now()) {
            return Ok(known);
        }
        let mut query = Message::query();
        query.metadata.recursion_desired = true;
        query.metadata.authentic_data = true;
        query.metadata.checking_disabled = key.unchecked;
        query.add_query(Query::query(key.name.clone(), key.kind));
        if edns {
            let mut options = Edns::new();
            options.set_max_payload(DATAGRAM).set_dnssec_ok(key.signed);
            query.set_edns(options);
        }
        let mut answer = self.ask(&query).await.inspect_err(|error| {
            tracing::debug!(name = %key.name, %error, "dns: no upstream server responded");
        })?;
        normalize_ttls(&mut answer);
        self.cache.put(key, &answer, Instant::now());
        Ok(answer)
    }

    async fn ask(&self, query: &Message) -> Result<Message, AskError> {
        self.is_unanswered.store(true, Ordering::Relaxed);
        let answer = match &self.upstreams {
            Upstreams::Disabled => Err(AskError::NoServer),
            Upstreams::Servers(servers) => servers.ask(query).await,
            Upstreams::Host(host) => host.settings().servers.ask(query).await,
        };
        if !matches!(answer, Err(AskError::Silent(_) | AskError::Unreachable(..))) {
            self.is_unanswered.store(false, Ordering::Relaxed);
        }
        answer
    }

    /// Warns while no server responds. A client's query may time out because of its name, so a query
    /// for the root decides.
    pub(super) async fn watch(self, board: StatusBoard) {
        let mut probe = Message::query();
        probe.add_query(Query::query(Name::root(), RecordType::NS));
        loop {
            sleep(PROBE_INTERVAL).await;
            if self.is_unanswered.load(Ordering::Relaxed)
                && let Err(why) = self.ask(&probe).await
                && self.is_unanswered.load(Ordering::Relaxed)
            {
                board.set(SUBJECT, Level::Warning, format!("other names do not resolve: {why}"));
            } else {
                board.clear(SUBJECT);
            }
        }
    }
}
