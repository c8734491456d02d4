//! Translates the settings of consul-template.

use std::time::Duration;

use remora_render::{Delimiters, Engine, Syntax};

use super::attributes;
use super::command::{self, Command};
use super::exec::{self, Exec, NO_SIGNAL};
use super::exec_env::ExecEnv;
use super::note::{Note, Place};
use super::output::Migrated;
use super::reloads::Reload;
use super::settings::Block;
use super::template::{Source, Template};
use super::wait::{Bounds, Wait};
use super::yaml::{Map, Yaml};

/// consul-template's default.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// Settings without a counterpart that envconsul has too, each with the reason.
pub(super) const COMMON: &[(&str, &str)] = &[
    ("consul", "Remora holds keys and services itself; commands get no variables from this block"),
    ("auth", STORE),
    ("ssl", STORE),
    ("token", STORE),
    ("retry", LOCAL),
    ("max_stale", LOCAL),
    ("vault", "Remora does not read Vault"),
    ("log_level", "start the agent with `--log LEVEL`"),
    ("syslog", LOGS),
    ("pid_file", "the agent writes no PID file"),
    ("reload_signal", "SIGHUP reloads the agent's config, and goes to the app too"),
    ("kill_signal", "SIGTERM and SIGINT stop the agent and the app"),
    ("path", "specify the file on the command line of `remora migrate`"),
];

const GLOBAL: &[(&str, &str)] = &[
    ("block_query_wait", LOCAL),
    ("deduplicate", LOCAL),
    ("err_on_failed_lookup", LOCAL),
    ("nomad", "Remora does not read Nomad"),
    ("log_file", LOGS),
    ("template_error_fatal", FATAL),
    ("dry", "use `remora render`"),
    ("parse_only", "use `remora check-config`"),
];

const TEMPLATE: &[(&str, &str)] = &[("error_fatal", FATAL)];

const TEMPLATE_EXEC: &[(&str, &str)] = &[
    ("splay", APP_ONLY),
    ("reload_signal", APP_ONLY),
    ("kill_signal", APP_ONLY),
    ("kill_timeout", APP_ONLY),
];

const STORE: &str = "Remora holds keys and services itself";
const LOCAL: &str = "not needed: the agent reads its own copy of keys and services";
const LOGS: &str = "the agent logs to its standard error output";
const FATAL: &str = "a template that fails keeps its old file, and the agent continues";
const RELOAD_ENV: &str =
    "a reload gets the agent's environment: put `env` before the command to change it";
const APP_ONLY: &str = "ignored: consul-template does not apply it to a template's command either";

/// What differs whatever the settings are.
const DIFFERENCES: [&str; 2] = [
    "A template or a reload that fails does not stop the agent: `remora status` shows it.",
    "Templates and reloads do not get CONSUL_HTTP_TOKEN.",
];

pub(super) const APP_DIFFERENCES: [&str; 2] = [
    "Changes reach the app with a debounce of 1s, and a maximum delay of 5s.",
    "SIGTERM and SIGINT both stop the app with `run.stop_signal`. SIGHUP goes to the app.",
];

/// Global defaults for all templates.
struct Defaults {
    wait: Option<Bounds>,
    delimiters: Delimiters,
}

/// Translates the config files of one consul-template, given in the order in which it reads them.
pub(super) fn translate(mut files: Vec<Block>, migrated: &mut Migrated) {
    migrated.differences.extend(DIFFERENCES);
    let defaults = defaults(&mut files, &mut migrated.notes);
    let mut exec = Exec::default();
    let mut once = None;
    for mut file in files {
        for mut block in file.blocks("template") {
            if let Some(template) = template(&mut block, &defaults, &mut migrated.notes) {
                template.add_to(migrated);
            }
            report_restrictions(&mut block, &mut migrated.notes);
            block.skip_if_off(&["error_fatal"]);
            migrated.notes.extend(block.finish(TEMPLATE));
        }
        exec.merge(&mut file, &mut migrated.notes);
        if let Some(is_once) = file.flag("once") {
            once = is_once.then(|| file.place_of("once"));
        }
        file.skip_if_off(&["pid_file", "template_error_fatal", "err_on_failed_lookup"]);
        migrated.notes.extend(file.finish(&[COMMON, GLOBAL].concat()));
    }
    migrated.run = run(exec, once, migrated);
}

fn defaults(files: &mut [Block], notes: &mut Vec<Note>) -> Defaults {
    let mut wait = Wait::default();
    let mut left = None;
    let mut right = None;
    for file in files {
        wait.merge(file, notes);
        left = file.string("default_left_delimiter").or(left);
        right = file.string("default_right_delimiter").or(right);
        if let Some(mut block) = file.block("default_delimiters") {
            left = block.string("left").or(left);
            right = block.string("right").or(right);
            notes.extend(block.finish(&[]));
        }
    }
    // An empty delimiter is Go's own.
    let standard = Delimiters::default();
    let left = left.filter(|text| !text.is_empty()).unwrap_or(standard.left);
    let right = right.filter(|text| !text.is_empty()).unwrap_or(standard.right);
    Defaults { wait: wait.bounds(), delimiters: Delimiters { left, right } }
}

