//! Converts the sections `templates`, `files` and `reloads` into the files frontend's config.

use std::collections::BTreeMap;
use std::time::Duration;

use remora_files::{
    Attributes, Config, ForEachSpec, Guard, PrefixSpec, ReloadAction, ReloadSpec, ShrinkLimit,
    Slots, TemplateSource, TemplateSpec, Wait,
};
use remora_model::RELOAD_LOCKS;
use remora_model::limits;

use super::error::{ConfigError, Result};
use super::schema::{FilesSection, ReloadSection, ReloadSetting, TemplateSection, WaitSection};
use super::template_syntax;
use super::value_types::{AccountSetting, Mode, Percent, Span};
use super::whole_file;

/// Checks the entries of the three sections against each other.
pub(super) fn file_outputs(
    templates: Vec<TemplateSection>,
    files: Vec<FilesSection>,
    reloads: BTreeMap<String, ReloadSection>,
) -> Result<Config> {
    let mut named = BTreeMap::new();
    for (name, section) in reloads {
        let spec = reload_spec(&format!("reloads.{name}"), Some(&name), section)?;
        named.insert(name, spec);
    }
    let mut config = Config::default();
    for (i, section) in templates.into_iter().enumerate() {
        config.templates.push(template(&format!("templates[{i}]"), section, &named)?);
    }
    for (i, section) in files.into_iter().enumerate() {
        let key = format!("files[{i}]");
        if section.file.is_some() {
            let section = whole_file::template_of(&key, section)?;
            config.templates.push(template(&key, section, &named)?);
        } else {
            config.files.push(directory(&key, section, &named)?);
        }
    }
    Ok(config)
}

fn template(
    key: &str,
    section: TemplateSection,
    named: &BTreeMap<String, ReloadSpec>,
) -> Result<TemplateSpec> {
    let syntax = template_syntax::resolve(key, &section)?;
    let source = match (section.source, section.contents) {
        (Some(path), None) => TemplateSource::Path(path),
        (None, Some(contents)) => TemplateSource::Contents(contents),
        _ => return Err(ConfigError::setting(key, "needs one of source and contents")),
    };
    let shrink = match (section.max_shrink, section.shrink_wait) {
        (Some(Percent(percent)), wait) => {
            let wait = wait.map_or(ShrinkLimit::WAIT, |wait| wait.0);
            Some(ShrinkLimit { percent, wait })
        }
        (None, None) => None,
        (None, Some(_)) => {
            return Err(ConfigError::setting(format!("{key}.shrink_wait"), "needs max_shrink"));
        }
    };
    let for_each = match (section.for_each, section.file_name) {
        (Some(list), Some(file_name)) => Some(ForEachSpec { list, file_name }),
        (None, None) => None,
        _ => {
            return Err(ConfigError::setting(
                key,
                "for_each and file_name belong together: set both",
            ));
        }
    };
    let reload = reload(key, section.reload, named)?;
    for (setting, is_set) in [
        ("backup", section.backup),
        ("max_shrink", shrink.is_some()),
        ("create_dirs", section.create_dirs == Some(false)),
        ("reload.rollback", reload.as_ref().is_some_and(|reload| reload.rollback)),
    ] {
        if is_set && for_each.is_some() {
            return Err(ConfigError::setting(
                format!("{key}.{setting}"),
                "is not possible with for_each",
            ));
        }
    }
    Ok(TemplateSpec {
        for_each,
        source,
        syntax,
        destination: section.destination,
        attributes: attributes(section.mode, section.owner, section.group),
        create_dirs: section.create_dirs.unwrap_or(true),
        backup: section.backup,
        guard: Guard { min_instances: section.min_instances, shrink },
        check: section.check.map(|argv| argv.0),
        reload,
        wait: wait(key, section.wait)?,
    })
}

fn directory(
    key: &str,
    section: FilesSection,
    named: &BTreeMap<String, ReloadSpec>,
) -> Result<PrefixSpec> {
    let Some(directory) = section.directory else {
        return Err(ConfigError::setting(key, "needs one of directory and file"));
    };
    let (Some(prefix), None) = (section.prefix, section.key) else {
        return Err(ConfigError::setting(key, "needs prefix, and no key: only a file takes a key"));
    };
    if section.format.is_some() {
        return Err(ConfigError::setting(format!("{key}.format"), "needs file, not directory"));
    }
    let reload = reload(key, section.reload, named)?;
    if reload.as_ref().is_some_and(|reload| reload.rollback) {
        let message = "rollback is for templates: a directory's old files are not kept";
        return Err(ConfigError::setting(format!("{key}.reload"), message));
    }
    Ok(PrefixSpec {
        prefix,
        directory,
        attributes: attributes(section.mode, section.owner, section.group),
        check: section.check.map(|argv| argv.0),
        reload,
        wait: wait(key, section.wait)?,
    })
}

fn attributes(
    mode: Option<Mode>,
    owner: Option<AccountSetting>,
    group: Option<AccountSetting>,
) -> Attributes {
    Attributes {
        mode: mode.map(|mode| mode.0),
        owner: owner.map(|owner| owner.0),
        group: group.map(|group| group.0),
    }
}

fn wait(key: &str, section: Option<WaitSection>) -> Result<Wait> {
    let Some(section) = section else { return Ok(Wait::default()) };
    if section.max.0 < section.min.0 {
        return Err(ConfigError::setting(format!("{key}.wait"), "max is less than min"));
    }
    Ok(Wait { min: section.min.0, max: section.max.0 })
}

