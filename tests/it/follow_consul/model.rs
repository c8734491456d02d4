//! Random changes on both sides, while hosts move one by one and the importer is restarted.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use remora_testkit::{Agent, AgentSpec, Client, Loopback, Process, eventually, wait_until};

use super::setup::{Setup, TIMEOUT, TOKEN, add_auth_method, passing, put, value};

struct Host {
    name: &'static str,
    _consul: Process,
    old: Client,
    remora: Option<Agent>,
    /// The agent that the scheduler uses.
    current: Client,
    tasks: Vec<String>,
}

struct Model<'a> {
    setup: &'a Setup,
    rng: StdRng,
    hosts: [Host; 2],
    keys: BTreeMap<String, Option<String>>,
    login: Option<String>,
    /// The valid secrets, and whether Consul has issued them.
    tokens: Vec<(String, bool)>,
    revoked: Vec<String>,
    /// The tasks that have left Remora.
    stopped: BTreeSet<String>,
}

fn register(agent: &Client, id: &str) {
    put(agent, "/v1/agent/service/register", json!({ "Name": "task", "ID": id }));
}

impl Host {
    fn start(setup: &Setup, name: &'static str) -> Host {
        let address = Loopback::new();
        let args = ["-data-dir", name, "-retry-join", &setup.address.0.to_string()];
        let _consul = setup.start_agent(name, address, &args);
        let old = setup.consul.at(&address.http());
        wait_until("the host has joined", || {
            old.get(&format!("/v1/health/node/{name}"))
                .is_ok_and(|it| it.text().contains("serfHealth"))
                && old.get("/v1/agent/self").is_ok_and(|it| it.status == 200)
        });
        Host { name, _consul, current: old.clone(), old, remora: None, tasks: Vec::new() }
    }

    fn move_to(&mut self, setup: &Setup) {
        let agent =
            Agent::start(AgentSpec::edge(self.name, vec![setup.server.spec.loopback.peer()]));
        self.current = setup.remora.at(&agent.spec.loopback.http());
        self.tasks.iter().for_each(|id| register(&self.current, id));
        self.remora = Some(agent);
    }
}

impl Model<'_> {
    fn step(&mut self, id: String) {
        let in_consul = self.rng.random_bool(0.5);
        let side = if in_consul { &self.setup.consul } else { &self.setup.remora };
        let key = format!("{in_consul}/{}", self.rng.random_range(0..3));
        let host = &mut self.hosts[self.rng.random_range(0..2)];
        match (self.rng.random_range(0..10), &self.login) {
            (0 | 1, _) if !host.tasks.is_empty() => {
                let id = host.tasks.remove(0);
                put(&host.current, &format!("/v1/agent/service/deregister/{id}"), "");
                self.stopped.extend(host.remora.is_some().then_some(id));
            }
            (2, _) => {
                put(side, &format!("/v1/kv/{key}"), &id);
                self.keys.insert(key, Some(id));
            }
            (3, _) => {
                side.delete(&format!("/v1/kv/{key}")).unwrap();
                self.keys.insert(key, None);
            }
            (4 | 5, Some(login)) => {
                let token = side.with_token("").post("/v1/acl/login", login).unwrap().json();
                self.tokens.push((token["SecretID"].as_str().unwrap().to_owned(), in_consul));
            }
            (6, _) if !self.tokens.is_empty() => {
                let (secret, is_consuls) = self.tokens.remove(0);
                wait_until("the login is copied", || self.is_valid(&secret));
                let side = if is_consuls { side } else { &self.setup.remora };
                assert_eq!(
                    side.with_token(&secret).post("/v1/acl/logout", "").unwrap().status,
                    200
                );
                self.revoked.push(secret);
            }
            _ => {
                register(&host.current, &id);
                host.tasks.push(id);
            }
        }
        assert!(self.listed().is_disjoint(&self.stopped), "a stopped task has returned");
    }

    fn is_valid(&self, secret: &str) -> bool {
        self.setup.remora.with_token(secret).get("/v1/acl/token/self").unwrap().status == 200
    }

    fn listed(&self) -> BTreeSet<String> {
        let rows = self.setup.remora.get("/v1/catalog/service/task").unwrap().json();
        rows.as_array()
            .unwrap()
            .iter()
            .map(|row| row["ServiceID"].as_str().unwrap().into())
            .collect()
    }

    fn compare(&self) -> Result<(), String> {
        let tasks: BTreeSet<_> = self.hosts.iter().flat_map(|host| host.tasks.clone()).collect();
        let mut wrong: Vec<_> = self.listed().symmetric_difference(&tasks).cloned().collect();
        let differs = |key: &&String| value(&self.setup.remora, key) != self.keys[*key];
        wrong.extend(self.keys.keys().filter(differs).cloned());
        wrong.extend(self.tokens.iter().map(|it| it.0.clone()).filter(|it| !self.is_valid(it)));
        wrong.extend(self.revoked.iter().filter(|it| self.is_valid(it)).cloned());
        if wrong.is_empty() { Ok(()) } else { Err(wrong.join(" ")) }
    }

    /// The markers make the importer look at each node again.
    fn converge(&self, marker: &str) {
        for host in &self.hosts {
            put(&host.old, "/v1/agent/service/register", json!({ "Name": marker }));
        }
        wait_until("the markers are mirrored", || passing(&self.setup.remora, marker) == 2);
        eventually("both sides match the model", TIMEOUT, || self.compare());
    }
}

