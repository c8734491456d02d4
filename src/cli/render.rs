//! `remora render`: renders a template to standard output, without writing its file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use anyhow::{Context as _, anyhow};
use similar::TextDiff;

use remora_files::{LocalHost, environment};
use remora_model::{Applied, ClusterTime, NodeName};
use remora_render::{Engine, Host, Outcome, Syntax, Template};
use remora_state::{
    BackupReader, ClusterBootstrap, Command, KvCommand, Proposal, SnapshotScope, State,
};

use super::api::ApiArgs;
use super::{CliError, Exit, Result, output};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Template file
    file: PathBuf,
    /// Template language: jinja, consul-template or confd [default: derived from the file's name]
    #[arg(long, value_name = "NAME", value_parser = engine)]
    engine: Option<Engine>,
    /// JSON object with the keys and their values, instead of those of the cluster
    #[arg(long, value_name = "FILE")]
    data: Option<PathBuf>,
    /// Show how the text differs from this file, and exit with 1 if it does
    #[arg(long, value_name = "FILE")]
    diff: Option<PathBuf>,
    #[command(flatten)]
    api: ApiArgs,
}

pub(super) fn run(args: &Args) -> Result {
    let source = read(&args.file)?;
    let name = args.file.display().to_string();
    let engine = args.engine.clone().unwrap_or_else(|| Engine::of_file(&args.file));
    let syntax = Syntax { engine, ..Syntax::default() };
    let template = Template::compile_as(&name, &source, &syntax).map_err(CliError::usage)?;
    let state = match &args.data {
        Some(file) => state_from_file(file)?,
        None => state_from_cluster(&args.api)?,
    };
    let host: Arc<dyn Host> = Arc::new(LocalHost::default());
    let rendering = template.render(&Arc::new(state), &Arc::new(environment()), &host);
    let text = match rendering.outcome {
        Outcome::Text(text) => text,
        Outcome::Waiting(keys) => {
            let keys: Vec<String> = keys.into_iter().collect();
            return Err(anyhow!("{name}: missing keys: {}", keys.join(", ")).into());
        }
        Outcome::Failed(error) => return Err(error.into()),
    };
    let Some(file) = &args.diff else { return output::print_bytes(text.as_bytes()) };
    let before = match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        before => before.with_context(|| format!("cannot read {}", file.display()))?,
    };
    if before == text {
        return Ok(());
    }
    let (old, new) = (file.display().to_string(), name);
    let diff = TextDiff::from_lines(&before, &text);
    output::print_bytes(diff.unified_diff().header(&old, &new).to_string().as_bytes())?;
    Err(CliError { exit: Exit::Failed, error: anyhow!("{old} would change") })
}

/// Parses the name of an engine. In `confd:/app`, `/app` is the prefix of the keys.
fn engine(name: &str) -> std::result::Result<Engine, String> {
    match name.split_once(':').unwrap_or((name, "")) {
        ("jinja", "") => Ok(Engine::Jinja),
        ("consul-template", "") => Ok(Engine::ConsulTemplate),
        ("confd", prefix) => Ok(Engine::Confd { prefix: prefix.to_owned() }),
        _ => Err("use jinja, consul-template, confd, or confd:PREFIX".to_owned()),
    }
}

fn read(file: &Path) -> Result<String> {
    Ok(fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?)
}

/// Returns the state of the cluster, read from a backup.
fn state_from_cluster(api: &ApiArgs) -> Result<State> {
    let mut reader = BackupReader::default();
    api.open()?.download("/admin/snapshot", |piece| Ok(reader.push(piece)?))?;
    Ok(reader.finish()?.1)
}

/// Returns a state that holds only the keys of a JSON file.
fn state_from_file(file: &Path) -> Result<State> {
    let keys: BTreeMap<String, String> = serde_json::from_str(&read(file)?)
        .map_err(|error| CliError::usage(anyhow!("{}: {error}", file.display())))?;
    let set = |(key, value): (String, String)| {
        Command::Kv(KvCommand::Set { key: key.into(), value: value.into(), flags: 0, cas: None })
    };
    // The state accepts no writes before the bootstrap command.
    let bootstrap = Command::Bootstrap(ClusterBootstrap::unshared(NodeName::new("render")?));
    let commands = std::iter::once(bootstrap).chain(keys.into_iter().map(set));
    let mut state = State::new(SnapshotScope::Server);
    for (command, index) in commands.zip(1..) {
        let proposal = Proposal { stamp: ClusterTime(index), command };
        let (_, changes) = state.apply(Applied { term: 1, index }, &proposal);
        state.apply_changes(&changes);
    }
    Ok(state)
}
