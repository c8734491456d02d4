//! Scenarios: the agents' CA is rotated, with faults at each step and without any.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rand::RngExt;

use remora_cluster::{AdminError, Cluster};
use remora_lifecycle::rng::Rng;
use remora_model::{Digest, Role};

use super::drills::{add_edge_with_policies, send_requests, settle};
use super::faults::{self, Fault, millis};
use super::run::{TICK, World, rows};
use super::setting;
use super::tasks::sleep;

/// Time after which the operator gives a request up.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// The operator's pause between attempts. It lets a server report the new CA, which the next attempt
/// would replace otherwise.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Time in which a step must succeed once the faults are healed.
const DEADLINE: Duration = Duration::from_secs(90);
/// Longer than an agent takes to close the connections of a retired root.
const AFTERMATH: Duration = Duration::from_secs(2);

/// A request of the operator.
#[derive(Debug, Clone, Copy)]
enum Step {
    Begin,
    Finish,
    ForceFinish,
}

/// What happens to a rotation besides random faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Upset {
    /// A random fault interrupts the first request.
    InterruptedBegin,
    /// The server that has created the new CA loses power, mostly before any other has that.
    CreatorCrashes,
    CreatorLosesDisk,
    TwoOperators,
    ServerJoins,
    /// A server is down from the beginning until the operator has tried to finish.
    ServerIsDown,
    /// The operator finishes with `--force` as soon as the servers have moved.
    EarlyFinish,
}

/// Seeds take turns.
const UPSETS: [Upset; 7] = [
    Upset::InterruptedBegin,
    Upset::CreatorCrashes,
    Upset::CreatorLosesDisk,
    Upset::TwoOperators,
    Upset::ServerJoins,
    Upset::ServerIsDown,
    Upset::EarlyFinish,
];

/// Stays empty if the server stops, or does not respond in time.
type Response = Arc<OnceLock<Result<(), AdminError>>>;

/// Sends a request to a server without waiting for the response.
fn send(world: &mut World, host: usize, step: Step) -> Response {
    world.trace.note(format!("operator: {step:?} at h{host}"));
    let response = Response::default();
    let Some(cluster) = world.hosts[host].cluster().cloned() else { return response };
    let slot = response.clone();
    world.hosts[host].spawn(async move {
        // A server that has lost its disk to a fault still has the shared token.
        let keep_token = true;
        let request = match step {
            Step::Begin => cluster.begin_rotation(None, keep_token),
            Step::Finish => cluster.finish_rotation(false, keep_token),
            Step::ForceFinish => cluster.finish_rotation(true, keep_token),
        };
        let result = tokio::time::timeout(STEP_TIMEOUT, request).await;
        if let Ok(result) = result {
            let _ = slot.set(result);
        }
    });
    response
}

/// Returns whether a request succeeds, in the same tick in which the server responds.
fn attempt(world: &mut World, host: usize, step: Step) -> Result<bool, String> {
    let response = send(world, host, step);
    let end = world.now + STEP_TIMEOUT;
    while response.get().is_none() && world.now < end {
        world.pass(TICK)?;
    }
    world.trace.note(format!("operator: {:?}", response.get()));
    Ok(matches!(response.get(), Some(Ok(()))))
}

/// Repeats a request at random servers until it succeeds, and the cluster has reached `goal`.
fn repeat(world: &mut World, step: Step, goal: impl Fn(&World) -> bool) -> Result<(), String> {
    let end = world.now + DEADLINE;
    while world.now < end {
        let host = pick(&faults::servers(world));
        if attempt(world, host, step)? && goal(world) {
            return Ok(());
        }
        world.pass(RETRY_DELAY)?;
    }
    let problems: Vec<_> = world.hosts.iter().map(|host| host.reported_problems()).collect();
    Err(format!("{step:?} does not reach its goal within {DEADLINE:?}: {problems:?}"))
}

/// Begins a rotation at this server, after it has got a leader.
fn begin_at(world: &mut World, host: usize) -> Result<(), String> {
    for _ in 0..5 {
        if attempt(world, host, Step::Begin)? {
            return Ok(());
        }
        world.pass(RETRY_DELAY)?;
    }
    Err(format!("h{host} does not begin a rotation"))
}

fn pick(hosts: &[usize]) -> usize {
    hosts[Rng.random_range(0..hosts.len())]
}

fn all_hosts(world: &World) -> Vec<usize> {
    (0..world.hosts.len()).collect()
}

fn root(world: &World) -> Result<Digest, String> {
    let state = world.leader_state().ok_or("there is no leader")?;
    Ok(state.identity().root.unwrap())
}

fn have_moved(world: &World, hosts: &[usize]) -> bool {
    let Some(state) = world.leader_state() else { return false };
    hosts.iter().all(|host| {
        let member = state.member_named(world.hosts[*host].name().as_str());
        member.is_some_and(|member| state.rotation().has_moved(member.id))
    })
}

