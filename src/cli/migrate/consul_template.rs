//! Translates the settings of consul-template.

use remora_access::hcl::Value;

use super::exec::Exec;
use super::output::{Map, Migrated, Yaml};
use super::settings::{Block, argv};

/// Settings without a counterpart, each with the reason. An empty reason means that nothing is
/// lost.
const GLOBAL: [(&str, &str); 24] = [
    ("consul", "Remora holds keys and services itself"),
    ("token", "Remora's templates need no token"),
    ("retry", ""),
    ("max_stale", ""),
    ("block_query_wait", ""),
    ("deduplicate", ""),
    ("vault", VAULT),
    ("nomad", "Remora does not read Nomad"),
    ("log_level", "start the agent with `--log LEVEL`"),
    ("log_file", LOGS),
    ("syslog", LOGS),
    ("pid_file", "the agent writes no PID file: systemd and `remora run` know it"),
    ("reload_signal", "SIGHUP reloads the agent's config"),
    ("kill_signal", "SIGTERM and SIGINT end the agent"),
    ("dump_signal", ""),
    ("template_error_fatal", FATAL),
    ("error_on_missing_key", MISSING),
    ("once", "start `remora run --once`"),
    ("dry", "use `remora render`"),
    ("parse_only", "use `remora check-config`"),
    ("ssl", "Remora holds keys and services itself"),
    ("auth", "Remora holds keys and services itself"),
    ("default_function_denylist", DENYLIST),
    ("path", "name the file on the command line of `remora migrate`"),
];

const TEMPLATE: [(&str, &str); 8] = [
    ("error_on_missing_key", MISSING),
    ("error_fatal", FATAL),
    ("function_denylist", DENYLIST),
    ("function_blacklist", DENYLIST),
    ("sandbox_path", "templates may read all files that the agent may read"),
    ("vault_grace", VAULT),
    ("map_to_env_var", "write the variable into a file, or use `run.env`"),
    ("exec", "a command takes the agent's environment"),
];

const VAULT: &str = "Remora does not read Vault: keep consul-template for templates that use it";
const LOGS: &str = "the agent logs to its standard error output";
const FATAL: &str = "a template that fails keeps its old file, and `remora status` shows it";
const MISSING: &str =
    "a missing key keeps the old file; a missing field is written as `<no value>`";
const DENYLIST: &str = "all functions are available";

/// Global defaults for all templates.
#[derive(Default)]
struct Defaults {
    wait: Option<Map>,
    left_delimiter: Option<String>,
    right_delimiter: Option<String>,
}

/// Translates the config files of one consul-template, given in the order in which it reads them.
pub(super) fn translate(mut files: Vec<Block>) -> Migrated {
    let mut migrated = Migrated::default();
    let mut defaults = Defaults::default();
    for file in &mut files {
        defaults.wait = wait(file, &mut migrated).or(defaults.wait);
        let left = file.text("default_left_delimiter");
        defaults.left_delimiter = left.or(defaults.left_delimiter);
        let right = file.text("default_right_delimiter");
        defaults.right_delimiter = right.or(defaults.right_delimiter);
        for mut block in file.blocks("default_delimiters") {
            defaults.left_delimiter = block.text("left").or(defaults.left_delimiter);
            defaults.right_delimiter = block.text("right").or(defaults.right_delimiter);
            block.note_remaining(&[], &mut migrated.notes);
        }
    }
    let mut exec = Exec::default();
    for mut file in files {
        for block in file.blocks("template") {
            template(block, &defaults, &mut migrated);
        }
        exec.merge(&mut file, &mut migrated.notes);
        file.note_remaining(&GLOBAL, &mut migrated.notes);
    }
    migrated.run = exec.into_run();
    migrated
}

