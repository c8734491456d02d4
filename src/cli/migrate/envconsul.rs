//! Translates the settings of envconsul.

use super::exec::Exec;
use super::output::{Migrated, Yaml};
use super::settings::Block;

const STORE: &str = "Remora holds keys and services itself";
const VAULT: &str = "Remora does not read Vault";

const GLOBAL: [(&str, &str); 14] = [
    ("consul", STORE),
    ("vault", VAULT),
    ("secret", VAULT),
    ("service", "use a template, or `wait_for`"),
    ("retry", ""),
    ("max_stale", ""),
    ("block_query_wait", ""),
    ("wait", "`splay` spreads restarts"),
    ("log_level", "start the agent with `--log LEVEL`"),
    ("syslog", "the agent logs to its standard error output"),
    ("pid_file", "the agent writes no PID file"),
    ("kill_signal", "SIGTERM and SIGINT end the agent and the program"),
    ("reload_signal", "SIGHUP reloads the agent's config"),
    ("once", "use `on_change: nothing`"),
];

/// Returns whether the file has a setting that only envconsul has. It shares many others with
/// consul-template.
pub(super) fn is_envconsul(file: &Block) -> bool {
    ["prefix", "secret", "upcase", "sanitize", "pristine"].iter().any(|name| file.has(name))
}

pub(super) fn translate(files: Vec<Block>) -> Migrated {
    let mut migrated = Migrated::default();
    let mut prefixes = Vec::new();
    let mut exec = Exec::default();
    for mut file in files {
        for mut prefix in file.blocks("prefix") {
            prefixes.extend(prefix.text("path").map(|path| format!("{}/", path.trim_matches('/'))));
            let names = "a variable has the name of its key below the path";
            let known = [("no_prefix", ""), ("format", names), ("key_format", names)];
            prefix.note_remaining(&known, &mut migrated.notes);
        }
        exec.merge(&mut file, &mut migrated.notes);
        exec.pristine |= file.is_set("pristine", true);
        if !file.is_set("upcase", true) {
            let reason = "Remora writes names of variables in upper case: `db/host` is `DB_HOST`";
            migrated.notes.push(file.note("upcase", reason));
        }
        let _ = file.value("sanitize");
        file.note_remaining(&GLOBAL, &mut migrated.notes);
    }
    migrated.run = exec.into_run();
    migrated.run.push(("env", Yaml::List(prefixes)));
    migrated
}
