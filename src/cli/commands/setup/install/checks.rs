//! Refuses a directory that would harm the host, before anything is changed.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};

use remora_config::File;
use remora_identity::DataDir;
use remora_lifecycle::disk::RealDisk;

use super::super::app_plan::find_exposed;
use super::super::{CLUSTER_ID, CONFIG, INSTALLER, TEMPLATES, needs_modes, read};
use super::config::HostConfig;
use super::{Args, DATA, ETC, SECRETS, agent, files, groups, polkit, system};
use crate::cli::commands::check_config;

pub(super) fn check_all(args: &Args, config: &HostConfig, installed: &HostConfig) -> Result<()> {
    check_directory()?;
    check_config().context("nothing was installed, because the config is invalid on this host")?;
    ensure!(
        polkit::rules(config, system::agent_user()).is_empty() || polkit::is_supported(),
        "a template's systemctl command needs polkit 0.106 or later (apt install polkitd); nothing \
         was installed"
    );
    if args.restore.is_some() {
        ensure!(config.is_server(), "--restore needs the directory of a server");
        ensure!(
            !has_data() && !agent::is_running(),
            "--restore needs an empty server: stop the agent, and move {DATA} away"
        );
    }
    check_apps(&config.apps(), &installed.apps(), &args.remove)?;
    if !args.force && has_data() {
        check_identity(config, installed)?;
    }
    groups::check(config)
}

/// The installer makes the directory private, and advises deleting it. That suits no other directory
/// than a generated one.
fn check_directory() -> Result<()> {
    let dir = std::env::current_dir()?;
    ensure!(
        !fs::canonicalize(ETC).is_ok_and(|etc| etc.starts_with(&dir)),
        "--dir: {} holds the installed files. To apply an edit there, run `systemctl reload remora`",
        dir.display()
    );
    ensure!(
        Path::new(INSTALLER).is_file(),
        "--dir: {} has no file `{INSTALLER}`. Specify a host's directory that `remora init`, \
         `servers add` or `app` has written",
        dir.display()
    );
    Ok(())
}

/// Checks the config with the directory's secrets and templates in place of the installed ones.
fn check_config() -> Result<()> {
    let mut file = remora_config::load(Path::new(CONFIG))?;
    for (_, path) in file.paths() {
        let is_copied = |name: &&Path| {
            name.starts_with(TEMPLATES) || SECRETS.iter().any(|it| Path::new(it) == *name)
        };
        if let Some(name) = path.strip_prefix(ETC).ok().filter(is_copied) {
            *path = Path::new(".").join(name);
        }
    }
    // A copy may have lost its modes, and a key that others can read is invalid.
    system::run("chmod", ["-R", "go-rwx", "."])?;
    if needs_modes(Path::new(".")) {
        check_modes(&file)?;
    }
    check_config::check(file, Path::new(CONFIG)).map_err(|failure| failure.error)
}

fn check_modes(config: &File) -> Result<()> {
    if let Some(file) = find_exposed(&config.templates, &config.files) {
        bail!(
            "{} may hold the values of keys: specify who can read it. Add the app's `group` and \
             `mode: \"0640\"` to that entry, or `mode: \"0644\"` for every user of the host",
            file.display()
        );
    }
    Ok(())
}

fn has_data() -> bool {
    fs::read_dir(DATA).into_iter().flatten().flatten().any(|it| it.file_name() != "lost+found")
}

fn check_apps(new: &BTreeSet<String>, old: &BTreeSet<String>, remove: &[String]) -> Result<()> {
    let remove: Vec<String> = remove.iter().map(|app| app.to_lowercase()).collect();
    for app in &remove {
        ensure!(!new.contains(app), "--remove {app}: this directory has that app");
    }
    let lost = old.difference(new).filter(|app| !remove.contains(app));
    let lost: Vec<&str> = lost.map(String::as_str).collect();
    ensure!(
        lost.is_empty(),
        "nothing was installed, because this host would lose these apps: {}\n\
         To keep them, write one directory for all apps of the host: remora app --file A.yaml --file B.yaml\n\
         To drop them, add --remove {}",
        lost.join(" "),
        lost.join(" --remove ")
    );
    Ok(())
}

fn check_identity(config: &HostConfig, installed: &HostConfig) -> Result<()> {
    let cluster_id = read(Path::new(CLUSTER_ID)).ok();
    let role = installed.role().unwrap_or_default();
    ensure!(
        cluster_id.is_none() || !["server", "relay"].contains(&role),
        "this host runs a {role}, which an app's edge would replace: install the app on another host"
    );
    ensure!(
        !installed.is_server() || config.data_dir() == installed.data_dir(),
        "with another data_dir, this server would start without its data. Stop it, move the data \
         there, and add --force"
    );
    let is_same_cluster = match cluster_id {
        Some(id) => stored_cluster().is_none_or(|stored| format!("{stored:032x}") == id.trim()),
        // A server's directory has secrets instead, which are rotated one at a time.
        None => SECRETS.iter().any(|name| files::is_installed(Path::new(name))),
    };
    ensure!(
        is_same_cluster && config.node() == installed.node(),
        "this host has an agent with another join token or name. If it belongs to another cluster, \
         stop it and move {DATA} away. To give it these files and keep its data, add --force"
    );
    Ok(())
}

/// Returns the cluster that the host's agent has joined, if any.
fn stored_cluster() -> Option<u128> {
    let identity = DataDir::new(Arc::new(RealDisk), DATA.into()).read_identity().ok()??;
    identity.admitted.map(|it| it.cluster).or(identity.lost.map(|it| it.cluster))
}
