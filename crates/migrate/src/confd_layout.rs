//! Finds the files of confd: `confd.toml`, the resources in `conf.d`, and `templates`.

use std::path::{self, Path, PathBuf};

use anyhow::Context as _;

use super::confd::Config;
use super::files;
use super::note::{Note, Place};
use super::settings::Block;

const SETTINGS: &str = "confd.toml";
const RESOURCES: &str = "conf.d";
const TEMPLATES: &str = "templates";

/// Returns whether a file or directory belongs to confd. The name `conf.d` is no proof: it is as
/// common for the files of consul-template.
pub(super) fn is_confd(path: &Path) -> anyhow::Result<bool> {
    if !path.is_dir() {
        return Ok(is_toml(path));
    }
    let is_resource = |file: &Path| {
        let has_table = || files::read(file).is_ok_and(|text| text.contains("[template]"));
        is_toml(file) && (resource_dir(file).is_some() || has_table())
    };
    let files = files::list(path, &mut Vec::new())?;
    Ok(files.iter().any(|file| file.ends_with(SETTINGS) || is_resource(file)))
}

/// Loads confd's directory, its settings file, a directory of resources, or one resource.
pub(super) fn load(path: &Path, notes: &mut Vec<Note>) -> anyhow::Result<Config> {
    // The config needs absolute paths of templates, as the agent may run in another directory.
    let path = path::absolute(path).with_context(|| format!("cannot find {}", path.display()))?;
    let parent = path.parent().unwrap_or(&path);
    if path.is_dir() {
        if !path.join(SETTINGS).is_file() && !path.join(RESOURCES).is_dir() {
            return load_part(&path, resources(&path, notes)?, notes);
        }
        for entry in files::entries(&path)? {
            if ![SETTINGS, RESOURCES, TEMPLATES].iter().any(|name| entry.ends_with(name)) {
                notes.push(Place::of_file(&entry).note("skipped: confd does not read it"));
            }
        }
        return load_all(&path, settings(&path)?, notes);
    }
    let file = parse(&path)?;
    if file.peek("template").is_some() {
        load_part(parent, vec![file], notes)
    } else {
        load_all(parent, Some(file), notes)
    }
}

/// Loads all resources of the directory that the settings specify, or else of `dir`.
fn load_all(
    dir: &Path,
    mut settings: Option<Block>,
    notes: &mut Vec<Note>,
) -> anyhow::Result<Config> {
    let mut root = dir.to_owned();
    if let Some(settings) = &mut settings
        && let Some(confdir) = other_confdir(settings, dir)
    {
        if confdir.join(RESOURCES).is_dir() {
            let reason = format!("the resources are read there, not in {}", dir.display());
            settings.note("confdir", reason);
            root = confdir;
        } else {
            let reason = format!("has no conf.d on this host: using {}", dir.display());
            settings.note("confdir", reason);
        }
    }
    let resources = resources(&root.join(RESOURCES), notes)?;
    Ok(Config { settings, resources, templates: root.join(TEMPLATES) })
}

/// Completes resources from `dir` with the settings and templates beside their `conf.d`.
fn load_part(dir: &Path, resources: Vec<Block>, notes: &mut Vec<Note>) -> anyhow::Result<Config> {
    let root = resource_dir(dir).and_then(Path::parent).unwrap_or(dir);
    let mut settings = settings(root)?;
    if let Some(settings) = &mut settings
        && other_confdir(settings, root).is_some()
    {
        let reason = format!("ignored: the templates are expected in {}", root.display());
        notes.push(settings.place_of("confdir").note(reason));
    }
    Ok(Config { settings, resources, templates: root.join(TEMPLATES) })
}

/// Returns the setting `confdir`, unless it is `dir`.
fn other_confdir(settings: &mut Block, dir: &Path) -> Option<PathBuf> {
    path::absolute(settings.text("confdir")?).ok().filter(|confdir| confdir != dir)
}

/// Returns the `conf.d` that contains the path, or is the path.
fn resource_dir(path: &Path) -> Option<&Path> {
    path.ancestors().find(|dir| dir.ends_with(RESOURCES))
}

fn settings(dir: &Path) -> anyhow::Result<Option<Block>> {
    let file = dir.join(SETTINGS);
    file.is_file().then(|| parse(&file)).transpose()
}

fn resources(dir: &Path, notes: &mut Vec<Note>) -> anyhow::Result<Vec<Block>> {
    if !dir.is_dir() {
        notes.push(Place::of_file(dir).note("no such directory, so there are no templates"));
        return Ok(Vec::new());
    }
    let mut resources = Vec::new();
    for file in files::list(dir, notes)? {
        if is_toml(&file) {
            resources.push(parse(&file)?);
        } else {
            notes.push(Place::of_file(&file).note("skipped: confd reads only *toml"));
        }
    }
    Ok(resources)
}

/// confd's pattern has no dot.
fn is_toml(file: &Path) -> bool {
    file.as_os_str().as_encoded_bytes().ends_with(b"toml")
}

fn parse(file: &Path) -> anyhow::Result<Block> {
    Block::from_toml(file, &files::read(file)?)
}
