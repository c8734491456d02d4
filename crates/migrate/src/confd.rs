//! Translates the settings of confd.

use std::path::PathBuf;

use remora_model::limits;
use remora_render::{Engine, Syntax};

use super::attributes;
use super::command::shell;
use super::output::Migrated;
use super::reloads::Reload;
use super::settings::Block;
use super::template::{Source, Template};
use super::yaml::{Map, Yaml};

/// Settings of `confd.toml` without a counterpart, each with the reason.
const GLOBAL: &[(&str, &str)] = &[
    ("backend", "templates read Remora's own keys: copy the keys of this backend into it"),
    ("interval", "a change is written immediately, without polling"),
    ("log-level", "start the agent with `--log LEVEL`"),
    ("noop", "not applied: the agent writes the files; `remora render` only shows them"),
    // The flag's name, the usual form of a key, and the name of the field, which confd decodes.
    ("keep-stage-file", STAGED),
    ("keep_stage_file", STAGED),
    ("keepstagefile", STAGED),
    ("onetime", "start `remora run --once`"),
];

/// Settings of the connection to a backend.
const BACKEND: [&str; 22] = [
    "nodes",
    "scheme",
    "srv_domain",
    "srv_record",
    "client_cakeys",
    "client_cert",
    "client_key",
    "client_insecure",
    "basic_auth",
    "username",
    "password",
    "auth_token",
    "auth_type",
    "app_id",
    "user_id",
    "role_id",
    "secret_id",
    "path",
    "table",
    "separator",
    "file",
    "filter",
];

const STAGED: &str = "staged files are removed; `remora render` shows a template's text";

/// What differs whatever the settings are.
const DIFFERENCES: [&str; 4] = [
    "Changes are written as they happen, as with confd's `-watch`.",
    "A template waits for a missing key, where confd fails.",
    "Without `owner` and `group`, an existing file keeps its own.",
    "Templates, checks and reloads do not get CONSUL_HTTP_TOKEN.",
];

/// The files of one confd.
pub(super) struct Config {
    /// `confd.toml`.
    pub(super) settings: Option<Block>,
    pub(super) resources: Vec<Block>,
    /// The directory of the templates.
    pub(super) templates: PathBuf,
}

/// The settings for all resources.
struct Global {
    prefix: Option<String>,
    sync_only: bool,
    templates: PathBuf,
}

pub(super) fn translate(config: Config, migrated: &mut Migrated) {
    migrated.differences.extend(DIFFERENCES);
    let mut global = Global { prefix: None, sync_only: false, templates: config.templates };
    if let Some(mut settings) = config.settings {
        global.prefix = settings.text("prefix");
        global.sync_only = settings.flag("sync-only").unwrap_or_default();
        if settings.flag("watch") == Some(false) {
            settings.note("watch", "the agent always watches");
        }
        settings.skip_if_off(&["noop", "keep-stage-file", "keep_stage_file", "keepstagefile"]);
        let backend = BACKEND.map(|name| (name, "Remora holds the keys itself"));
        migrated.notes.extend(settings.finish(&[GLOBAL, &backend].concat()));
    }
    for mut resource in config.resources {
        let blocks = resource.blocks("template");
        if blocks.is_empty() {
            migrated.notes.push(resource.place.note("skipped: it has no [template]"));
        }
        for mut block in blocks {
            match template(&mut block, &global) {
                Some(template) => template.add_to(migrated),
                None => migrated.notes.push(block.place.note("left out: needs `src` and `dest`")),
            }
            migrated.notes.extend(block.finish(&[]));
        }
        migrated.notes.extend(resource.finish(&[]));
    }
}

fn template(block: &mut Block, global: &Global) -> Option<Template> {
    let own_prefix = block.text("prefix");
    if global.prefix.is_some() && own_prefix.is_some() {
        block.note("prefix", "ignored, as by confd: the global prefix takes precedence");
    }
    let prefix = match global.prefix.clone().or(own_prefix) {
        Some(prefix) if !prefix.starts_with('/') => format!("/{prefix}"),
        prefix => prefix.unwrap_or_default(),
    };
    if !block.list("keys").iter().any(|key| key.trim_matches('/').is_empty()) {
        block.note("keys", "the template sees all keys below its prefix, not only the listed ones");
    }
    let options = options(block, global);
    let (src, destination) = block.text("src").zip(block.text("dest"))?;
    // confd looks below its directory even for an absolute path.
    let source = global.templates.join(src.trim_start_matches('/'));
    Some(Template {
        place: block.place.clone(),
        source: Source::File(source.display().to_string()),
        syntax: Syntax { engine: Engine::Confd { prefix }, ..Syntax::default() },
        destination,
        options,
    })
}

fn options(block: &mut Block, global: &Global) -> Map {
    for name in ["owner", "group"] {
        if block.peek(name).is_some() {
            block.note(name, "applied, although confd 0.16 reads only `uid` and `gid`");
        }
    }
    let mut command = |name| {
        let line = block.text(name).filter(|line| !line.trim().is_empty())?;
        if global.sync_only {
            block.note(name, "left out because of `sync-only`");
            return None;
        }
        Some(line)
    };
    let check_cmd = command("check_cmd");
    let reload_cmd = command("reload_cmd");
    let options = [
        ("create_dirs", Some(Yaml::flag(false))),
        ("mode", attributes::mode(block)),
        ("owner", attributes::account(block, "uid", "owner")),
        ("group", attributes::account(block, "gid", "group")),
        ("check", check_cmd.map(|line| check(block, &line))),
        ("reload", reload_cmd.map(|line| reload(&line))),
    ];
    options.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}

fn reload(line: &str) -> Yaml {
    Yaml::Reload(Reload { argv: shell(line), timeout: Reload::NO_TIMEOUT })
}

fn check(block: &mut Block, line: &str) -> Yaml {
    let limit = humantime::format_duration(limits::CHECK_TIMEOUT);
    block.note("check_cmd", format!("a check now fails after {limit}"));
    if line.contains("{staged}") {
        block.note("check_cmd", "`{staged}` is now replaced by the path of the staged file");
    }
    let line = replace_src(line);
    if line.contains("{{") {
        block.note("check_cmd", "only `{{.src}}` is translated: rewrite the other actions");
    }
    Yaml::list(shell(&line))
}

/// Replaces `{{.src}}`, the path of the staged file, with `{staged}`.
fn replace_src(line: &str) -> String {
    let mut output = String::new();
    let mut rest = line;
    while let Some((before, tail)) = rest.split_once("{{")
        && let Some((action, after)) = tail.split_once("}}")
    {
        // `{{- ` and ` -}}` remove the adjacent white space.
        let (before, name) =
            action.strip_prefix("- ").map_or((before, action), |name| (before.trim_end(), name));
        let (name, after) =
            name.strip_suffix(" -").map_or((name, after), |name| (name, after.trim_start()));
        output.push_str(before);
        if name.trim() == ".src" {
            output.push_str("{staged}");
        } else {
            output.extend(["{{", action, "}}"]);
        }
        rest = after;
    }
    output + rest
}