/// Returns the section `run`. `once` is the place of `once = true`.
fn run(mut exec: Exec, once: Option<Place>, migrated: &mut Migrated) -> Map {
    let notes = &mut migrated.notes;
    let Some(command) = exec.command.take() else {
        let reason = "left out: it has no command; add one, and migrate again";
        notes.extend(exec.place.map(|place| place.note(reason)));
        let Some(once) = once else { return Map::new() };
        notes.push(once.note("the agent exits after writing the files, as with the flag `-once`"));
        return vec![("once", Yaml::flag(true)), ("wait_timeout", Yaml::no_timeout())];
    };
    let on_change = match (once, exec.reload_signal.take()) {
        (Some(once), _) => {
            notes.push(once.note("the app is left alone, but its files are still updated"));
            "nothing".to_owned()
        }
        (None, Some((name, place))) if name == NO_SIGNAL => {
            notes.push(place.note("with an empty signal, a change neither signals nor restarts"));
            "nothing".to_owned()
        }
        (None, Some((name, _))) => name,
        (None, None) => "restart".to_owned(),
    };
    migrated.differences.extend(APP_DIFFERENCES);
    exec.into_run(command, &on_change, notes)
}

fn template(block: &mut Block, defaults: &Defaults, notes: &mut Vec<Note>) -> Option<Template> {
    let syntax = syntax(block, defaults);
    let options = options(block, defaults, notes);
    let (source, destination) =
        match (block.text("source"), block.text("contents"), block.text("destination")) {
            (Some(file), None, Some(destination)) => (Source::File(file), destination),
            (None, Some(text), Some(destination)) => (Source::Contents(text), destination),
            _ => {
                let reason = "left out: needs `destination`, and one of `source` and `contents`";
                notes.push(block.place.note(reason));
                return None;
            }
        };
    Some(Template { place: block.place.clone(), source, syntax, destination, options })
}

/// Reports the limits on what a template may do. They also cover later versions of its source, so
/// it is not enough that the current one stays within them.
fn report_restrictions(block: &mut Block, notes: &mut Vec<Note>) {
    for name in ["function_denylist", "function_blacklist"] {
        if !block.list(name).is_empty() {
            notes.push(block.place_of(name).lost_restriction("all functions are available"));
        }
    }
    if block.text("sandbox_path").is_some() {
        let consequence = "templates may read all files that the agent may read";
        notes.push(block.place_of("sandbox_path").lost_restriction(consequence));
    }
}

fn syntax(block: &mut Block, defaults: &Defaults) -> Syntax {
    let left = block.text("left_delimiter").unwrap_or_else(|| defaults.delimiters.left.clone());
    let right = block.text("right_delimiter").unwrap_or_else(|| defaults.delimiters.right.clone());
    let delimiters = Delimiters { left, right };
    Syntax { engine: Engine::ConsulTemplate, delimiters, ..Syntax::default() }
}

fn options(block: &mut Block, defaults: &Defaults, notes: &mut Vec<Note>) -> Map {
    let options = [
        ("strict", block.flag("error_on_missing_key").filter(|on| *on).map(Yaml::flag)),
        ("create_dirs", block.flag("create_dest_dirs").filter(|on| !on).map(Yaml::flag)),
        ("mode", attributes::perms(block)),
        ("owner", attributes::account(block, "user", "uid")),
        ("group", attributes::account(block, "group", "gid")),
        ("backup", block.flag("backup").filter(|on| *on).map(Yaml::flag)),
        ("reload", reload(block, notes)),
        ("wait", Some(wait(block, defaults, notes))),
    ];
    options.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}

/// Translates a template's command. The settings of its `exec` block take precedence.
fn reload(block: &mut Block, notes: &mut Vec<Note>) -> Option<Yaml> {
    let mut words = command::words(block);
    let mut timeout = command_timeout(block, "command_timeout");
    let mut env = ExecEnv::default();
    if let Some(mut exec) = block.block("exec") {
        if let Some(settings) = exec.block("env") {
            exec.note("env", RELOAD_ENV);
            env.merge(settings, notes);
        }
        words = command::words(&mut exec).or(words);
        timeout = command_timeout(&mut exec, "timeout").or(timeout);
        exec::check_enabled(&mut exec);
        notes.extend(exec.finish(TEMPLATE_EXEC));
    }
    let command = Command::from_words(words?)?;
    notes.extend(env.filters().map(|place| place.lost_restriction(RELOAD_ENV)));
    Some(Yaml::Reload(Reload { argv: command.argv, timeout: timeout.unwrap_or(COMMAND_TIMEOUT) }))
}

fn command_timeout(block: &mut Block, name: &'static str) -> Option<Duration> {
    let timeout = block.duration(name)?;
    if !timeout.is_zero() {
        return Some(timeout);
    }
    block.note(name, "no time limit, but the next reload waits until the command has exited");
    Some(Reload::NO_TIMEOUT)
}

/// A template's own `wait` replaces the global one as a whole, unless it is disabled.
fn wait(block: &mut Block, defaults: &Defaults, notes: &mut Vec<Note>) -> Yaml {
    let mut wait = Wait::default();
    wait.merge(block, notes);
    let (min, max) = match wait.bounds().or_else(|| defaults.wait.clone()) {
        Some(Bounds { min, max, place }) => {
            notes.push(place.note("the first change after a quiet period is written immediately"));
            (min, max)
        }
        None => (Duration::ZERO, Duration::ZERO),
    };
    Yaml::map(vec![("min", Yaml::duration(min)), ("max", Yaml::duration(max))])
}