/// Waits until these agents trust only the cluster's root, which must not be `old`.
fn await_pins(world: &mut World, hosts: &[usize], old: Digest) -> Result<(), String> {
    world.until(&format!("{hosts:?} have pinned the new root"), |world| {
        let Ok(root) = root(world) else { return false };
        let mut agents = hosts.iter().map(|host| world.hosts[*host].cluster());
        root != old && agents.all(|agent| agent.and_then(Cluster::pinned_root) == Some(root))
    })
}

fn add_follower(world: &mut World, role: Role, has_data_dir: bool) -> Result<usize, String> {
    let host = world.add_host(role);
    world.hosts[host].has_data_dir = has_data_dir;
    world.boot(host);
    settle(world)?;
    Ok(host)
}

/// Starts the servers, a relay, and edges with a disk, without one, and with policies.
fn start_agents(world: &mut World) -> Result<(), String> {
    world.clients.open = false;
    world.bootstrap()?;
    add_follower(world, Role::Relay, true)?;
    add_follower(world, Role::Edge, true)?;
    add_follower(world, Role::Edge, false)?;
    add_edge_with_policies(world)?;
    settle(world).map(drop)
}

/// A rotation under faults.
struct Drill<'a> {
    world: &'a mut World,
    /// The edge that misses the whole rotation.
    away: usize,
}

impl Drill<'_> {
    fn present_hosts(&self) -> Vec<usize> {
        all_hosts(self.world).into_iter().filter(|host| *host != self.away).collect()
    }

    /// Heals all faults, but leaves the edge away.
    fn heal(&mut self) {
        let is_stopped = !self.world.hosts[self.away].is_running();
        faults::heal(self.world);
        if is_stopped {
            self.world.crash(self.away, true);
        }
    }

    fn draw_fault(&self, server: usize) -> Fault {
        let present = self.present_hosts();
        let host = match Rng.random_range(0..3) {
            0 => server,
            1 => self.world.leader().unwrap_or(server),
            _ => pick(&present),
        };
        match Rng.random_range(0..12) {
            0..2 => Fault::PowerLoss(host),
            2..5 => Fault::PowerLossAfter(host, Rng.random_range(1..20)),
            5 => Fault::Blackout,
            6 => Fault::Kill(host),
            7 => Fault::Restart(host),
            8 => Fault::Pause(host),
            9 => Fault::Split(vec![host, pick(&present)]),
            _ => Fault::Isolate(host),
        }
    }

    /// Injects a fault that may last long enough for an election, and heals it.
    fn suffer(&mut self, fault: Fault) -> Result<(), String> {
        let hold = millis(200..3500);
        faults::inject(self.world, fault, hold);
        self.world.pass(hold)?;
        self.heal();
        Ok(())
    }

    /// Sends a request, and injects a random fault just before, during or after it.
    fn interrupt(&mut self, step: Step) -> Result<(), String> {
        let server = pick(&faults::servers(self.world));
        send(self.world, server, step);
        self.world.pass(millis(0..60))?;
        let fault = self.draw_fault(server);
        self.suffer(fault)
    }

    fn begin(&mut self, upset: Upset) -> Result<(), String> {
        let server = pick(&faults::servers(self.world));
        let others: Vec<usize> =
            faults::servers(self.world).into_iter().filter(|host| *host != server).collect();
        match upset {
            Upset::InterruptedBegin => self.interrupt(Step::Begin),
            Upset::CreatorCrashes => {
                begin_at(self.world, server)?;
                self.suffer(Fault::PowerLoss(server))
            }
            Upset::CreatorLosesDisk => {
                begin_at(self.world, server)?;
                self.suffer(Fault::Wipe(server))
            }
            Upset::TwoOperators => {
                send(self.world, server, Step::Begin);
                self.world.pass(millis(0..40))?;
                attempt(self.world, pick(&others), Step::Begin).map(drop)
            }
            Upset::ServerJoins => {
                begin_at(self.world, server)?;
                self.world.pass(millis(0..1500))?;
                let joiner = self.world.add_host(Role::Server);
                self.world.boot(joiner);
                Ok(())
            }
            Upset::ServerIsDown => {
                self.world.crash(server, true);
                repeat(self.world, Step::Begin, |world| have_moved(world, &others))?;
                if attempt(self.world, pick(&others), Step::ForceFinish)? {
                    return Err(format!("the rotation has finished without the server h{server}"));
                }
                self.heal();
                Ok(())
            }
            Upset::EarlyFinish => begin_at(self.world, server),
        }
    }

    fn rotate(&mut self, upset: Upset) -> Result<(), String> {
        self.begin(upset)?;
        if upset == Upset::EarlyFinish {
            return repeat(self.world, Step::ForceFinish, |_| true);
        }
        for _ in 0..2 {
            self.world.pass(millis(0..1500))?;
            self.interrupt(Step::Begin)?;
        }
        let present = self.present_hosts();
        repeat(self.world, Step::Begin, |world| have_moved(world, &present))?;
        // The edge that is away requires force.
        self.interrupt(Step::ForceFinish)?;
        repeat(self.world, Step::ForceFinish, |_| true)
    }
}

