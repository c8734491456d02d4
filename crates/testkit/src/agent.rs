//! One real agent process with a config file, a data dir and a log of its own.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use super::client::Client;
use super::join_token::{JoinToken, tokens};
use super::loopback::Loopback;
use super::paths;
use super::process::{Process, send_signal};
use super::wait::eventually;

/// The startup timeout, for a loaded machine.
const START: Duration = Duration::from_secs(60);
/// Below the timeout of a stalled download, for which a stopping agent must not wait.
const STOP: Duration = Duration::from_secs(45);

/// The config and the command line of an agent.
#[derive(Debug, Clone)]
pub struct AgentSpec {
    /// The program to start: by default the tested one.
    pub program: PathBuf,
    pub name: String,
    pub loopback: Loopback,
    pub server: bool,
    /// The role of an agent with a data directory.
    pub role: &'static str,
    pub join: Vec<String>,
    /// The join token: by default one of those that all agents of this process share.
    pub token: JoinToken,
    /// Keeps the agent's files in memory, for tests that don't depend on what survives a crash.
    pub in_memory: bool,
    /// Listens for other agents on all addresses of the machine.
    pub exposed: bool,
    /// The contents of `http`. If empty: one plain listener at the agent's address.
    pub http: String,
    /// The contents of `dns`. If empty: one listener at the agent's address.
    pub dns: String,
    /// One more line of YAML below `cluster`.
    pub cluster: String,
    /// More YAML, at the top level.
    pub extra: String,
    /// More arguments on its command line.
    pub args: Vec<String>,
    /// Commands that a shell runs before it executes the agent.
    pub before: String,
}

impl AgentSpec {
    pub fn server(name: &str) -> AgentSpec {
        AgentSpec {
            program: paths::program().into(),
            name: name.into(),
            loopback: Loopback::new(),
            server: true,
            role: "server",
            join: vec![],
            token: tokens().server.clone(),
            in_memory: false,
            exposed: false,
            http: String::new(),
            dns: String::new(),
            cluster: String::new(),
            extra: String::new(),
            args: vec![],
            before: String::new(),
        }
    }

    pub fn edge(name: &str, join: Vec<String>) -> AgentSpec {
        let token = tokens().edge.clone();
        AgentSpec { server: false, join, token, ..AgentSpec::server(name) }
    }

    pub fn joining(mut self, join: Vec<String>) -> AgentSpec {
        self.join = join;
        self
    }

    pub fn exposed(mut self) -> AgentSpec {
        self.exposed = true;
        self
    }

    pub fn with(mut self, yaml: &str) -> AgentSpec {
        self.extra.push_str(yaml);
        self.extra.push('\n');
        self
    }

    pub fn with_args(mut self, args: &[&str]) -> AgentSpec {
        self.args = args.iter().map(|arg| (*arg).to_owned()).collect();
        self
    }

    pub fn with_dns(mut self, yaml: &str) -> AgentSpec {
        self.dns = format!("listen: [\"{}:8600\"], {yaml}", self.loopback.0);
        self
    }

    pub fn with_cluster(mut self, yaml: &str) -> AgentSpec {
        self.cluster = yaml.to_owned();
        self
    }

    fn yaml(&self, data: &Path, token: &Path) -> String {
        let Loopback(ip) = self.loopback;
        let data = if self.server {
            format!("data_dir: {}\nrole: {}\n", data.display(), self.role)
        } else {
            String::new()
        };
        let bind = if self.exposed {
            format!("bind: 0.0.0.0:0\n  advertise: {ip}")
        } else {
            format!("bind: {ip}:8300")
        };
        let http = match self.http.as_str() {
            "" => format!("listen: [\"{ip}:8500\"]"),
            http => http.to_owned(),
        };
        let dns = match self.dns.as_str() {
            "" => format!("listen: [\"{ip}:8600\"]"),
            dns => dns.to_owned(),
        };
        format!(
            "node: {name}\n{data}cluster:\n  {bind}\n  join: {join:?}\n  \
             token_file: {token}\n  {cluster}\nhttp: {{ {http} }}\n\
             dns: {{ {dns} }}\n{extra}",
            name = self.name,
            join = self.join,
            token = token.display(),
            cluster = self.cluster,
            extra = self.extra,
        )
    }
}

/// An agent process, which is killed when this is dropped.
pub struct Agent {
    pub spec: AgentSpec,
    dir: TempDir,
    child: Option<Process>,
}

