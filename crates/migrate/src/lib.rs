//! Translates the settings of Consul, consul-template, confd and envconsul.
//!
//! A setting is either translated with the meaning and the default that it has in its tool, or
//! reported in a note. The same holds for each file of a config directory. A restriction of a
//! template or a command that Remora cannot enforce fails the migration.

mod attributes;
mod command;
mod confd;
mod confd_layout;
mod consul;
mod consul_template;
mod envconsul;
mod exec;
mod exec_env;
mod files;
mod note;
mod output;
mod reloads;
mod settings;
mod template;
#[cfg(test)]
mod tests;
mod wait;
mod yaml;

use std::path::{Path, PathBuf};

use anyhow::bail;

use note::{Note, Place};
use settings::Block;

pub use output::Migrated;

/// Translates config files and directories into one config of Remora.
pub fn translate(paths: &[PathBuf]) -> anyhow::Result<Migrated> {
    let mut migrated = Migrated::default();
    let mut hcl_files = Vec::new();
    let mut consul_files = Vec::new();
    let has_agent = paths.iter().any(|path| consul::is_agent_config(path, false));
    for path in paths {
        if confd_layout::is_confd(path)? {
            let config = confd_layout::load(path, &mut migrated.notes)?;
            confd::translate(config, &mut migrated);
        } else if has_agent && consul::is_agent_config(path, true) {
            consul_files.extend(consul::load(path, &mut hcl_files, &mut migrated.notes)?);
        } else {
            hcl_files.extend(load_hcl(path, &mut migrated.notes)?);
        }
    }
    if let Some(file) = hcl_files.iter().find(|file| consul::configures_agent(&file.items)) {
        bail!(
            "{} configures a Consul agent: specify it as a regular file, or its directory if it \
             is a .hcl or .json file",
            file.place.file
        );
    }
    if !consul_files.is_empty() {
        consul::translate(consul_files, &mut migrated);
    }
    if hcl_files.iter().any(envconsul::is_envconsul) {
        envconsul::translate(hcl_files, &mut migrated);
    } else if !hcl_files.is_empty() {
        consul_template::translate(hcl_files, &mut migrated);
    }
    reloads::reconcile(&mut migrated);
    migrated.notes.sort_unstable();
    migrated.notes.dedup();
    let fatal = migrated.notes.iter().filter(|note| note.is_fatal);
    let lost: String = fatal.map(|note| format!("\n{note}")).collect();
    if !lost.is_empty() {
        bail!(
            "Remora cannot enforce these restrictions; remove them to migrate without them:{lost}"
        );
    }
    Ok(migrated)
}

/// Loads a file or a directory as consul-template and envconsul do: every file, whatever its name.
fn load_hcl(path: &Path, notes: &mut Vec<Note>) -> anyhow::Result<Vec<Block>> {
    if !path.is_dir() {
        return Ok(vec![Block::from_hcl(path, &files::read(path)?)?]);
    }
    let mut blocks = Vec::new();
    let mut skipped = Vec::new();
    for file in files::list(path, &mut skipped)? {
        match files::read(&file).and_then(|text| Block::from_hcl(&file, &text)) {
            Ok(block) => blocks.push(block),
            Err(error) if file.extension().is_some_and(|end| end == "hcl" || end == "json") => {
                return Err(error);
            }
            // A README or a template beside the settings is no reason to give up.
            Err(error) => skipped.push(Place::of_file(&file).note(format!("skipped: {error:#}"))),
        }
    }
    if blocks.is_empty() {
        let reasons: String = skipped.iter().map(|note| format!("\n{note}")).collect();
        bail!("there are no settings in {}{reasons}", path.display());
    }
    notes.append(&mut skipped);
    Ok(blocks)
}
