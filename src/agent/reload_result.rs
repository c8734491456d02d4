//! Carries the result of a reload from the agent to the command that has sent SIGHUP.
//!
//! A signal has no response, and a unit cannot rely on the API: the control socket is optional, and
//! ACLs may deny the request. So the command creates an empty file in the unit's runtime directory,
//! and the agent writes the result there. The first line is `ok` or `no`, as earlier releases have it.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use rustix::process::{Pid, test_kill_process};

use remora_lifecycle::Signal;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

fn path() -> Option<PathBuf> {
    std::env::var_os("RUNTIME_DIRECTORY").map(|dir| Path::new(&dir).join(".reload"))
}

/// The agent's end. It is opened before the config is read, so that a later request cannot get the
/// result for an older config.
pub(super) struct Reply(File);

impl Reply {
    /// Returns none if no command waits.
    pub(super) fn open() -> Option<Reply> {
        OpenOptions::new().write(true).open(path()?).ok().map(Reply)
    }

    /// `problem` is why the config is not wholly in effect.
    pub(super) fn send(mut self, problem: Option<String>) {
        let result = problem.map_or("ok\n".to_owned(), |problem| format!("no\n{problem}\n"));
        if let Err(error) = self.0.write_all(result.as_bytes()) {
            tracing::warn!(%error, "cannot report the result of the reload");
        }
    }
}

/// Makes the agent with this process id reload its config. Fails unless it has applied all of it.
/// Waits without a limit: the service manager has one.
pub async fn request_reload(pid: i32) -> Result<()> {
    let path = path().context("--pid needs RUNTIME_DIRECTORY, as a unit of systemd sets it")?;
    let process = Pid::from_raw(pid).context("--pid: not a process id")?;
    // The agent may still hold the file of an earlier request.
    let _ = fs::remove_file(&path);
    File::create_new(&path).with_context(|| format!("cannot create {}", path.display()))?;
    let result = async {
        Signal::HUP.send(pid).with_context(|| format!("cannot signal the process {pid}"))?;
        loop {
            let result = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
            match result.split_once('\n') {
                Some(("ok", _)) => return Ok(()),
                Some((_, "")) => bail!("the config is not in effect: see `remora status`"),
                Some((_, problem)) => bail!("{}", problem.trim_end()),
                None => test_kill_process(process).ok().context("the agent has exited")?,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let result = result.await;
    // A file that stays is replaced by the next request.
    let _ = fs::remove_file(&path);
    result
}
