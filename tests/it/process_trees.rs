//! Every command that the agent starts is owned as a whole tree, however it ends: each process gets
//! one stop signal, and none is left when the successor starts or the agent exits.

use std::fs::File;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use remora_testkit::{Agent, AgentSpec, eventually, paths, run};

use crate::run_process::{RunDir, RunProcess, TIMEOUT, test_concurrently};

// Configs that run `TREE`, and then run it again as its successor: by themselves, or once the key
// `CASE/n` and the service `CASE` have changed. `LIMIT` is a timeout.
const APP: &str = "run: { command: TREE, after: [{ command: TREE }], grace: GRACE }";
const APP_GROUP: &str =
    "run: { command: TREE, after: [{ command: TREE }], grace: GRACE, signal_group: true }";
const BEFORE: &str = "run: { before: [{ command: TREE }], command: TREE, grace: GRACE }";
const LOCKED: &str =
    "run: { before: [{ command: TREE, lock: CASE }], command: TREE, grace: GRACE }";
const AFTER: &str =
    "run: { command: ['true'], after: [{ command: TREE }, { command: TREE }], grace: GRACE }";
const WATCH: &str = "run: { watch: [{ service: CASE, command: TREE }], grace: GRACE }";
const CHECK: &str =
    "templates: [{ contents: \"{{ key_or('CASE/n', '') }}\", destination: file, check: TREE }]";
const RELOAD: &str = "templates: [{ contents: \"{{ key_or('CASE/n', '') }}\", destination: file, \
                      reload: { command: TREE, timeout: LIMIT } }]";
const PLUGIN: &str = "templates: [{ contents: \"{{ key_or('CASE/n', '') }}{{ plugin(*TREE) }}\", \
                      destination: file }]";
const HEALTH: &str =
    "services: [{ name: web, checks: [{ exec: TREE, interval: 200ms, timeout: LIMIT }] }]";

const COMMANDS: [(&str, &str); 10] = [
    ("app", APP),
    ("app with signal_group", APP_GROUP),
    ("before", BEFORE),
    ("before with a lock", LOCKED),
    ("after", AFTER),
    ("watch", WATCH),
    ("template check", CHECK),
    ("reload", RELOAD),
    ("plugin", PLUGIN),
    ("health check", HEALTH),
];

const ALL: [&str; 4] = ["daemon", "plain", "root", "stubborn"];
/// Long enough for a busy machine to start the tree, or to handle a signal.
const SHORT: &str = "3s";
const NEVER: &str = "10m";

/// The interpreter itself: a version manager's wrapper would use up much of a timeout.
static PYTHON: LazyLock<String> =
    LazyLock::new(|| run("python3", &["-c", "import sys; print(sys.executable, end='')"]).unwrap());

/// How the tree is run.
struct Settings {
    /// The argument of `tree.py`.
    root: &'static str,
    grace: &'static str,
    limit: &'static str,
}

const STAYS: Settings = Settings { root: "stays", grace: SHORT, limit: NEVER };
const EXITS: Settings = Settings { root: "exits", ..STAYS };

/// An agent that runs a tree.
struct Case {
    name: String,
    agent: RunProcess,
}

impl Case {
    /// Starts the agent, and waits until the tree is complete.
    fn start(server: &Agent, config: &str, settings: &Settings) -> Case {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let name = format!("case-{}", COUNT.fetch_add(1, Ordering::Relaxed));
        let config = config
            .replace("CASE", &name)
            .replace("GRACE", settings.grace)
            .replace("LIMIT", settings.limit)
            .replace("TREE", &format!("['{}', '-S', 'tree.py', '{}']", *PYTHON, settings.root));
        let agent = RunDir::new(server, &config)
            .with_file("tree.py", include_str!("process_trees/tree.py"))
            .spawn(&[paths::program(), "agent", "-c", "remora.yaml"]);
        agent.wait_for_text("state", "complete");
        Case { name, agent }
    }

    /// Causes the next run of the command. Returns what that has found.
    fn run_successor(&self, server: &Agent) -> String {
        let service = format!("{{\"Name\": \"{}\", \"Port\": 80}}", self.name);
        server.client().put("/v1/agent/service/register", service).unwrap();
        server.client().put(&format!("/v1/kv/{}/n", self.name), "changed").unwrap();
        self.agent.wait_for_text("successors", "\n");
        self.agent.read("successors").lines().next().unwrap().to_owned()
    }