fn reload(
    key: &str,
    setting: Option<ReloadSetting>,
    named: &BTreeMap<String, ReloadSpec>,
) -> Result<Option<ReloadSpec>> {
    let key = format!("{key}.reload");
    match setting {
        None => Ok(None),
        Some(ReloadSetting::Own(section)) => reload_spec(&key, None, section).map(Some),
        Some(ReloadSetting::Named(name)) => match named.get(&name) {
            Some(spec) => Ok(Some(spec.clone())),
            None => {
                let message = format!(
                    "`reloads` has no entry {name:?}; a command is a list, like [\"nginx\", \"-s\", \
                     \"reload\"]"
                );
                Err(ConfigError::setting(key, message))
            }
        },
    }
}

/// Validates a reload action. `name` is set for an entry of `reloads`.
fn reload_spec(key: &str, name: Option<&str>, section: ReloadSection) -> Result<ReloadSpec> {
    let action = match (section.command, section.signal, section.pid_file) {
        (Some(argv), None, None) => ReloadAction::Command(argv.0),
        (None, Some(signal), Some(pid_file)) => ReloadAction::Signal { signal, pid_file },
        _ => {
            let message = "needs either command, or signal and pid_file";
            return Err(ConfigError::setting(key, message));
        }
    };
    let slots = match (section.slots, name) {
        (None, _) => None,
        (Some(0), _) => {
            return Err(ConfigError::setting(format!("{key}.slots"), "must be at least 1"));
        }
        (Some(count), Some(name)) => Some(Slots { lock: format!("{RELOAD_LOCKS}{name}"), count }),
        (Some(_), None) => {
            let message = "only entries of `reloads` have slots: agents share them by their name";
            return Err(ConfigError::setting(format!("{key}.slots"), message));
        }
    };
    let span = |span: Option<Span>| span.map_or(Duration::ZERO, |span| span.0);
    Ok(ReloadSpec {
        name: name.map(str::to_owned),
        action,
        timeout: section.timeout.map_or(limits::RELOAD_TIMEOUT, Span::as_timeout),
        min_interval: span(section.min_interval),
        splay: span(section.splay),
        slots,
        rollback: section.rollback,
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use remora_files::Account;
    use remora_lifecycle::Signal;

    use crate::file_output::*;
    use crate::load::parse;

    fn outputs(text: &str) -> Result<Config> {
        let file = parse(Path::new("c.yaml"), text)?;
        file_outputs(file.templates, file.files, file.reloads)
    }

    fn template(keys: &str) -> String {
        format!("templates: [{{ contents: x, destination: /x, {keys} }}]\n")
    }

    #[test]
    fn a_reload_is_a_command_a_name_or_a_block() {
        let named = "reloads: { app: { command: [a, b] } }\n";
        let action = |keys: &str| {
            let config = outputs(&format!("{}{named}", template(keys))).unwrap();
            let reload = config.templates[0].reload.clone().unwrap();
            (reload.name, reload.action, reload.timeout)
        };
        let command = ReloadAction::Command(vec!["a".to_owned(), "b".to_owned()]);
        let (minute, second) = (Duration::from_secs(60), Duration::from_secs(1));
        assert_eq!(action("reload: [a, b]"), (None, command.clone(), minute));
        assert_eq!(action("reload: app"), (Some("app".to_owned()), command.clone(), minute));
        assert_eq!(action("reload: { command: [a], timeout: 0s }").2, Duration::MAX);
        let block = "reload: { command: [a, b], timeout: 1s }";
        assert_eq!(action(block), (None, command, second));
        let signal = ReloadAction::Signal { signal: Signal::HUP, pid_file: "/p".into() };
        for name in ["HUP", "SIGHUP", "hup"] {
            let block = format!("reload: {{ signal: {name}, pid_file: /p }}");
            assert_eq!(action(&block), (None, signal.clone(), minute));
        }
    }

    #[test]
    fn accounts_are_names_or_numbers() {
        let config = outputs(&template("owner: 33, group: www-data")).unwrap();
        let Attributes { owner, group, .. } = config.templates[0].attributes.clone();
        assert_eq!(owner, Some(Account::Id(33)));
        assert_eq!(group, Some(Account::Name("www-data".to_owned())));
    }

    #[test]
    fn errors_name_their_key() {
        let files =
            "files: [{ prefix: a, directory: /d, reload: { command: [a], rollback: true } }]";
        for (text, expected) in [
            (template("reload: nginx"), "templates[0].reload: `reloads` has no entry \"nginx\""),
            (template("reload: []"), "a command is a list that begins with a program"),
            (template("reload: { comand: [a] }"), "unknown key `comand`: write `command`"),
            (template("reload: { signal: HUP }"), "needs either command, or signal and pid_file"),
            (template("reload: { command: [a], slots: 1 }"), "reload.slots: only entries of"),
            (template("reload: 5.5.5"), "`reloads` has no entry \"5.5.5\""),
            (template("max_shrink: 100%"), "\"100%\" is not a percentage from 0% to 99%"),
            (template("shrink_wait: 1m"), "templates[0].shrink_wait: needs max_shrink"),
            (template("for_each: a"), "templates[0]: for_each and file_name belong together"),
            (template("for_each: a, file_name: b, backup: true"), "[0].backup: is not possible"),
            (template("owner: a:b"), "\"a:b\" is not a valid user or group name"),
            (template("group: 4294967295"), "4294967295 is not a user or group"),
            ("reloads: { a: { command: [a], slots: 0 } }".to_owned(), "reloads.a.slots: must be"),
            (files.to_owned(), "files[0].reload: rollback is for templates"),
        ] {
            let message = outputs(&text).expect_err(&text).to_string();
            assert!(message.contains(expected), "{text}: {message}");
        }
    }
}
