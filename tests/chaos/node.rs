//! One agent in a network namespace: started, killed, paused, traced, wiped.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use remora_testkit::{eventually, paths, send_signal};

use super::network::Host;
use super::sandbox::run;

/// Time that a graceful shutdown may take.
const STOP: Duration = Duration::from_secs(60);
const ATTACH: Duration = Duration::from_secs(60);
const HTTP: u16 = 8500;
pub const PEERS: u16 = 8300;
/// Size of the small disk. It holds the log up to the next snapshot, and some snapshots.
const DISK: &str = "size=256m";

/// The configured role of an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Server,
    /// An edge that runs an instance of the service `web`.
    Edge,
    /// An edge without services.
    Sidecar,
}

/// Join tokens for the cluster of one run.
pub struct Tokens {
    server: String,
    edge: String,
}

impl Tokens {
    /// Creates the tokens offline, before the cluster exists.
    pub fn offline() -> Tokens {
        let printed = run(paths::program(), &["join-token", "--offline"]);
        let mut lines = printed.lines().map(str::to_owned);
        let mut next = || lines.next().expect("two tokens, each on a line");
        Tokens { server: next(), edge: next() }
    }
}

/// One agent, with its directory and its process while it runs.
pub struct Node {
    pub name: String,
    role: Role,
    /// The join token.
    pub token: String,
    dir: PathBuf,
    namespace: PathBuf,
    child: Option<Child>,
    tracer: Option<Child>,
}

impl Node {
    pub fn new(host: &Host, role: Role, tokens: &Tokens, dir: &Path) -> Node {
        let (name, dir) = (host.name.clone(), dir.join(&host.name));
        fs::create_dir_all(dir.join("data")).unwrap();
        let token = match role {
            Role::Server => tokens.server.clone(),
            Role::Edge | Role::Sidecar => tokens.edge.clone(),
        };
        let namespace = host.namespace.clone();
        Node { name, role, token, dir, namespace, child: None, tracer: None }
    }

    /// Mounts a small tmpfs for the agent's data, which a test can fill. An fsync has no effect
    /// there, because a tmpfs is in memory.
    pub fn on_small_disk(self) -> Node {
        run("mount", &["-t", "tmpfs", "-o", DISK, "data", self.data().to_str().unwrap()]);
        self
    }

    pub fn is_server(&self) -> bool {
        self.role == Role::Server
    }

    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns the agent's configuration.
    fn config(&self, ip: Ipv4Addr, join: &[String]) -> String {
        let Node { name, .. } = self;
        let role_config = match self.role {
            Role::Server => format!(
                "data_dir: {}\nrole: server\nacl: {{ enabled: true, default_policy: allow }}\n",
                self.data().display()
            ),
            Role::Edge => "role: edge\nservices: [{ name: web, port: 80 }]\n".to_owned(),
            Role::Sidecar => "role: edge\n".to_owned(),
        };
        let join: Vec<String> = join.iter().map(|name| format!("{name}:{PEERS}")).collect();
        format!(
            "node: {name}\n{role_config}cluster:\n  bind: {ip}:{PEERS}\n  join: {join:?}\n\
             http: {{ listen: [\"{ip}:{HTTP}\"], insecure: true }}\n\
             dns: {{ listen: [] }}\n"
        )
    }

    /// Starts the process with the data that is on its disk.
    pub fn start(&mut self, ip: Ipv4Addr, join: &[String]) {
        assert!(self.child.is_none(), "{} runs already", self.name);
        let config = self.dir.join("remora.yaml");
        fs::write(&config, self.config(ip, join)).unwrap();
        let log = File::options().create(true).append(true).open(self.dir.join("log")).unwrap();
        let child = Command::new("nsenter")
            .arg(format!("--net={}", self.namespace.display()))
            .arg(paths::program())
            .args(["agent", "-c"])
            .arg(&config)
            .env("REMORA_JOIN_TOKEN", &self.token)
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        self.child = Some(child);
    }

    fn pid(&self) -> String {
        self.child.as_ref().expect("the agent runs").id().to_string()
    }

