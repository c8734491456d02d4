//! `remora acl policy`: the rules that say what a token may do.

use anyhow::anyhow;

use remora_model::{decode_text, limits};

use super::entries::{Entry, Kind, Name};
use super::links::add_text;
use crate::cli::input::read_value;
use crate::cli::output::CommonArgs;
use crate::cli::{CliError, Result};

const POLICY: Kind =
    Kind { name: "policy", list: "policies", id: "ID", columns: &["Name", "ID", "Description"] };

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List the policies
    List {
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show a policy with its rules
    Read {
        #[command(flatten)]
        name: NameArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Create a policy
    Create {
        /// Name of the policy
        #[arg(long)]
        name: String,
        #[command(flatten)]
        fields: PolicyArgs,
    },
    /// Change a policy
    Update {
        #[command(flatten)]
        name: NameArgs,
        #[command(flatten)]
        fields: PolicyArgs,
    },
    /// Delete a policy; tokens that have it lose its permissions
    Delete {
        #[command(flatten)]
        name: NameArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// The flags that identify a policy or role. In an update with `--id`, `--name` is the new name.
#[derive(clap::Args)]
#[group(required = true, multiple = true)]
pub(super) struct NameArgs {
    /// ID, or a prefix of it
    #[arg(long)]
    id: Option<String>,
    /// Name; in an update with --id, the new name
    #[arg(long)]
    name: Option<String>,
}

impl NameArgs {
    pub(super) fn name(&self) -> Name<'_> {
        match (&self.id, &self.name) {
            (Some(id), _) => Name::Id(id),
            (None, name) => Name::Name(name.as_deref().unwrap_or_default()),
        }
    }

    pub(super) fn new_name(&self) -> Option<&String> {
        self.name.as_ref().filter(|_| self.id.is_some())
    }
}

#[derive(clap::Args)]
struct PolicyArgs {
    /// Description of the policy
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Rules in HCL or JSON; `-` reads them from standard input, `@FILE` from a file
    #[arg(long)]
    rules: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) fn run(args: &Args) -> Result {
    match &args.command {
        Command::List { common } => POLICY.list(common),
        Command::Read { name, common } => POLICY.read(common, &name.name()),
        Command::Delete { name, common } => POLICY.delete(common, &name.name()),
        Command::Create { name, fields } => {
            let mut entry = fields.entry()?;
            add_text(&mut entry, "Name", Some(name));
            POLICY.create(&fields.common, &fields.common.api.open()?, &entry)
        }
        Command::Update { name, fields } => {
            let mut changes = fields.entry()?;
            add_text(&mut changes, "Name", name.new_name());
            POLICY.update(&fields.common, &fields.common.api.open()?, &name.name(), changes)
        }
    }
}

impl PolicyArgs {
    fn entry(&self) -> Result<Entry> {
        let mut entry = Entry::new();
        add_text(&mut entry, "Description", self.description.as_ref());
        let rules = self.rules.as_deref().map(rules).transpose()?;
        add_text(&mut entry, "Rules", rules.as_ref());
        Ok(entry)
    }
}

fn rules(given: &str) -> Result<String> {
    let usage = |error: anyhow::Error| CliError::usage(error.context("--rules"));
    let bytes = read_value(given, limits::HTTP_BODY).map_err(|failure| usage(failure.error))?;
    let text = decode_text(&bytes).ok_or_else(|| usage(anyhow!("that is not text")))?;
    Ok(text.into_owned())
}
