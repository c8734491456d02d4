//! Translates the `exec` blocks of consul-template and envconsul into the section `run`.

use std::time::Duration;

use remora_lifecycle::Signal;

use super::command::{self, Command};
use super::exec_env::ExecEnv;
use super::note::{Note, Place};
use super::settings::Block;
use super::yaml::{Map, Yaml};

/// The defaults of both tools.
const KILL_SIGNAL: &str = "SIGINT";
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// The name of signal 0, which is never sent. An empty name means the same.
pub(super) const NO_SIGNAL: &str = "SIGNULL";

/// The app. Several files may describe it, and a later setting replaces an earlier one.
#[derive(Default)]
pub(super) struct Exec {
    /// The last `exec` block.
    pub(super) place: Option<Place>,
    pub(super) command: Option<Command>,
    pub(super) env: ExecEnv,
    pub(super) reload_signal: Option<(String, Place)>,
    pub(super) splay: Option<Duration>,
    pub(super) kill_timeout: Option<Duration>,
    kill_signal: Option<(String, Place)>,
}

impl Exec {
    /// Takes over the settings of a file's `exec` block.
    pub(super) fn merge(&mut self, file: &mut Block, notes: &mut Vec<Note>) {
        let Some(mut block) = file.block("exec") else { return };
        self.place = Some(block.place.clone());
        if let Some(words) = command::words(&mut block) {
            self.command = Command::from_words(words);
        }
        check_enabled(&mut block);
        if block.duration("timeout").is_some_and(|timeout| !timeout.is_zero()) {
            block.note("timeout", "ignored, as by the tool: the app has no time limit");
        }
        self.splay = block.duration("splay").or(self.splay);
        self.kill_timeout = block.duration("kill_timeout").or(self.kill_timeout);
        self.reload_signal = signal(&mut block, "reload_signal").or(self.reload_signal.take());
        self.kill_signal = signal(&mut block, "kill_signal").or(self.kill_signal.take());
        if let Some(env) = block.block("env") {
            self.env.merge(env, notes);
        }
        notes.extend(block.finish(&[]));
    }

    /// Returns the keys of the section `run`, with the tools' defaults where Remora's differ.
    pub(super) fn into_run(self, command: Command, on_change: &str, notes: &mut Vec<Note>) -> Map {
        let stop_signal = match self.kill_signal {
            Some((name, place)) if name == NO_SIGNAL => {
                notes.push(place.note(format!("a stop begins with a signal: now {KILL_SIGNAL}")));
                KILL_SIGNAL.to_owned()
            }
            Some((name, _)) => name,
            None => KILL_SIGNAL.to_owned(),
        };
        let mut run = vec![("command", Yaml::list(command.argv))];
        // A shell does not pass signals on.
        run.extend(command.uses_shell.then_some(("signal_group", Yaml::flag(true))));
        run.extend(self.env.into_run(notes));
        run.push(("wait_timeout", Yaml::no_timeout()));
        run.push(("on_change", Yaml::text(on_change)));
        run.extend(self.splay.map(|splay| ("splay", Yaml::duration(splay))));
        run.push(("stop_signal", Yaml::Text(stop_signal)));
        run.push(("grace", Yaml::duration(self.kill_timeout.unwrap_or(KILL_TIMEOUT))));
        run
    }
}

/// Reads `enabled`, which the tools accept but never look at.
pub(super) fn check_enabled(exec: &mut Block) {
    if exec.flag("enabled") == Some(false) {
        exec.note("enabled", "ignored, as by the tool: remove the command to disable it");
    }
}

fn signal(block: &mut Block, key: &'static str) -> Option<(String, Place)> {
    let name = block.string(key)?.to_ascii_uppercase();
    if name.is_empty() || name == NO_SIGNAL {
        return Some((NO_SIGNAL.to_owned(), block.place_of(key)));
    }
    if let Err(reason) = name.parse::<Signal>() {
        block.note(key, format!("ignored: {reason}"));
        return None;
    }
    Some((name, block.place_of(key)))
}