fn run(consul_has_acls: bool) {
    let seed = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    let setup = &Setup { consul_has_acls, ..Setup::new() };
    let consul = setup.start_consul();
    let mut model = Model {
        setup,
        rng: StdRng::seed_from_u64(seed),
        hosts: ["a", "b"].map(|name| Host::start(setup, name)),
        keys: BTreeMap::new(),
        login: consul_has_acls.then(|| add_auth_method(&setup.consul, "service", "task")),
        tokens: Vec::new(),
        revoked: Vec::new(),
        stopped: BTreeSet::new(),
    };
    let mut follower = setup.follow(TOKEN);
    for phase in 0..8 {
        if phase == 2 || phase == 5 {
            model.hosts[phase / 5].move_to(setup);
        }
        (0..25).for_each(|step| model.step(format!("{phase}-{step}")));
        if phase % 2 == 1 {
            drop(follower);
            follower = setup.follow(TOKEN);
        }
        model.converge(&format!("marker-{phase}"));
    }
    follower.stop().unwrap();
    model.compare().unwrap();

    let has_problem =
        || setup.remora.get("/status/problems").unwrap().text().contains("no progress");
    let follower = setup.follow(TOKEN);
    wait_until("the importer reports", || passing(&setup.remora, "remora-import") == 1);
    assert!(!has_problem());
    drop(consul);
    wait_until("the status shows the stall", has_problem);
    follower.stop().unwrap_err();
    model.compare().unwrap();
}

#[test]
#[ignore = "needs Consul"]
fn a_busy_consul_with_acls_is_followed() {
    run(true);
}

#[test]
#[ignore = "needs Consul"]
fn a_busy_consul_without_acls_is_followed() {
    run(false);
}

#[test]
#[ignore = "needs Consul"]
fn a_logout_outlasts_a_restore_and_a_forced_import() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let login = add_auth_method(&setup.consul, "service", "task");
    let token = setup.consul.with_token("").post("/v1/acl/login", login).unwrap().json();
    let task = setup.remora.with_token(token["SecretID"].as_str().unwrap());
    let import = || setup.import(TOKEN, &["--only-acls", "--force"]).finish().unwrap();
    import();
    assert_eq!(task.post("/v1/acl/logout", "").unwrap().status, 200);
    let snapshot = setup.remora.get("/v1/snapshot").unwrap().body;
    assert_eq!(setup.remora.put("/v1/snapshot", snapshot).unwrap().status, 200);
    import();
    assert_eq!(task.get("/v1/acl/token/self").unwrap().status, 403);
}

#[test]
#[ignore = "needs Consul"]
fn a_token_that_is_revoked_after_an_interrupted_import_does_not_return() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let login = add_auth_method(&setup.consul, "service", "task");
    for _ in 0..300 {
        setup.consul.with_token("").post("/v1/acl/login", &login).unwrap();
        put(&setup.consul, "/v1/acl/token", json!({ "Description": "static" }));
    }
    let copied = |field: &str, value: &str| {
        let tokens = setup.remora.get("/v1/acl/tokens").unwrap().json();
        let token = tokens.as_array().unwrap().iter().find(|token| token[field] == value)?;
        Some(format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap()))
    };
    let import = setup.import(TOKEN, &["--only-acls"]);
    let paths = eventually("both kinds are copied", TIMEOUT, || {
        let both = copied("AuthMethod", "tasks").zip(copied("Description", "static"));
        both.map(<[String; 2]>::from).ok_or_else(String::new)
    });
    drop(import);
    for path in &paths {
        assert_eq!(setup.remora.delete(path).unwrap().status, 200);
    }
    let exist = || paths.each_ref().map(|path| setup.remora.get(path).unwrap().status == 200);
    let refusal = setup.import(TOKEN, &["--only-acls"]).finish().unwrap_err();
    assert!(refusal.contains("revoked") && exist() == [false, false], "{refusal}");
    let report = setup.import(TOKEN, &["--only-acls", "--force"]).finish().unwrap_err();
    assert!(report.contains("revoked") && exist() == [false, false], "{report}");
}

