//! The fixture for tests of `remora run`: a process in a directory with the config of an edge.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use tempfile::TempDir;

use remora_testkit::{Agent, Loopback, Process, eventually, paths, run, send_signal, tokens};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A directory with `remora.yaml`, the config of an edge of a server.
pub(crate) struct RunDir {
    loopback: Loopback,
    dir: TempDir,
}

impl RunDir {
    /// `config` is more YAML, at the top level.
    pub(crate) fn new(server: &Agent, config: &str) -> RunDir {
        let loopback = Loopback::new();
        let dir = tempfile::tempdir().unwrap();
        let token = dir.path().join("token").display().to_string();
        fs::write(&token, tokens().edge.as_str()).unwrap();
        run("chmod", &["600", &token]).unwrap();
        let ip = loopback.0;
        let name = format!("app-{}", ip.octets()[3]);
        let text = format!(
            "node: {name}\nrole: edge\n\
             cluster: {{ join: [\"{}\"], token_file: {token}, bind: \"{ip}:8300\" }}\n\
             http: {{ listen: [\"{ip}:8500\"] }}\ndns: {{ listen: [] }}\n{config}\n",
            server.spec.loopback.peer(),
        );
        RunDir { loopback, dir }.with_file("remora.yaml", &text)
    }

    pub(crate) fn with_file(self, name: &str, text: &str) -> RunDir {
        fs::write(self.dir.path().join(name), text).unwrap();
        self
    }

    /// Starts a program here, with `remora` in the path. Its output goes to the file `out`, and its
    /// errors go to `log`.
    pub(crate) fn spawn(self, argv: &[&str]) -> RunProcess {
        let create = |name: &str| fs::File::create(self.dir.path().join(name)).unwrap();
        let child = Process::spawn(
            Command::new(argv[0])
                .args(&argv[1..])
                .current_dir(self.dir.path())
                .env("PATH", paths::search_path())
                .stdin(Stdio::null())
                .stdout(create("out"))
                .stderr(create("log")),
        );
        RunProcess { child, dir: self }
    }
}

/// A process in a [`RunDir`]. It is killed when this is dropped.
pub(crate) struct RunProcess {
    pub(crate) child: Process,
    dir: RunDir,
}

impl RunProcess {
    /// Starts `remora run` with a command.
    pub(crate) fn start(
        server: &Agent,
        config: &str,
        options: &[&str],
        command: &[&str],
    ) -> RunProcess {
        RunProcess::launch(
            &[paths::program(), "run"],
            server,
            config,
            &[options, &["--"], command].concat(),
        )
    }

    /// Starts `program` with the path of the config and further arguments.
    pub(crate) fn launch(
        program: &[&str],
        server: &Agent,
        config: &str,
        arguments: &[&str],
    ) -> RunProcess {
        RunDir::new(server, config).spawn(&[program, &["-c", "remora.yaml"], arguments].concat())
    }

    /// Returns the address of the edge's HTTP API.
    pub(crate) fn http(&self) -> String {
        self.dir.loopback.http()
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.dir.path().join(name)
    }

    /// Returns the text of a file, which is empty if there is no such file.
    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Waits until the command has written this to its output.
    pub(crate) fn wait_for_output(&self, text: &str) {
        self.wait_for_text("out", text);
    }

    pub(crate) fn wait_for_text(&self, file: &str, text: &str) {
        eventually(&format!("{file} contains {text:?}"), TIMEOUT, || {
            let found = self.read(file);
            if found.contains(text) {
                Ok(())
            } else {
                Err(format!("{found}\n{}", self.read("log")))
            }
        });
    }

    /// Sends a signal, in the notation of `kill`: `-HUP`.
    pub(crate) fn signal(&self, signal: &str) {
        send_signal(signal, self.child.id()).unwrap();
    }

    /// Waits until the process has ended. Returns `None` if a signal has ended it.
    pub(crate) fn code(&mut self) -> Option<i32> {
        eventually("it ends", TIMEOUT, || match self.child.try_wait() {
            Ok(Some(status)) => Ok(status.code()),
            _ => Err(self.read("log")),
        })
    }
}

/// Tests all named cases at the same time, as they mostly wait. Each failure is reported under the
/// name of its case.
pub(crate) fn test_concurrently<T: Sync>(cases: &[(&str, T)], test: impl Fn(&T) + Sync) {
    let test = &test;
    thread::scope(|scope| {
        for (name, case) in cases {
            let builder = thread::Builder::new().name((*name).to_owned());
            builder.spawn_scoped(scope, move || test(case)).unwrap();
        }
    });
}
