//! `remora migrate`: translates the settings of consul-template, confd and envconsul.

mod confd;
mod consul_template;
mod envconsul;
mod exec;
mod output;
mod settings;
#[cfg(test)]
mod tests;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};

use super::{CliError, Result};
use output::Migrated;
use settings::Block;

#[derive(clap::Args)]
pub(super) struct Args {
    /// Config file or directory of consul-template, confd or envconsul
    #[arg(required = true)]
    path: Vec<PathBuf>,
}

/// Prints the config. Untranslated settings are listed in its comments and on standard error.
pub(super) fn run(args: &Args) -> Result {
    let migrated = translate(&args.path).map_err(CliError::usage)?;
    for note in &migrated.notes {
        eprintln!("{}: {}", note.place, note.reason);
    }
    print!("{}", migrated.to_yaml());
    Ok(())
}

/// The usual extensions of config files. consul-template itself reads all files of a directory.
const EXTENSIONS: [&str; 5] = ["hcl", "json", "conf", "cfg", "config"];

fn translate(paths: &[PathBuf]) -> anyhow::Result<Migrated> {
    if let [path] = paths
        && let Some(dir) = confd_dir(path)
    {
        return translate_confd(path, &dir);
    }
    let mut files = Vec::new();
    for path in paths {
        let found =
            if path.is_dir() { files_below(path, &EXTENSIONS)? } else { vec![path.clone()] };
        for file in found {
            files.push(Block::from_hcl(&file.display().to_string(), &read(&file)?)?);
        }
    }
    if files.is_empty() {
        return Err(anyhow!("there are no settings: no file ends in .{}", EXTENSIONS.join(", .")));
    }
    if files.iter().any(envconsul::is_envconsul) {
        return Ok(envconsul::translate(files));
    }
    Ok(consul_template::translate(files))
}

/// Returns the directory with `conf.d` and `templates`, if the path belongs to confd.
fn confd_dir(path: &Path) -> Option<PathBuf> {
    if path.join("conf.d").is_dir() || path.join("confd.toml").is_file() {
        return Some(path.to_owned());
    }
    let is_toml = path.extension().is_some_and(|extension| extension == "toml");
    let parent = path.parent().filter(|_| is_toml)?;
    let is_resource = parent.file_name().is_some_and(|name| name == "conf.d");
    Some(if is_resource { parent.parent().unwrap_or(parent) } else { parent }.to_owned())
}

fn translate_confd(path: &Path, dir: &Path) -> anyhow::Result<Migrated> {
    let settings = dir.join("confd.toml");
    let mut dir = dir.to_owned();
    let settings = if settings.is_file() {
        let mut settings = Block::from_toml(&settings.display().to_string(), &read(&settings)?)?;
        // `confdir` may exist only on the machine where confd runs.
        let named = settings.text("confdir").map(PathBuf::from);
        dir = named.filter(|named| named.join("conf.d").is_dir()).unwrap_or(dir);
        Some(settings)
    } else {
        None
    };
    let is_resource = path.is_file() && path.file_name().is_some_and(|name| name != "confd.toml");
    let files = match is_resource {
        true => vec![path.to_owned()],
        false => files_below(&dir.join("conf.d"), &["toml"])?,
    };
    let mut resources = Vec::new();
    for file in files {
        resources.push(Block::from_toml(&file.display().to_string(), &read(&file)?)?);
    }
    let templates = dir.join("templates").display().to_string();
    Ok(confd::translate(settings, resources, &templates))
}

fn read(file: &Path) -> anyhow::Result<String> {
    fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))
}

/// Returns the files with one of the extensions, recursively and sorted.
fn files_below(dir: &Path, extensions: &[&str]) -> anyhow::Result<Vec<PathBuf>> {
    let listed = || format!("cannot list {}", dir.display());
    let entries = fs::read_dir(dir).with_context(listed)?;
    let mut paths = Vec::new();
    for entry in entries {
        paths.push(entry.with_context(listed)?.path());
    }
    paths.sort();
    let mut files = Vec::new();
    for path in paths {
        let is_wanted = |extension: &str| extensions.contains(&extension);
        // A symlink to a directory could form a cycle.
        if path.is_dir() && !path.is_symlink() {
            files.append(&mut files_below(&path, extensions)?);
        } else if path.extension().and_then(|extension| extension.to_str()).is_some_and(is_wanted) {
            files.push(path);
        }
    }
    Ok(files)
}
