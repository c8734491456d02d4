//! A real etcd process to compare agents with.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use remora_testkit::{Agent, Client, Loopback, Process, eventually};

const START: Duration = Duration::from_secs(60);

/// A running etcd, which is killed when this is dropped.
pub struct Etcd {
    child: Process,
    dir: TempDir,
    pub loopback: Loopback,
}

/// Environment variable with the path of another etcd than the installed one.
const PROGRAM: &str = "AGAINST_ETCD";

pub fn program() -> PathBuf {
    std::env::var_os(PROGRAM).map_or_else(|| "etcd".into(), PathBuf::from)
}

/// Returns the minor version of the program, such as `3.4`.
pub fn version() -> String {
    let output = Command::new(program()).arg("--version").output().unwrap();
    let output = String::from_utf8(output.stdout).unwrap();
    let version = output.lines().find_map(|line| line.strip_prefix("etcd Version: ")).unwrap();
    version.rsplit_once('.').unwrap().0.to_owned()
}

impl Etcd {
    pub fn start() -> Etcd {
        let loopback = Loopback::new();
        let dir = tempfile::tempdir_in(Agent::memory()).unwrap();
        let client = format!("http://{}:2379", loopback.0);
        let peer = format!("http://{}:2380", loopback.0);
        let log = std::fs::File::create(dir.path().join("log")).unwrap();
        let mut etcd = Command::new(program());
        etcd.arg("--data-dir").arg(dir.path().join("data"));
        etcd.args(["--name", "server", "--listen-client-urls", &client]);
        etcd.args(["--advertise-client-urls", &client, "--listen-peer-urls", &peer]);
        etcd.args(["--initial-advertise-peer-urls", &peer]);
        etcd.args(["--initial-cluster", &format!("server={peer}")]);
        etcd.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        let etcd = Etcd { child: Process::spawn(&mut etcd), dir, loopback };
        let health = Client::new(&etcd.authority());
        eventually("etcd is healthy", START, || {
            let answer = health.get("/health").map_err(|error| etcd.error_with_log(&error))?;
            if answer.status == 200 { Ok(()) } else { Err(etcd.error_with_log(&answer.text())) }
        });
        etcd
    }

    pub fn authority(&self) -> String {
        format!("{}:2379", self.loopback.0)
    }

    /// Returns the last lines of etcd's log if the process has ended.
    pub fn has_ended(&mut self) -> Option<String> {
        let ended = self.child.try_wait().unwrap();
        let log = ended.map(|status| self.error_with_log(&status.to_string()))?;
        let lines: Vec<&str> = log.lines().collect();
        Some(lines[lines.len().saturating_sub(60)..].join("\n"))
    }

    fn error_with_log(&self, why: &str) -> String {
        let log = std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
        format!("{why}\n{log}")
    }
}
