//! Two clusters and a link, under WAN partitions, and leader changes and restores on either side.
//!
//! At every tick, no agent of dc1 may lose the instance that dc2 always has, or go back to an older
//! version of another one. After each fault, every agent must have dc2's catalog again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Request, Response};
use rand::RngExt as _;
use serde_json::json;
use tokio::time::{sleep, timeout};
use tower::ServiceExt as _;

use remora_lifecycle::rng::Rng;
use remora_link::{Forwarding, LinkConfig, RemoteServer};
use remora_model::CallError;
use remora_state::{NoPath, State};

use super::api::{CALL_TIMEOUT, Call, Port};
use super::clock::{self, Now};
use super::faults::{self, Fault, millis};
use super::host::Host;
use super::run::{TICK, World};
use super::setting;

const ONE_WAY: Duration = Duration::from_millis(150);
const MAX_STALE: Duration = Duration::from_secs(12);
/// The time in which TCP keepalive detects a broken WAN.
const DETECTION: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(90);

/// A server of dc2, across the WAN.
struct Remote {
    port: Port,
    is_cut: Arc<AtomicBool>,
}

impl std::fmt::Debug for Remote {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.address())
    }
}

impl Remote {
    async fn exchange(&self, request: Request<Bytes>) -> Result<Response<Body>, CallError> {
        sleep(ONE_WAY).await;
        let endpoint =
            self.port.lock().unwrap().clone().filter(|_| !self.is_cut.load(Ordering::SeqCst));
        let endpoint = endpoint.ok_or_else(|| CallError::NotSent("refused".into()))?;
        let mut served = endpoint.runtime.spawn(endpoint.router.oneshot(request.map(Body::from)));
        while !self.is_cut.load(Ordering::SeqCst) {
            if let Ok(response) = timeout(DETECTION, &mut served).await {
                sleep(ONE_WAY).await;
                let response = response.ok().filter(|_| !self.is_cut.load(Ordering::SeqCst));
                return Ok(response.ok_or_else(|| CallError::Lost("reset".into()))?.unwrap());
            }
        }
        Err(CallError::Lost("timed out".into()))
    }
}

impl RemoteServer for Remote {
    fn address(&self) -> &str {
        "dc2"
    }

    fn send(
        &self,
        request: Request<Bytes>,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Response<Body>, CallError>> {
        let exchange = timeout(limit, self.exchange(request));
        exchange.map(|result| result.unwrap_or(Err(CallError::Lost("timed out".into())))).boxed()
    }
}

struct Sites {
    local: World,
    remote: World,
    is_cut: Arc<AtomicBool>,
    /// The port of the instance `counter` in dc2, which only rises.
    version: i32,
    /// The highest version that each host of dc1 has had since it started.
    seen: Vec<i32>,
}

fn version_in(catalog: &State) -> i32 {
    catalog.instances("counter").next().map_or(0, |view| view.instance.def.port)
}

impl Sites {
    fn new(seed: u64) -> Result<Sites, String> {
        let mut local = World::with_voters(seed, 3);
        let mut remote = local.beside();
        let is_cut = Arc::<AtomicBool>::default();
        let servers = remote.hosts.iter().map(|host| {
            Arc::new(Remote { port: host.port.clone(), is_cut: is_cut.clone() })
                as Arc<dyn RemoteServer>
        });
        let link = LinkConfig {
            name: "dc2".into(),
            servers: servers.collect(),
            token: None,
            services: None,
            spellings: Vec::new(),
            max_stale: MAX_STALE,
            translates_wan: false,
            forwarding: Forwarding::WhileOpen,
            fingerprint: 0,
        };
        for host in local.hosts.iter_mut().filter(|host| host.is_server()) {
            host.site.links = vec![link.clone()];
        }
        remote.hosts.iter_mut().for_each(|host| host.site.datacenter = Some("dc2"));
        for world in [&mut local, &mut remote] {
            world.clients.open = false;
            (0..world.hosts.len()).for_each(|host| world.boot(host));
        }
        let seen = vec![0; local.hosts.len()];
        let mut sites = Sites { local, remote, is_cut, version: 0, seen };
        sites.until("both clusters", |it| it.local.is_complete() && it.remote.is_complete())?;
        Ok(sites)
    }

    fn step(&mut self) -> Result<(), String> {
        let now: Now = self.local.now;
        self.local.pass(TICK)?;
        clock::set_world(now);
        self.remote.pass(TICK)?;
        for (host, seen) in self.local.hosts.iter().zip(&mut self.seen) {
            let Some(state) = host.cluster().map(|cluster| cluster.snapshot()) else {
                *seen = 0;
                continue;
            };
            let catalog = state.link_catalog("dc2");
            let version = version_in(&catalog);
            if version < *seen || version > 0 && !catalog.has_service("stable") {
                return Err(format!(
                    "h{} lost an instance, or went from {seen} to {version}",
                    host.index
                ));
            }
            *seen = version;
        }
        Ok(())
    }

    fn until(&mut self, what: &str, holds: impl Fn(&Sites) -> bool) -> Result<(), String> {
        let end = self.local.now + TIMEOUT;
        while !holds(self) {
            if self.local.now >= end {
                let problems: Vec<_> =
                    self.local.hosts.iter().map(Host::reported_problems).collect();
                return Err(format!("timeout while waiting for: {what}; {problems:?}"));
            }
            self.step()?;
        }
        Ok(())
    }