    fn stop(&mut self) -> Option<i32> {
        self.agent.signal("-TERM");
        self.agent.code()
    }

    fn has_tree_ended(&self) -> bool {
        File::open(self.agent.path("tree.lock")).unwrap().try_lock().is_ok()
    }

    /// Asserts that these processes have had one SIGTERM each, and the others none.
    #[track_caller]
    fn assert_signalled(&self, expected: &[&str]) {
        let signals = self.agent.read("signals");
        let mut names: Vec<&str> = signals.lines().collect();
        names.sort_unstable();
        assert_eq!(names, expected, "{}", self.agent.read("log"));
    }
}

#[test]
fn a_stop_ends_the_whole_tree_before_the_agent_exits() {
    let server = Agent::start(AgentSpec::server("server"));
    test_concurrently(&COMMANDS, |config| {
        let mut case = Case::start(&server, config, &STAYS);
        let code = case.stop();
        assert!(case.has_tree_ended(), "{}", case.agent.read("log"));
        case.assert_signalled(&ALL);
        if [APP, APP_GROUP].contains(config) {
            assert_eq!(case.agent.read("successors"), "alone\n");
            assert_eq!(code, Some(7), "the root's exit code, although a child was killed");
        }
    });
}

#[test]
fn what_a_command_leaves_running_ends_before_its_successor_starts() {
    let server = Agent::start(AgentSpec::server("server"));
    let commands: Vec<_> =
        COMMANDS.into_iter().filter(|(_, config)| ![RELOAD, WATCH].contains(config)).collect();
    test_concurrently(&commands, |config| {
        let case = Case::start(&server, config, &EXITS);
        assert_eq!(case.run_successor(&server), "alone", "{}", case.agent.read("log"));
        case.assert_signalled(&["daemon", "plain", "stubborn"]);
    });
}

/// It may be the daemon that the reload has restarted.
#[test]
fn what_a_reload_leaves_running_stays() {
    let server = Agent::start(AgentSpec::server("server"));
    let mut case = Case::start(&server, RELOAD, &EXITS);
    assert_eq!(case.run_successor(&server), "overlaps");
    assert_eq!(case.stop(), Some(0), "{}", case.agent.read("log"));
    assert!(!case.has_tree_ended());
    case.assert_signalled(&[]);
}

/// A watch is a reload, too, but its daemon stays only as long as the agent.
#[test]
fn what_a_watch_leaves_running_ends_with_the_agent() {
    let server = Agent::start(AgentSpec::server("server"));
    let mut case = Case::start(&server, WATCH, &EXITS);
    assert_eq!(case.run_successor(&server), "overlaps");
    assert_eq!(case.stop(), Some(0), "{}", case.agent.read("log"));
    assert!(case.has_tree_ended());
    case.assert_signalled(&["daemon", "plain", "stubborn"]);
}

/// The timeout of template checks and plugins cannot be configured, and is too long to wait for.
#[test]
fn a_restart_or_a_timeout_ends_the_whole_tree_before_its_successor_starts() {
    let server = Agent::start(AgentSpec::server("server"));
    let restart = "run: { command: TREE, env: CASE/, on_change: restart, grace: GRACE }";
    let restart_group = restart.replace(" }", ", signal_group: true }");
    let commands = [
        ("restart", restart),
        ("restart with signal_group", restart_group.as_str()),
        ("reload", RELOAD),
        ("health check", HEALTH),
    ];
    test_concurrently(&commands, |config| {
        let case = Case::start(&server, config, &Settings { limit: SHORT, ..STAYS });
        assert_eq!(case.run_successor(&server), "alone", "{}", case.agent.read("log"));
        case.assert_signalled(&ALL);
    });
}

#[test]
fn every_tree_is_killed_when_the_agent_is_killed() {
    let server = Agent::start(AgentSpec::server("server"));
    test_concurrently(&COMMANDS, |config| {
        let case = Case::start(&server, config, &Settings { grace: NEVER, ..STAYS });
        case.agent.signal("-KILL");
        eventually("the tree has ended", TIMEOUT, || {
            if case.has_tree_ended() { Ok(()) } else { Err(case.agent.read("log")) }
        });
        // A watch has a keeper of its own, which may begin an orderly stop before it is killed too.
        if *config != WATCH {
            case.assert_signalled(&[]);
        }
    });
}
