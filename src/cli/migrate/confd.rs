//! Translates the settings of confd.

use super::consul_template::{attributes, reload};
use super::output::{Map, Migrated, Yaml};
use super::settings::{Block, shell};

/// Settings of `confd.toml` without a counterpart, each with the reason. An empty reason means that
/// nothing is lost.
const GLOBAL: [(&str, &str); 17] = [
    ("backend", STORE),
    ("nodes", STORE),
    ("scheme", ""),
    ("srv_domain", STORE),
    ("srv_record", STORE),
    ("client_cakeys", ""),
    ("client_cert", ""),
    ("client_key", ""),
    ("client_insecure", ""),
    ("username", "Remora's templates need no user"),
    ("password", "Remora's templates need no user"),
    ("interval", ""),
    ("watch", ""),
    ("log-level", "start the agent with `--log LEVEL`"),
    ("noop", "use `remora render`"),
    ("sync-only", "leave out `check` and `reload`"),
    ("keep-stage-file", "`remora render` shows a template's text"),
];

const STORE: &str = "Remora holds the keys itself";

/// Translates `confd.toml` and the template resources. `dir` is the directory of the templates.
pub(super) fn translate(settings: Option<Block>, resources: Vec<Block>, dir: &str) -> Migrated {
    let mut migrated = Migrated::default();
    let mut prefix = None;
    if let Some(mut settings) = settings {
        prefix = settings.text("prefix");
        let _ = settings.value("confdir");
        settings.note_remaining(&GLOBAL, &mut migrated.notes);
    }
    for mut resource in resources {
        for block in resource.blocks("template") {
            template(block, prefix.as_deref(), dir, &mut migrated);
        }
        resource.note_remaining(&[], &mut migrated.notes);
    }
    migrated
}

fn template(mut block: Block, prefix: Option<&str>, dir: &str, migrated: &mut Migrated) {
    let (Some(src), Some(dest)) = (block.text("src"), block.text("dest")) else {
        migrated.notes.push(block.note("src", "a template needs src and dest"));
        return;
    };
    let mut template: Map =
        vec![("source", Yaml::Text(format!("{dir}/{src}"))), ("engine", Yaml::text("confd"))];
    // The prefix of confd.toml takes precedence.
    let own = block.text("prefix");
    let prefix = prefix.map(str::to_owned).or(own);
    template.extend(prefix.map(|prefix| ("prefix", Yaml::Text(prefix))));
    template.push(("destination", Yaml::Text(dest)));
    template.extend(attributes(&mut block, "mode", "owner", migrated));
    if let Some(check) = block.text("check_cmd") {
        template.extend(shell(&staged(&check)).map(|check| ("check", Yaml::List(check))));
    }
    if let Some(command) = block.text("reload_cmd") {
        template.extend(shell(&command).map(|command| ("reload", reload(command, None))));
    }
    // Remora finds the keys in the template itself.
    let _ = block.value("keys");
    block.note_remaining(&[], &mut migrated.notes);
    migrated.templates.push(template);
}

/// Replaces confd's `{{.src}}`, the path of the staged file, with `{staged}`.
fn staged(command: &str) -> String {
    let mut rest = command;
    let mut staged = String::new();
    while let Some((before, behind)) = rest.split_once("{{") {
        staged.push_str(before);
        rest = match behind.split_once("}}") {
            Some((name, behind)) if name.trim() == ".src" => {
                staged.push_str("{staged}");
                behind
            }
            _ => {
                staged.push_str("{{");
                behind
            }
        };
    }
    staged + rest
}