    fn pass(&mut self, time: Duration) -> Result<(), String> {
        let end = self.local.now + time;
        self.until("the time to pass", |sites| sites.local.now >= end)
    }

    fn world(&mut self, is_local: bool) -> &mut World {
        if is_local { &mut self.local } else { &mut self.remote }
    }

    /// Repeats a request at the hosts of one side until it succeeds.
    fn send(&mut self, is_local: bool, call: Call) -> Result<(), String> {
        let (api, is_done) = (self.world(is_local).api.clone(), Arc::<AtomicBool>::default());
        let done = is_done.clone();
        self.world(is_local).tasks.spawn(async move {
            while api.send(Rng.random_range(0..3), &call, CALL_TIMEOUT).await.is_err() {
                super::tasks::sleep(ONE_WAY).await;
            }
            done.store(true, Ordering::SeqCst);
        });
        self.until("a request", |_| is_done.load(Ordering::SeqCst))
    }

    fn register(&mut self, is_local: bool, service: &str, port: i32) -> Result<(), String> {
        let service = json!({ "Service": service, "Port": port });
        let body = json!({ "Node": "vm", "Address": "10.0.0.1", "Service": service });
        self.send(is_local, Call::consul_put("catalog/register?dc=dc2", body.to_string()))
    }

    fn change(&mut self) -> Result<(), String> {
        self.version += 1;
        self.register(false, "counter", self.version)
    }

    fn everywhere(&self, holds: impl Fn(&State) -> bool) -> bool {
        self.local.hosts.iter().all(|host| host.cluster().is_some_and(|it| holds(&it.snapshot())))
    }

    fn converge(&mut self) -> Result<(), String> {
        self.until("the current catalog", |sites| {
            sites.everywhere(|state| {
                state.link("dc2").is_some_and(|link| link.state() == "current")
                    && version_in(&state.link_catalog("dc2")) == sites.version
                    && !state.link_catalog("dc2").has_service("undone")
            })
        })
    }

    fn change_leader(&mut self, is_local: bool) -> Result<(), String> {
        let world = self.world(is_local);
        let Some(leader) = world.leader() else { return Ok(()) };
        let faults = [Fault::Kill, Fault::Isolate, Fault::Pause, Fault::Restart];
        faults::inject(world, faults[Rng.random_range(0..faults.len())](leader), Duration::ZERO);
        self.change()?;
        self.pass(millis(500..4000))?;
        self.change()?;
        faults::heal(self.world(is_local));
        Ok(())
    }

    /// The outage must expire in time, although dc1 changes its leader meanwhile.
    fn cut_wan(&mut self) -> Result<(), String> {
        self.is_cut.store(true, Ordering::SeqCst);
        let cut = self.local.now;
        self.until("the stale mark", |sites| {
            sites.everywhere(|state| state.link("dc2").is_some_and(|link| link.state() == "stale"))
        })?;
        self.pass(MAX_STALE / 2)?;
        self.change_leader(true)?;
        self.until("the expiry", |sites| {
            sites.everywhere(|state| matches!(state.in_datacenter("dc2"), Err(NoPath::Expired(_))))
        })?;
        let took = self.local.now - cut;
        self.is_cut.store(false, Ordering::SeqCst);
        if !(MAX_STALE..MAX_STALE * 2).contains(&took) {
            return Err(format!("the link expired after {took:?}"));
        }
        Ok(())
    }

    /// A restore of dc2 undoes a change there. One of dc1 does not bring back an older catalog.
    fn restore(&mut self, is_local: bool) -> Result<(), String> {
        let mut backup = Vec::new();
        let Some(state) = self.world(is_local).leader_state() else { return Ok(()) };
        state.back_up(&mut backup).map_err(|error| error.to_string())?;
        if is_local {
            self.change()?;
            self.converge()?;
        } else {
            // Through the link, by a forwarded write.
            self.register(true, "undone", 1)?;
            self.until("the forwarded write", |sites| {
                sites.everywhere(|state| state.link_catalog("dc2").has_service("undone"))
            })?;
        }
        self.send(is_local, Call::consul_put("snapshot", backup))
    }
}

fn run(seed: u64) -> Result<(), String> {
    let mut sites = Sites::new(seed)?;
    sites.register(false, "stable", 1)?;
    sites.change()?;
    sites.converge()?;
    let first = Rng.random_range(0..5);
    for round in first..first + 5 {
        match round % 5 {
            0 => sites.cut_wan()?,
            kind @ (1 | 2) => sites.change_leader(kind == 1)?,
            kind => sites.restore(kind == 3)?,
        }
        sites.converge().map_err(|why| format!("after fault {}: {why}", round % 5))?;
        sites.until("both clusters", |it| it.local.is_complete() && it.remote.is_complete())?;
    }
    Ok(())
}

#[test]
fn a_link_converges_and_loses_nothing() {
    let first = setting("REMORA_SIM_FIRST", 1);
    // A seed runs two clusters, for about ten times as long as one of the other simulation.
    for seed in first..first + (setting("REMORA_SIM_SEEDS", 0) / 10).max(2) {
        let result = std::thread::spawn(move || run(seed)).join().unwrap();
        assert_eq!(result, Ok(()), "seed {seed}");
    }
}