fn template(mut block: Block, defaults: &Defaults, migrated: &mut Migrated) {
    let mut template = Map::new();
    for key in ["source", "contents"] {
        template.extend(block.text(key).map(|text| (key, Yaml::text(text))));
    }
    let Some(destination) = block.text("destination") else {
        let note = block.note("destination", "the template writes no file");
        migrated.notes.push(note);
        return;
    };
    template.push(("engine", Yaml::text("consul-template")));
    for (key, default) in [
        ("left_delimiter", &defaults.left_delimiter),
        ("right_delimiter", &defaults.right_delimiter),
    ] {
        let sign = block.text(key).or_else(|| default.clone());
        template.extend(sign.map(|sign| (key, Yaml::text(sign))));
    }
    template.push(("destination", Yaml::text(destination)));
    if block.is_set("create_dest_dirs", false) {
        template.push(("create_dirs", Yaml::Word("false".to_owned())));
    }
    template.extend(attributes(&mut block, "perms", "user", migrated));
    if block.is_set("backup", true) {
        template.push(("backup", Yaml::Word("true".to_owned())));
    }
    let mut commands = block.blocks("exec");
    let timeout = block.text("command_timeout");
    let mut command = block.value("command").and_then(argv);
    let mut exec_timeout = None;
    for exec in &mut commands {
        command = exec.value("command").and_then(argv).or(command);
        exec_timeout = exec.text("timeout");
    }
    if let Some(command) = command {
        template.push(("reload", reload(command, exec_timeout.or(timeout))));
    }
    let wait = wait(&mut block, migrated).or_else(|| defaults.wait.clone());
    template.extend(wait.map(|wait| ("wait", Yaml::Map(wait))));
    for exec in commands {
        exec.note_remaining(
            &[("env", "a command takes the agent's environment")],
            &mut migrated.notes,
        );
    }
    block.note_remaining(&TEMPLATE, &mut migrated.notes);
    migrated.templates.push(template);
}

pub(super) fn reload(command: Vec<String>, timeout: Option<String>) -> Yaml {
    let command = Yaml::List(command);
    match timeout {
        Some(timeout) => Yaml::Map(vec![("command", command), ("timeout", Yaml::Text(timeout))]),
        None => command,
    }
}

/// Translates a file's mode, owner and group. consul-template and confd have different keys for the
/// first two.
pub(super) fn attributes(
    block: &mut Block,
    mode_key: &str,
    owner_key: &str,
    migrated: &mut Migrated,
) -> Map {
    let mut attributes = Map::new();
    if let Some(given) = block.value(mode_key) {
        match mode(&given) {
            Some(mode) => attributes.push(("mode", Yaml::Text(mode))),
            None => migrated.notes.push(block.note(mode_key, "is no mode such as 0644")),
        }
    }
    for (key, names) in [("owner", [owner_key, "uid"]), ("group", ["group", "gid"])] {
        let given = names.map(|name| block.text(name));
        // -1 stands for the account of the process.
        let account = given.into_iter().flatten().find(|account| account != "-1");
        attributes.extend(account.map(|account| (key, Yaml::Text(account))));
    }
    attributes
}

/// Normalizes a file mode to the form `0644`. Accepts a string, or a number from HCL (octal) or
/// JSON (decimal).
pub(super) fn mode(value: &Value) -> Option<String> {
    let (Value::Text(text) | Value::Other(text)) = value else { return None };
    let is_decimal = matches!(value, Value::Other(_)) && !text.starts_with('0');
    let digits = text.trim_start_matches("0o");
    let bits = u32::from_str_radix(digits, if is_decimal { 10 } else { 8 }).ok()?;
    (bits <= 0o7777).then(|| format!("{bits:04o}"))
}

/// Reads `wait { min = "5s" max = "10s" }` and `wait = "5s:10s"`.
fn wait(block: &mut Block, migrated: &mut Migrated) -> Option<Map> {
    let (mut min, mut max) = (None, None);
    for mut wait in block.blocks("wait") {
        if wait.is_set("enabled", false) {
            return None;
        }
        (min, max) = (wait.text("min"), wait.text("max"));
        wait.note_remaining(&[("enabled", "")], &mut migrated.notes);
    }
    if let Some(text) = block.text("wait") {
        let (first, second) = text.split_once(':').unwrap_or((&text, ""));
        min = Some(first.to_owned());
        max = Some(second.to_owned()).filter(|second| !second.is_empty());
    }
    let min = min?;
    let max = match max {
        Some(max) => max,
        // consul-template's default is four times the minimum.
        None => humantime::format_duration(humantime::parse_duration(&min).ok()? * 4).to_string(),
    };
    Some(vec![("min", Yaml::Text(min)), ("max", Yaml::Text(max))])
}
