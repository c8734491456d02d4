//! Checks what a valid config needs of its host: programs that exist, and writable paths.

use std::env;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use remora_files::{Argv, ReloadAction, ReloadSpec};
use remora_model::{CheckKind, Target};

use super::error::{ConfigError, Result};
use super::resolved::Resolved;

/// Reports missing programs and unusable paths, for `check-config`. An agent starts regardless,
/// because a program may be installed later.
pub fn check_host(config: &Resolved) -> Result<()> {
    let templates = config.files.templates.iter().enumerate();
    for (i, template) in templates {
        let key = format!("templates[{i}]");
        let path = &template.destination;
        if path.exists() && path.is_dir() != template.for_each.is_some() {
            let kind = if path.is_dir() { "directory" } else { "file" };
            let message = format!("{} is a {kind}", path.display());
            return Err(ConfigError::setting(format!("{key}.destination"), message));
        }
        check(&key, template.check.as_ref(), template.reload.as_ref())?;
    }
    for (i, files) in config.files.files.iter().enumerate() {
        let key = format!("files[{i}]");
        if files.directory.is_file() {
            let message = format!("{} is a file", files.directory.display());
            return Err(ConfigError::setting(format!("{key}.directory"), message));
        }
        check(&key, files.check.as_ref(), files.reload.as_ref())?;
    }
    let services = config.registration.services.iter();
    let services =
        services.map(|(service, checks)| (format!("services[{}].checks", service.id), checks));
    for (key, checks) in services.chain([("checks".to_owned(), &config.registration.checks)]) {
        for check in checks {
            if let CheckKind::Probe { target, .. } = &check.kind
                && let Target::Exec { argv } = &**target
            {
                program(&key, argv)?;
            }
        }
    }
    Ok(())
}

/// Checks that the programs of a template or prefix exist.
fn check(key: &str, check: Option<&Argv>, reload: Option<&ReloadSpec>) -> Result<()> {
    check.map_or(Ok(()), |argv| program(&format!("{key}.check"), argv))?;
    match reload.map(|reload| (&reload.name, &reload.action)) {
        Some((None, ReloadAction::Command(argv))) => program(&format!("{key}.reload"), argv),
        Some((Some(name), ReloadAction::Command(argv))) => {
            program(&format!("reloads.{name}.command"), argv)
        }
        Some((_, ReloadAction::Signal { .. })) | None => Ok(()),
    }
}

fn program(key: &str, argv: &[String]) -> Result<()> {
    let Some(program) = argv.first() else { return Ok(()) };
    let runs = |path: &Path| {
        path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    let message = if program.contains('/') {
        if runs(Path::new(program)) {
            return Ok(());
        }
        format!("{program} does not exist, or is not executable")
    } else {
        let path = env::var_os("PATH").unwrap_or_default();
        if env::split_paths(&path).any(|dir| runs(&dir.join(program))) {
            return Ok(());
        }
        format!("no directory of PATH has the program {program:?}")
    };
    Err(ConfigError::setting(key, message))
}
