//! Test apps: a web server that returns its name, and the proxies nginx and HAProxy.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use super::client::Client;
use super::process::{Process, send_signal};
use super::wait::eventually;

/// Runs Python's `http.server` with a longer queue. Its own holds five connections, and on a busy
/// machine the kernel drops the others.
const SERVER: &str = "import runpy, socketserver
socketserver.TCPServer.request_queue_size = 128
runpy.run_module('http.server', run_name='__main__')";

/// Python's `http.server` with a file `who` that holds its name.
pub struct App {
    child: Process,
    _dir: TempDir,
}

impl App {
    pub fn start(name: &str, ip: Ipv4Addr, port: u16) -> App {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("who"), name).unwrap();
        let child = Process::spawn(
            Command::new("python3")
                .args(["-c", SERVER, &port.to_string(), "--bind", &ip.to_string()])
                .arg("--directory")
                .arg(dir.path())
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null()),
        );
        let app = App { child, _dir: dir };
        let client = Client::new(&format!("{ip}:{port}"));
        eventually(&format!("app {name} serves"), Duration::from_secs(60), || {
            client.get("/who").map(|_| ())
        });
        app
    }

    /// Stops the process as a debugger does: the kernel still accepts connections for it.
    pub fn pause(&self) {
        send_signal("-STOP", self.child.id()).unwrap();
    }

    /// Kills the app with SIGKILL.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        self.child.wait().unwrap();
    }
}

/// Starts a program without input or output.
fn spawn_silent(program: &str, args: &[&str], config: &Path) -> Process {
    let mut command = Command::new(program);
    command.args(args).arg(config);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    Process::spawn(&mut command)
}

/// Debian's nginx in the foreground with a config of ours.
pub struct Nginx {
    child: Process,
}

impl Nginx {
    /// Returns a line for the `http` block that keeps nginx out of `/var`, which belongs to root.
    pub fn private_paths(dir: &Path) -> String {
        let mut line = "access_log off;".to_owned();
        for kind in ["client_body", "fastcgi", "proxy", "scgi", "uwsgi"] {
            line += &format!(" {kind}_temp_path {};", dir.join(kind).display());
        }
        line
    }

    pub fn start(config: &Path) -> Nginx {
        Nginx { child: spawn_silent("/usr/sbin/nginx", &["-g", "daemon off;", "-c"], config) }
    }
}

/// Debian's HAProxy in the foreground with a config of ours.
pub struct Haproxy {
    child: Process,
}

impl Haproxy {
    pub fn start(config: &Path) -> Haproxy {
        Haproxy { child: spawn_silent("/usr/sbin/haproxy", &["-db", "-q", "-f"], config) }
    }

    /// Starts a master process with workers, which reloads on SIGUSR2.
    pub fn start_master(config: &Path, pid_file: &Path) -> Haproxy {
        let args = ["-W", "-db", "-q", "-p", pid_file.to_str().unwrap(), "-f"];
        Haproxy { child: spawn_silent("/usr/sbin/haproxy", &args, config) }
    }
}

impl Drop for Haproxy {
    fn drop(&mut self) {
        terminate(&mut self.child);
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        terminate(&mut self.child);
    }
}

/// Ends a master process with SIGTERM, on which it also ends its workers.
fn terminate(child: &mut Child) {
    let _ = send_signal("-TERM", child.id());
    let _ = child.wait();
}
