//! `remora render`: renders a template to standard output, without writing its file.

mod cluster;
mod data;
mod json_syntax;
mod partial_state;
mod yaml_tree;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use anyhow::{Context as _, anyhow, bail};
use clap::builder::NonEmptyStringValueParser;
use similar::TextDiff;

use remora_files::{LocalHost, environment};
use remora_render::{Delimiters, Engine, Host, Outcome, Rendering, Syntax, Template};
use remora_state::State;

use crate::cli::connection::ApiArgs;
use crate::cli::console::output;
use crate::cli::{CliError, Exit, Result};

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Template file
    file: PathBuf,
    /// Template language: jinja, consul-template, confd or confd:PREFIX [default: derived from the
    /// file's name]
    #[arg(long, value_name = "NAME", value_parser = engine)]
    engine: Option<Engine>,
    /// Fail if a Go template reads an entry that a map does not have
    #[arg(long)]
    strict: bool,
    /// Text that opens an action of a Go template, instead of two braces
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    left_delimiter: Option<String>,
    /// Text that closes an action of a Go template, instead of two braces
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    right_delimiter: Option<String>,
    /// Keys to use instead of those of the cluster: JSON, YAML or the output of `remora kv export`;
    /// `-` for standard input
    #[arg(long, value_name = "FILE")]
    data: Option<PathBuf>,
    /// Show how the text differs from this file, and exit with 1 if it does
    #[arg(long, value_name = "FILE")]
    diff: Option<PathBuf>,
    #[command(flatten)]
    api: ApiArgs,
}

pub(super) fn run(args: &Args) -> Result {
    let syntax = args.syntax()?;
    let name = args.file.display().to_string();
    let source = fs::read(&args.file).with_context(|| format!("cannot read {name}"))?;
    let template = Template::compile_as(&name, &source, &syntax).map_err(CliError::usage)?;
    let outcome = match &args.data {
        Some(file) => render_once(&template, data::read_state(file)?, environment()).outcome,
        None => cluster::render(&args.api.open()?, &template)?,
    };
    let text = match outcome {
        Outcome::Text(text) => text,
        Outcome::Waiting(keys) => {
            let keys: Vec<String> = keys.into_iter().collect();
            return Err(anyhow!("{name}: missing keys: {}", keys.join(", ")).into());
        }
        Outcome::Failed(error) => return Err(error.into()),
    };
    match &args.diff {
        Some(file) => compare(file, &name, &text),
        None => output::print_bytes(&text),
    }
}

impl Args {
    fn syntax(&self) -> Result<Syntax> {
        let engine = self.engine.clone().unwrap_or_else(|| Engine::of_file(&self.file));
        let has_delimiter = self.left_delimiter.is_some() || self.right_delimiter.is_some();
        if has_delimiter && engine == Engine::Jinja {
            return Err(CliError::usage(anyhow!(
                "--left-delimiter and --right-delimiter need --engine consul-template or confd"
            )));
        }
        let default = Delimiters::default();
        let delimiters = Delimiters {
            left: self.left_delimiter.clone().unwrap_or(default.left),
            right: self.right_delimiter.clone().unwrap_or(default.right),
        };
        Ok(Syntax { engine, delimiters, strict: self.strict })
    }
}

/// Parses the name of an engine. In `confd:/app`, `/app` is the prefix of the keys.
fn engine(name: &str) -> anyhow::Result<Engine> {
    match name.split_once(':').unwrap_or((name, "")) {
        ("jinja", "") => Ok(Engine::Jinja),
        ("consul-template", "") => Ok(Engine::ConsulTemplate),
        ("confd", prefix) => Ok(Engine::Confd { prefix: prefix.to_owned() }),
        _ => bail!("use jinja, consul-template, confd, or confd:PREFIX"),
    }
}

fn render_once(
    template: &Template,
    state: State,
    environment: BTreeMap<String, String>,
) -> Rendering {
    let host: Arc<dyn Host> = Arc::new(LocalHost::default());
    template.render(&Arc::new(state), &Arc::new(environment), &host)
}

/// Prints how the text of a template differs from a file, and returns an error if it does.
fn compare(file: &Path, template: &str, text: &[u8]) -> Result {
    let name = file.display().to_string();
    let before = match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        before => before.with_context(|| format!("cannot read {name}"))?,
    };
    if before == text {
        return Ok(());
    }
    output::print_bytes(format!("--- {name}\n+++ {template}\n").as_bytes())?;
    output::print_bytes(&diff_lines(&before, text))?;
    Err(CliError { exit: Exit::Failed, error: anyhow!("{name} would change") })
}

/// Returns the hunks of a unified diff. The library compares text, so each byte passes through it
/// as the character with the same number.
fn diff_lines(old: &[u8], new: &[u8]) -> Vec<u8> {
    let widen = |bytes: &[u8]| bytes.iter().copied().map(char::from).collect::<String>();
    let old = widen(old);
    let new = widen(new);
    let hunks = TextDiff::from_lines(&old, &new).unified_diff().to_string();
    hunks.chars().filter_map(|c| u8::try_from(c).ok()).collect()
}
