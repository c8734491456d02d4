//! Translates the settings of envconsul.

use super::command::{Command, shell};
use super::consul_template::{APP_DIFFERENCES, COMMON};
use super::exec::Exec;
use super::note::{Note, Place};
use super::output::Migrated;
use super::settings::Block;
use super::wait::Wait;
use super::yaml::Yaml;

/// Settings without a counterpart, each with the reason.
const GLOBAL: &[(&str, &str)] = &[
    ("secret", "Remora does not read Vault"),
    ("service", "services give no variables: use a template, or an upstream"),
    ("template", "envconsul has no templates: migrate the files of consul-template separately"),
    ("once", "use `run.on_change: nothing`"),
];

const PREFIX: &[(&str, &str)] = &[
    ("format", "not applied: a variable has the name of its key below the path"),
    ("key", "ignored: envconsul applies it only to secrets"),
];

const FOLDERS: &str = "A prefix is a folder: `shop` does not include `shop-admin/password`.";
const DIGITS: &str = "A variable name that begins with a digit gets the prefix `_`.";

/// Stands in for a command that envconsul got on its command line: `run` is invalid without one.
const NO_COMMAND: &str =
    "echo 'set run.command, or use: remora run -c FILE -- COMMAND' >&2; exit 2";

/// Returns whether the file has a setting that only envconsul has. It shares many others with
/// consul-template.
pub(super) fn is_envconsul(file: &Block) -> bool {
    let names =
        ["prefix", "secret", "service", "upcase", "sanitize", "pristine", "splay", "timeout"];
    names.iter().any(|name| file.peek(name).is_some())
}

/// The merged files.
#[derive(Default)]
struct Settings {
    /// The last file.
    place: Option<Place>,
    prefixes: Vec<String>,
    exec: Exec,
    wait: Wait,
    pristine: Option<Place>,
    upcase: bool,
    sanitize: bool,
}

/// Translates the config files of one envconsul, given in the order in which it reads them.
pub(super) fn translate(files: Vec<Block>, migrated: &mut Migrated) {
    let notes = &mut migrated.notes;
    let mut settings = Settings::default();
    for file in files {
        settings.merge(file, notes);
    }
    let Settings { place, prefixes, mut exec, wait, pristine, upcase, sanitize } = settings;
    let reason = "not applied: the app restarts with a debounce of 1s, and a maximum delay of 5s";
    notes.extend(wait.bounds().map(|bounds| bounds.place.note(reason)));
    let reason = "ignored, as by envconsul: a change restarts the app";
    notes.extend(exec.reload_signal.take().map(|(_, place)| place.note(reason)));
    let reason = "envconsul filters the variables of keys too, but Remora passes all of them";
    for filter in exec.env.filters() {
        let has_keys = !prefixes.is_empty();
        notes.push(if has_keys { filter.lost_restriction(reason) } else { filter.note(reason) });
    }
    exec.env.pristine = exec.env.pristine.take().or(pristine);
    let command = exec.command.take().unwrap_or_else(|| {
        let reason = "missing: set `run.command`, or start `remora run -c FILE -- COMMAND`";
        notes.extend(place.map(|file| file.child("exec.command", None).note(reason)));
        Command { argv: shell(NO_COMMAND), uses_shell: false }
    });
    migrated.run = exec.into_run(command, "restart", notes);
    migrated.run.push(("env", Yaml::list(prefixes)));
    let names = match (upcase, sanitize) {
        (true, true) => "shell",
        (true, false) => "upcase",
        (false, true) => "sanitize",
        (false, false) => "keep",
    };
    migrated.run.push(("env_names", Yaml::text(names)));
    migrated.differences.insert(FOLDERS);
    migrated.differences.extend(APP_DIFFERENCES);
    migrated.differences.extend((upcase && sanitize).then_some(DIGITS));
}

impl Settings {
    fn merge(&mut self, mut file: Block, notes: &mut Vec<Note>) {
        self.place = Some(file.place.clone());
        for mut block in file.blocks("prefix") {
            self.prefixes.extend(prefix(&mut block));
            notes.extend(block.finish(PREFIX));
        }
        self.exec.merge(&mut file, notes);
        // These deprecated settings replace those of the same file's `exec` block.
        self.exec.splay = file.duration("splay").or(self.exec.splay);
        self.exec.kill_timeout = file.duration("timeout").or(self.exec.kill_timeout);
        self.wait.merge(&mut file, notes);
        if let Some(pristine) = file.flag("pristine") {
            self.pristine = pristine.then(|| file.place_of("pristine"));
        }
        self.upcase = file.flag("upcase").unwrap_or(self.upcase);
        self.sanitize = file.flag("sanitize").unwrap_or(self.sanitize);
        file.skip_if_off(&["pid_file"]);
        notes.extend(file.finish(&[COMMON, GLOBAL].concat()));
    }
}

/// Returns the entry of `run.env` for a `prefix` block.
fn prefix(block: &mut Block) -> Option<String> {
    block.skip_if_off(&["format"]);
    if block.flag("no_prefix") == Some(false) {
        block
            .note("no_prefix", "not applied: the names of variables no longer begin with the path");
    }
    let Some(query) = block.text("path") else {
        block.note("path", "missing: the block is ignored, as by envconsul");
        return None;
    };
    if query.contains("{{") {
        let reason =
            "is a template: add its result to `run.env`, or pass all prefixes with `--env`";
        block.note("path", format!("left out: {query:?} {reason}"));
        return None;
    }
    let (path, scope) = query.split_at(query.find(['?', '@']).unwrap_or(query.len()));
    if !scope.is_empty() {
        let reason = "a cluster is one datacenter, without namespaces or partitions";
        block.note("path", format!("{scope:?} is dropped: {reason}"));
    }
    // Consul's client removes leading slashes.
    let path = path.trim_start_matches('/');
    let slash = if path.is_empty() || path.ends_with('/') { "" } else { "/" };
    Some(format!("{path}{slash}"))
}
