//! Tests of written files: a cluster of one, and temporary directories.

mod command;
mod debounce;
mod for_each;
mod freshness;
mod go_template;
mod guard;
mod kill;
mod layout;
mod prefix;
mod reload;
mod reload_turn;
mod replacement;
mod rollback;
mod secrecy;
mod start;
mod template;
mod tried_commands;
mod update;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use tempfile::TempDir;

use remora_cluster::Cluster;
use remora_lifecycle::{Gate, Level, TaskContext};
use remora_model::NodeName;
use remora_render::Syntax;
use remora_state::{Command, KvCommand};
use remora_telemetry::Metrics;

use super::{
    Argv, Attributes, Config, Files, Guard, PrefixSpec, ReloadAction, ReloadSpec, TemplateSource,
    TemplateSpec, Wait, start,
};

/// A directory, a cluster, and the agent's context, which `restart` renews.
struct World {
    dir: TempDir,
    cluster: Cluster,
    context: TaskContext,
}

impl World {
    fn new() -> World {
        let dir = tempfile::tempdir().expect("a directory");
        let cluster = Cluster::solo(NodeName::new("n1").expect("a name"));
        World { dir, cluster, context: context() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect("written");
    }

    async fn put(&self, key: &str, value: impl AsRef<[u8]>) {
        let key = key.as_bytes().to_vec().into();
        let value = value.as_ref().to_vec().into();
        let set = KvCommand::Set { key, value, flags: 0, cas: None };
        self.cluster.propose(Command::Kv(set)).await.expect("applied");
    }

    async fn delete(&self, key: &str) {
        let key = key.as_bytes().to_vec().into();
        let delete = KvCommand::Delete { key, cas: None };
        self.cluster.propose(Command::Kv(delete)).await.expect("applied");
    }

    fn template(&self, contents: &str, destination: &str) -> TemplateSpec {
        template_at(contents, self.path(destination))
    }

    fn prefix(&self, prefix: &str, directory: &str) -> PrefixSpec {
        PrefixSpec {
            prefix: prefix.to_owned(),
            directory: self.path(directory),
            attributes: Attributes::default(),
            check: None,
            reload: None,
            wait: Wait::default(),
        }
    }

    fn start(&self, templates: Vec<TemplateSpec>, files: Vec<PrefixSpec>) -> Files {
        let config = Config { templates, files, ..Config::default() };
        start(config, &self.cluster, &self.context, &Metrics::default()).expect("started")
    }

    async fn rendered(&self) {
        let gate = self.context.readiness_gates.wait(Gate::Rendered);
        tokio::time::timeout(DEADLINE, gate).await.expect("everything is rendered");
    }

    async fn stop(&mut self) {
        self.context.shutdown.begin();
        assert!(self.context.tasks.join(DEADLINE).await, "all tasks end");
        self.context = context();
    }

    /// Returns the level and text of a file on the status board, as the control socket shows it.
    fn status(&self, name: &str) -> (Level, String) {
        let subject = format!("files/{}", self.path(name).display());
        self.board_at(&subject)
    }

    fn board_at(&self, subject: &str) -> (Level, String) {
        let entries = self.context.status_board.entries();
        let entry = entries.into_iter().find(|(of, _)| of == subject);
        let Some((_, entry)) = entry else { return (Level::Ok, String::new()) };
        (entry.level, entry.detail.map_or(entry.text, |detail| detail.text.clone()))
    }

    fn names_in(&self, directory: &str) -> Vec<String> {
        names_in(&self.path(directory))
    }

    fn lines_of(&self, name: &str) -> usize {
        self.read(name).lines().count()
    }

    /// Returns a reload that appends one line to `log`.
    fn logs_into(&self, log: &str) -> ReloadSpec {
        reload(shell(&format!("echo reloaded >> {}", self.path(log).display())))
    }
}

fn template_at(contents: &str, destination: PathBuf) -> TemplateSpec {
    TemplateSpec {
        source: TemplateSource::Contents(contents.to_owned()),
        syntax: Syntax::default(),
        destination,
        attributes: Attributes::default(),
        for_each: None,
        create_dirs: true,
        backup: false,
        guard: Guard::default(),
        check: None,
        reload: None,
        wait: Wait::default(),
    }
}

/// Returns the context of an agent that has registered its services.
fn context() -> TaskContext {
    let context = TaskContext::default();
    context.readiness_gates.open(Gate::Registered);
    context
}

const NOBODY: u32 = 65534;

const DEADLINE: Duration = Duration::from_secs(20);

fn shell(script: &str) -> Argv {
    vec!["/bin/sh".to_owned(), "-c".to_owned(), script.to_owned()]
}

/// Returns a reload that runs a command at once.
fn reload(argv: Argv) -> ReloadSpec {
    ReloadSpec {
        name: None,
        action: ReloadAction::Command(argv),
        timeout: DEADLINE,
        min_interval: Duration::ZERO,
        splay: Duration::ZERO,
        slots: None,
        rollback: false,
    }
}

fn names_in(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("a directory");
    let names = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

/// An additional group of the guest user.
const SHARED: u32 = 5002;

/// Fails the test for any other user. A user namespace does not help: it maps only one id.
fn require_root() {
    assert!(geteuid().is_root(), "this test gives files to other users, which needs root");
}

/// Runs `work` as a user without root's rights, so that file permissions apply.
fn as_unprivileged_user(work: impl FnOnce() + Send) {
    let guest = || {
        if geteuid().is_root() {
            let (user, group) = (Uid::from_raw(NOBODY), Gid::from_raw(NOBODY));
            // This affects only this thread, and those that it starts.
            set_thread_groups(&[Gid::from_raw(SHARED)]).expect("another group");
            set_thread_res_gid(group, group, group).expect("another group");
            set_thread_res_uid(user, user, user).expect("another user");
        }
        work();
    };
    std::thread::scope(|scope| {
        scope.spawn(guest);
    });
}

/// Waits for a condition, with a timeout.
async fn until(what: &str, holds: impl Fn() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < DEADLINE, "never came true: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