/// Requires that every agent serves requests, and that the state has all acknowledged writes.
fn check_clients(world: &mut World) -> Result<(), String> {
    world.clients.open = false;
    world.until("no operation is in flight", |world| world.clients.are_idle())?;
    for host in all_hosts(world) {
        let api = world.api.clone();
        world.perform(&format!("h{host} serves writes and reads"), async move {
            while send_requests(&api, host).await.is_err() {
                sleep(Duration::from_millis(100)).await;
            }
        })?;
    }
    let state = world.leader_state().ok_or("there is no leader")?;
    let history = &mut world.clients.history;
    if history.acknowledged() == 0 {
        return Err("no write was acknowledged, so the run proves too little".to_owned());
    }
    history.last = Some(rows(&state));
    let violations = history.check();
    if violations.is_empty() { Ok(()) } else { Err(violations.join("\n  ")) }
}

fn rotate_under_faults(world: &mut World, upset: Upset) -> Result<(), String> {
    world.trace.note(format!("{upset:?}"));
    start_agents(world)?;
    let away = add_follower(world, Role::Edge, Rng.random_bool(0.7))?;
    let old = root(world)?;
    if Rng.random_bool(0.3) {
        world.trace.note(format!("h{away} is paused"));
        world.hosts[away].paused = true;
    } else {
        world.trace.note(format!("h{away} is switched off"));
        world.crash(away, true);
    }
    world.clients.open = true;

    let mut drill = Drill { world, away };
    drill.rotate(upset)?;
    // Before the edge returns, because that may prompt the others to look at their roots again.
    let present = drill.present_hosts();
    await_pins(world, &present, old)?;

    let all = all_hosts(world);
    world.hosts[away].paused = false;
    world.boot(away);
    await_pins(world, &all, old)?;
    settle(world)?;

    // What the agents have stored must suffice.
    let with_disk: Vec<usize> =
        all.iter().copied().filter(|host| world.hosts[*host].has_data_dir).collect();
    with_disk.iter().for_each(|host| world.crash(*host, true));
    faults::heal(world);
    settle(world)?;
    await_pins(world, &all, old)?;
    check_clients(world)
}

fn rotate_without_faults(world: &mut World) -> Result<(), String> {
    start_agents(world)?;
    let (all, elections) = (all_hosts(world), world.watchdog.elections);
    world.watchdog.protect_nodes(&world.hosts, &all, "the CA is rotated");
    let is_running = Rc::new(Cell::new(true));
    for host in all_hosts(world) {
        let (api, journal) = (world.api.clone(), world.journal.clone());
        let is_running = is_running.clone();
        world.tasks.spawn(async move {
            while is_running.get() {
                if let Err(why) = send_requests(&api, host).await {
                    return journal.violation(format!("a request at h{host} fails: {why}"));
                }
            }
        });
    }
    let old = root(world)?;
    begin_at(world, 1)?;
    world.until("all agents have moved", |world| have_moved(world, &all))?;
    repeat(world, Step::Finish, |_| true)?;
    await_pins(world, &all, old)?;
    world.pass(AFTERMATH)?;
    is_running.set(false);
    world.until("the requests end", |_| Rc::strong_count(&is_running) == 1)?;
    if world.watchdog.elections > elections {
        return Err("the leader has changed".to_owned());
    }
    Ok(())
}

/// Runs a scenario on a new thread. Prints a failure in the form that `planted-bugs` reads.
fn run(seed: u64, scenario: impl FnOnce(&mut World) -> Result<(), String> + Send + 'static) {
    let thread = std::thread::spawn(move || {
        let mut world = World::with_servers(seed, 3);
        let result = scenario(&mut world);
        let mut violations = std::mem::take(&mut world.watchdog.violations);
        violations.extend(result.err());
        (violations, std::mem::take(&mut world.trace.lines))
    });
    let (violations, trace) = thread.join().unwrap();
    if violations.is_empty() {
        return;
    }
    println!("--- seed {seed}, the end of its trace:");
    trace[trace.len().saturating_sub(30)..].iter().for_each(|line| println!("{line}"));
    println!("--- seed {seed} is wrong:");
    violations.iter().take(12).for_each(|why| println!("  {why}"));
    panic!("again, with all of its trace: REMORA_SIM_TRACE=1 tests/sim/run 1 {seed}");
}

#[test]
fn a_rotation_survives_faults_at_each_step() {
    let (first, upsets) = (setting("REMORA_SIM_FIRST", 1), UPSETS.len() as u64);
    for seed in first..first + setting("REMORA_SIM_SEEDS", upsets) {
        let upset = UPSETS[usize::try_from(seed % upsets).unwrap()];
        run(seed, move |world| rotate_under_faults(world, upset));
    }
}

#[test]
fn a_rotation_fails_no_request_and_keeps_the_leader() {
    run(setting("REMORA_SIM_FIRST", 1), rotate_without_faults);
}
