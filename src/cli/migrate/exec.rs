//! Translates the `exec` blocks of consul-template and envconsul into the section `run`.

use super::output::{Map, Yaml};
use super::settings::{Block, Note, argv, texts};

/// The program to run. Several blocks may describe it, and a later setting replaces an earlier one.
#[derive(Default)]
pub(super) struct Exec {
    /// True if the program starts with an empty environment.
    pub(super) pristine: bool,
    is_disabled: bool,
    command: Option<Vec<String>>,
    /// Additional variables, as `NAME=value`.
    custom: Vec<String>,
    reload_signal: Option<String>,
    splay: Option<String>,
    kill_signal: Option<String>,
    kill_timeout: Option<String>,
}

impl Exec {
    /// Removes the `exec` blocks from a file, and takes over their settings.
    pub(super) fn merge(&mut self, file: &mut Block, notes: &mut Vec<Note>) {
        for mut block in file.blocks("exec") {
            self.is_disabled = block.text("enabled").map_or(self.is_disabled, |it| it == "false");
            self.command = block.value("command").and_then(argv).or(self.command.take());
            for (name, setting) in [
                ("reload_signal", &mut self.reload_signal),
                ("splay", &mut self.splay),
                ("kill_signal", &mut self.kill_signal),
                ("kill_timeout", &mut self.kill_timeout),
            ] {
                *setting = block.text(name).or(setting.take());
            }
            for mut env in block.blocks("env") {
                self.custom.extend(env.value("custom").map(texts).unwrap_or_default());
                self.pristine = env.text("pristine").map_or(self.pristine, |it| it == "true");
                let reason = "the program gets the agent's environment, or none with `clean_env`";
                env.note_remaining(&[("allowlist", reason), ("denylist", reason)], notes);
            }
            block.note_remaining(&[], notes);
        }
    }

    /// Returns the keys of the section `run`.
    pub(super) fn into_run(self) -> Map {
        if self.is_disabled {
            return Map::new();
        }
        let env = if self.custom.is_empty() { Vec::new() } else { vec!["env".to_owned()] };
        let command = self.command.map(|command| [env, self.custom, command].concat());
        // consul-template's defaults differ from Remora's, so they are written explicitly.
        let has_command = command.is_some();
        let or_default = |setting: Option<String>, default: &str| {
            setting.or_else(|| has_command.then(|| default.to_owned())).map(Yaml::Text)
        };
        let keys = [
            ("command", command.map(Yaml::List)),
            ("clean_env", self.pristine.then(|| Yaml::Word("true".to_owned()))),
            ("on_change", or_default(self.reload_signal, "restart")),
            ("splay", self.splay.map(Yaml::Text)),
            ("stop_signal", or_default(self.kill_signal, "SIGINT")),
            ("grace", or_default(self.kill_timeout, "30s")),
        ];
        keys.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }
}
