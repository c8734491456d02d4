//! Recognizes the config files of a Consul agent, and reads them as Consul does.

use std::path::Path;

use anyhow::bail;

use remora_access::hcl::{Item, Value};

use super::reasons;
use crate::files;
use crate::note::{Note, Place};
use crate::settings::Block;

/// Keys that consul-template or envconsul have, and Consul does not.
const OF_TOOLS: [&str; 7] = ["template", "consul", "vault", "exec", "prefix", "secret", "wait"];
/// Keys of Consul that those tools have too.
const SHARED: [&str; 5] = ["log_level", "log_file", "pid_file", "service", "telemetry"];

/// Returns whether a file, or one in a directory, configures a Consul agent. If `has_agent`,
/// another path does, so a file with only shared keys belongs to it.
pub(crate) fn is_agent_config(path: &Path, has_agent: bool) -> bool {
    let paths = if path.is_dir() {
        files::entries(path).unwrap_or_default().into_iter().filter(|it| is_loaded(it)).collect()
    } else {
        vec![path.to_owned()]
    };
    // Errors are reported when the files are loaded.
    let mut parsed = paths.iter().filter_map(|path| parse(path).ok());
    parsed.any(|file| configures_agent(&file.items) || (has_agent && !is_of_tool(&file.items)))
}

/// Returns whether the top-level items of a file can only be those of a Consul agent.
pub(crate) fn configures_agent(items: &[Item]) -> bool {
    !is_of_tool(items) && items.iter().any(is_consul_only)
}

/// Loads a file, or the `.hcl` and `.json` files of a directory in lexical order. Files of
/// consul-template and envconsul are added to `of_tools` instead.
pub(crate) fn load(
    path: &Path,
    of_tools: &mut Vec<Block>,
    notes: &mut Vec<Note>,
) -> anyhow::Result<Vec<Block>> {
    if !path.is_dir() {
        return Ok(vec![parse(path)?]);
    }
    let mut loaded = Vec::new();
    for entry in files::entries(path)? {
        if !is_loaded(&entry) {
            let reason = "skipped: Consul reads only .hcl and .json files, and no subdirectories";
            notes.push(Place::of_file(&entry).note(reason));
            continue;
        }
        let file = parse(&entry)?;
        if is_of_tool(&file.items) {
            of_tools.push(file);
        } else {
            loaded.push(file);
        }
    }
    Ok(loaded)
}

fn is_loaded(path: &Path) -> bool {
    !path.is_dir() && path.extension().is_some_and(|end| end == "hcl" || end == "json")
}

fn parse(path: &Path) -> anyhow::Result<Block> {
    // Reading a pipe here would leave nothing for the second pass.
    if path.exists() && !path.is_file() {
        bail!("{} is not a regular file", path.display());
    }
    Block::from_hcl(path, &files::read(path)?)
}

fn name(item: &Item) -> String {
    item.names.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default()
}

fn is_of_tool(items: &[Item]) -> bool {
    items.iter().any(|item| OF_TOOLS.contains(&name(item).as_str()))
}

fn is_consul_only(item: &Item) -> bool {
    match name(item).as_str() {
        // envconsul's `service` has a query instead.
        "service" => has_name(&item.value),
        key => !SHARED.contains(&key) && reasons::is_top_level_key(key),
    }
}

fn has_name(value: &Value) -> bool {
    match value {
        Value::Object(items) => items.iter().any(|item| name(item) == "name"),
        Value::List(values) => values.iter().any(has_name),
        Value::Text(_) | Value::Other(_) => false,
    }
}
