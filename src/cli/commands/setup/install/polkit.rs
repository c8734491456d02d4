//! Lets the agent's user run exactly the `systemctl` commands of the installed config.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};

use super::super::{CONFIG, write_with_mode};
use super::config::HostConfig;
use super::{ETC, system};

const DIRECTORY: &str = "/etc/polkit-1/rules.d";
const FILE: &str = "50-remora-install.rules";
const VERBS: [&str; 3] = ["reload", "restart", "reload-or-restart"];
const UNIT_TYPES: [&str; 6] = [".service", ".socket", ".target", ".timer", ".path", ".mount"];

/// Returns the verb and the unit of a command that is exactly `systemctl VERB UNIT`.
fn parse_command<'a>(argv: &[&'a str]) -> Option<(&'a str, String)> {
    let words = match argv {
        ["sh", "-c", script] => script.trim().split(' ').filter(|word| !word.is_empty()).collect(),
        _ => argv.to_vec(),
    };
    let ["systemctl", verb, unit] = words[..] else { return None };
    // The unit becomes part of a program that polkit runs.
    let is_name = unit.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
        && unit.chars().all(|c| c.is_ascii_alphanumeric() || "_.@:-".contains(c));
    let suffix = if UNIT_TYPES.iter().any(|it| unit.ends_with(it)) { "" } else { ".service" };
    (is_name && VERBS.contains(&verb)).then(|| (verb, format!("{unit}{suffix}")))
}

pub(super) fn rules(config: &HostConfig, user: &str) -> String {
    let commands = config.reload_commands();
    let commands: BTreeSet<_> = commands.iter().filter_map(|argv| parse_command(argv)).collect();
    let rules = commands.into_iter().map(|(verb, unit)| {
        format!(
            r#"// Remora's installer derives this from {ETC}/{CONFIG}, and overwrites changes.
polkit.addRule(function (action, subject) {{
    if (subject.user == {user:?} && action.id == "org.freedesktop.systemd1.manage-units" &&
        action.lookup("unit") == "{unit}" && action.lookup("verb") == "{verb}")
        return polkit.Result.YES;
}});
"#
        )
    });
    rules.collect()
}

/// Version 0.105 ignores rules in JavaScript.
pub(super) fn is_supported() -> bool {
    let output = system::command("pkaction", ["--version"]).output();
    output.is_ok_and(|it| it.status.success() && !it.stdout.trim_ascii().ends_with(b" 0.105"))
}

/// Makes the rules match the installed config.
pub(super) fn update() -> Result<()> {
    let wanted = rules(&HostConfig::installed(), system::agent_user());
    let path = Path::new(DIRECTORY).join(FILE);
    if fs::read_to_string(&path).unwrap_or_default() == wanted {
        return Ok(());
    }
    if wanted.is_empty() {
        fs::remove_file(&path).with_context(|| format!("cannot delete {}", path.display()))?;
    } else {
        fs::create_dir_all(DIRECTORY).with_context(|| format!("cannot create {DIRECTORY}"))?;
        write_with_mode(Path::new(DIRECTORY), FILE, wanted.as_bytes(), 0o644)?;
    }
    // polkit notices the change by itself, but possibly after the agent's first command.
    if system::succeeds("systemctl", ["is-active", "polkit"]) {
        system::run("systemctl", ["reset-failed", "polkit"])?;
        system::run("systemctl", ["try-restart", "polkit"])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_exact_systemctl_command_gets_a_rule() {
        let nginx = Some(r#""nginx.service" && action.lookup("verb") == "reload")"#);
        for (config, expected) in [
            ("templates: [{ reload: [systemctl, reload, nginx] }]", nginx),
            ("templates:\n- reload:\n  - systemctl\n  - reload\n  - nginx.service", nginx),
            ("files: [{ reload: { command: [sh, -c, systemctl reload nginx] } }]", nginx),
            (
                "reloads: { a: { command: [systemctl, restart, b@1.socket] } }",
                Some("\"b@1.socket\""),
            ),
            ("templates: [{ reload: [sh, -c, 'true || systemctl reload nginx'] }]", None),
            ("templates: [{ reload: [systemctl, stop, nginx] }]", None),
            ("templates: [{ reload: [systemctl, reload, 'a\"||\"'] }]", None),
            ("templates: [{ reload: [systemctl, reload, --all] }]", None),
            ("templates:\n- contents: |\n    - systemctl reload nginx", None),
        ] {
            let rules = rules(&HostConfig::parse(config), "agent");
            assert!(rules.is_empty() || rules.contains(r#"subject.user == "agent" &&"#), "{rules}");
            assert!(
                expected.map_or(rules.is_empty(), |it| rules.contains(it)),
                "{config}: {rules}"
            );
        }
    }
}