impl Agent {
    /// Starts the process and waits until it is ready.
    pub fn start(spec: AgentSpec) -> Agent {
        let agent = Agent::launch(spec);
        agent.wait_ready();
        agent
    }

    /// Returns a directory in memory, for files that need not be durable. Without `/dev/shm` it is
    /// on disk.
    pub fn memory() -> &'static Path {
        let memory = Path::new("/dev/shm");
        if memory.is_dir() { memory } else { paths::tmp_dir() }
    }

    /// Starts the process without waiting.
    pub fn launch(spec: AgentSpec) -> Agent {
        Agent::launch_on(spec, |_| {})
    }

    /// Starts the process without waiting, after `prepare` has filled its directory.
    pub fn launch_on(spec: AgentSpec, prepare: impl FnOnce(&Path)) -> Agent {
        let dir = if spec.in_memory { Agent::memory() } else { paths::tmp_dir() };
        let dir = tempfile::tempdir_in(dir).unwrap();
        prepare(dir.path());
        let mut agent = Agent { spec, dir, child: None };
        agent.spawn();
        agent
    }

    fn spawn(&mut self) {
        let config = self.path("remora.yaml");
        let token = self.path("token");
        fs::write(&token, self.spec.token.as_str()).unwrap();
        fs::write(&config, self.spec.yaml(&self.path("data"), &token)).unwrap();
        let log = File::options().create(true).append(true).open(self.path("log")).unwrap();
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", &format!("{}\nexec \"$@\"", self.spec.before), "sh"])
            .arg(&self.spec.program)
            .args(["agent", "-c"])
            .arg(&config)
            .args(&self.spec.args)
            .env("PATH", paths::search_path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        self.child = Some(Process::spawn(&mut command));
    }

    pub fn wait_ready(&self) {
        let client = self.client();
        eventually(&format!("{} is ready", self.spec.name), START, || {
            match client.get("/readyz") {
                Ok(answer) if answer.status == 200 => Ok(()),
                Ok(answer) => Err(format!("{}\n{}", answer.text(), self.log())),
                Err(error) => Err(format!("{error}\n{}", self.log())),
            }
        });
    }

    /// Returns a path in the agent's directory, which holds its config, log, data, and files of the
    /// test.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    /// Waits until the log contains a text. The agent writes its log on a separate thread.
    pub fn wait_for_log(&self, text: &str) {
        eventually(&format!("{} logs {text:?}", self.spec.name), START, || {
            let log = self.log();
            if log.contains(text) { Ok(()) } else { Err(log) }
        });
    }

    pub fn client(&self) -> Client {
        Client::new(&self.spec.loopback.http())
    }

    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the agent runs").id()
    }

    /// Sends a signal, in the notation of `kill`: `-HUP`.
    pub fn signal(&self, signal: &str) {
        send_signal(signal, self.pid()).unwrap();
    }

    pub fn pause(&self) {
        self.signal("-STOP");
    }

    /// Pauses agents with one command, so that they fall silent together.
    pub fn pause_all(agents: &[Agent]) {
        let pids: Vec<String> = agents.iter().map(|agent| agent.pid().to_string()).collect();
        send_signal("-STOP", pids.join(" ")).unwrap();
    }

    pub fn resume(&self) {
        self.signal("-CONT");
    }

    /// Kills the process with SIGKILL, so that it can't notify the cluster.
    pub fn kill(&mut self) {
        self.child = None;
    }

    /// Stops the agent with SIGTERM. Returns its exit status.
    pub fn stop(&mut self) -> ExitStatus {
        self.signal("-TERM");
        let mut child = self.child.take().expect("the agent runs");
        eventually(&format!("{} stops", self.spec.name), STOP, || match child.try_wait() {
            Ok(Some(status)) => Ok(status),
            Ok(None) => Err(self.log()),
            Err(error) => Err(error.to_string()),
        })
    }

    /// Waits until the process ends by itself. Returns its exit status.
    pub fn ended(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("the agent runs");
        eventually(&format!("{} ends", self.spec.name), START, || match child.try_wait() {
            Ok(Some(status)) => Ok(status),
            Ok(None) => Err(self.log()),
            Err(error) => Err(error.to_string()),
        })
    }

    /// Starts the agent again with its data directory, and waits until it is ready.
    pub fn start_again(&mut self) {
        self.launch_again();
        self.wait_ready();
    }

    pub fn launch_again(&mut self) {
        assert!(self.child.is_none(), "{} runs already", self.spec.name);
        self.spawn();
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- log of {} ---\n{}", self.spec.name, self.log());
        }
        self.kill();
    }
}