#[test]
#[ignore = "needs Consul"]
fn the_advised_repair_copies_changes_and_revives_no_token() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    let create = || {
        let token = put(consul, "/v1/acl/token", json!({ "Description": "original" }));
        format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap())
    };
    let (revoked, changed) = (create(), create());
    setup.import(TOKEN, &["--only-acls"]).finish().unwrap();
    assert_eq!(remora.delete(&revoked).unwrap().status, 200);
    put(remora, &changed, json!({ "Description": "changed" }));
    let new = create();

    let repair = ["--only-acls", "--force", "--prune"];
    // Without the importer's record, only the servers know of the revocation.
    for more in [&[][..], &["--state", "lost"][..]] {
        let flags = [&repair[..], more].concat();
        let report = setup.import(TOKEN, &flags).finish().unwrap_err();
        assert!(report.contains("revoked in Remora"), "{report}");
        assert_ne!(remora.get(&revoked).unwrap().status, 200);
    }
    for path in [&changed, &new] {
        assert_eq!(remora.get(path).unwrap().json()["Description"], "original");
    }
    assert_eq!(consul.delete(&revoked).unwrap().status, 200);
    setup.import(TOKEN, &repair).finish().unwrap();
}

#[test]
#[ignore = "needs Consul"]
fn a_crash_of_remora_and_the_importer_loses_no_token_in_flight() {
    let mut setup = Setup::new();
    let _consul = setup.start_consul();
    for _ in 0..600 {
        put(&setup.consul, "/v1/acl/token", json!({ "Description": "static" }));
    }
    let remora = setup.remora.at(&setup.server.spec.loopback.http());
    let copied =
        || remora.get("/v1/acl/tokens").map_or(0, |it| it.text().matches("static").count());
    let import = setup.import(TOKEN, &["--only-acls"]);
    wait_until("the copy has begun", || copied() > 0);
    setup.server.kill();
    drop(import);
    setup.server.launch_again();
    wait_until("the server is back", || copied() > 0);
    setup.import(TOKEN, &["--only-acls"]).finish().unwrap();
    assert_eq!(copied(), 600);
}

#[test]
#[ignore = "needs Consul"]
fn a_stopped_task_stays_out_while_its_host_has_no_agent() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let mut host = Host::start(&setup, "a");
    host.tasks = vec!["_nomad-task-1".to_owned(), "app".to_owned()];
    host.tasks.iter().for_each(|id| register(&host.old, id));
    let follower = setup.follow(TOKEN);
    wait_until("both are mirrored", || passing(&setup.remora, "task") == 2);
    host.move_to(&setup);
    put(&host.old, "/v1/agent/service/register", json!({ "Name": "marker" }));
    wait_until("the importer has seen the move", || passing(&setup.remora, "marker") == 1);
    for id in &host.tasks {
        put(&host.current, &format!("/v1/agent/service/deregister/{id}"), "");
    }
    wait_until("both are gone", || passing(&setup.remora, "task") == 0);
    host.remora.take().unwrap().stop();
    wait_until("the app has moved back", || passing(&setup.remora, "task") > 0);
    follower.stop().unwrap();
    assert!(!setup.remora.get("/v1/catalog/service/task").unwrap().text().contains("_nomad"));
}

#[test]
#[ignore = "needs Consul"]
fn a_rehearsed_import_can_be_repeated_after_a_restore() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let login = add_auth_method(&setup.consul, "service", "task");
    let token = setup.consul.with_token("").post("/v1/acl/login", login).unwrap().json();
    let task = setup.remora.with_token(token["SecretID"].as_str().unwrap());
    let empty = setup.remora.get("/v1/snapshot").unwrap().body;
    for state in ["rehearsal", "real"] {
        assert_eq!(setup.remora.put("/v1/snapshot", empty.clone()).unwrap().status, 200);
        setup.import(TOKEN, &["--only-acls", "--state", state]).finish().unwrap();
        assert_eq!(task.get("/v1/acl/token/self").unwrap().status, 200);
    }
    assert_eq!(task.post("/v1/acl/logout", "").unwrap().status, 200);
    _ = setup.import(TOKEN, &["--only-acls", "--force", "--state", "lost"]).finish();
    assert_eq!(task.get("/v1/acl/token/self").unwrap().status, 403);
}

#[test]
#[ignore = "needs Consul"]
fn a_token_that_is_changed_after_an_interrupted_round_stays_changed() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    setup.follow(TOKEN).stop().unwrap();
    for _ in 0..600 {
        put(&setup.consul, "/v1/acl/token", json!({ "Description": "static" }));
    }
    let tokens = || setup.remora.get("/v1/acl/tokens").unwrap();
    let follower = setup.import(TOKEN, &["--follow", "--accept=sessions", "--accept=mesh"]);
    wait_until("the copy has begun", || tokens().text().contains("static"));
    drop(follower);
    let copied = tokens().json();
    let token = copied.as_array().unwrap().iter().find(|it| it["Description"] == "static").unwrap();
    let path = format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap());
    put(&setup.remora, &path, json!({ "Description": "static, changed" }));
    let _follower = setup.follow(TOKEN);
    wait_until("all tokens are copied", || tokens().text().matches("static").count() == 600);
    assert!(tokens().text().contains("changed"));
}