    pub fn pause(&self) {
        send_signal("-STOP", self.pid()).unwrap();
    }

    pub fn resume(&self) {
        send_signal("-CONT", self.pid()).unwrap();
    }

    /// Kills the process with SIGKILL, without a shutdown.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        self.untrace();
    }

    /// Requests a graceful shutdown.
    pub fn request_shutdown(&self) {
        send_signal("-TERM", self.pid()).unwrap();
    }

    /// Waits for the requested shutdown.
    pub fn wait_for_exit(&mut self) {
        let mut child = self.child.take().expect("the agent runs");
        let status = eventually(&format!("{} stops", self.name), STOP, || {
            child.try_wait().map_err(|error| error.to_string())?.ok_or_else(|| self.tail())
        });
        assert!(status.success(), "{} stopped with {status}\n{}", self.name, self.tail());
    }

    /// Attaches strace, which tampers with the agent's fsync calls as `injection` says, in strace's
    /// syntax.
    pub fn trace(&mut self, injection: &str) {
        let pid = self.pid();
        let strace_log = File::create(self.dir.join("strace")).unwrap();
        let tracer = Command::new("strace")
            .args(["-f", "-qq", "-e", "trace=fdatasync,fsync", "-e"])
            .arg(format!("inject=fdatasync,fsync:{injection}"))
            .args(["-p", &pid])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(strace_log)
            .spawn()
            .unwrap();
        self.tracer = Some(tracer);
        eventually(&format!("strace is attached to {}", self.name), ATTACH, || untraced(&pid));
    }

    /// Detaches strace.
    pub fn untrace(&mut self) {
        if let Some(mut tracer) = self.tracer.take() {
            // strace has already ended if the agent has.
            let _ = send_signal("-TERM", tracer.id());
            tracer.wait().unwrap();
        }
    }

    /// Waits until strace has logged a call with this text.
    pub fn wait_for_call(&self, text: &str) {
        eventually(&format!("strace logs {text:?} for {}", self.name), ATTACH, || {
            let strace_log = fs::read_to_string(self.dir.join("strace")).unwrap_or_default();
            if strace_log.contains(text) { Ok(()) } else { Err(strace_log) }
        });
    }

    /// Empties the disk of a stopped agent.
    pub fn wipe(&self) {
        assert!(self.child.is_none(), "{} runs", self.name);
        for entry in fs::read_dir(self.data()).unwrap() {
            let path = entry.unwrap().path();
            let gone = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
            gone.unwrap();
        }
    }

    /// Fills the rest of the agent's disk.
    pub fn fill(&self) {
        let filler = File::create(self.filler()).unwrap();
        let mut page = [0_u8; 64 * 1024].as_slice();
        loop {
            match std::io::Write::write(&mut &filler, page) {
                Ok(_) => {}
                Err(_) if page.len() > 1 => page = &page[..page.len() / 2],
                Err(_) => return,
            }
        }
    }

    /// Frees the space that [`Node::fill`] took.
    pub fn unfill(&self) {
        fs::remove_file(self.filler()).unwrap();
    }

    fn filler(&self) -> PathBuf {
        self.data().join("filler")
    }

    /// Returns the last lines of the agent's log.
    pub fn tail(&self) -> String {
        let log = fs::read_to_string(self.dir.join("log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let from = lines.len().saturating_sub(30);
        format!("--- the log of {} ends ---\n{}", self.name, lines[from..].join("\n"))
    }

    pub fn authority(ip: Ipv4Addr) -> String {
        format!("{ip}:{HTTP}")
    }
}

/// Returns an error while strace is not attached to every thread of the process.
fn untraced(pid: &str) -> Result<(), String> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).map_err(|error| error.to_string())?;
    for thread in threads.flatten() {
        // A thread that has ended meanwhile doesn't need to be traced.
        let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        if status.lines().any(|line| line == "TracerPid:\t0") {
            return Err(format!("{} is not", thread.path().display()));
        }
    }
    Ok(())
}
