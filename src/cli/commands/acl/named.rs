//! The subcommands for the kinds of entries that have a name: policies and roles.

use remora_client::{Client, Object};

use super::entries::{Kind, Name};
use super::links::add_text;
use crate::cli::Result;
use crate::cli::connection::ApiArgs;
use crate::cli::console::output::CommonArgs;

/// The flags with which `create` and `update` set the fields of one kind of entry.
pub(super) trait Fields: clap::Args {
    const KIND: Kind;
    const READ_HELP: &'static str;
    const UPDATE_HELP: &'static str;

    /// Opens the API, and returns it with the fields that were given.
    async fn prepare(&self, api: &ApiArgs) -> Result<(Client, Object)>;
}

#[derive(clap::Subcommand)]
pub(super) enum Command<F: Fields> {
    #[command(about = format!("List the {}", F::KIND.plural()))]
    List(CommonArgs),
    #[command(about = F::READ_HELP)]
    Read {
        #[command(flatten)]
        name: NameArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    #[command(about = format!("Create a {}", F::KIND.name()))]
    Create {
        #[arg(long, help = format!("Name of the {}", F::KIND.name()))]
        name: String,
        #[command(flatten)]
        fields: F,
        #[command(flatten)]
        common: CommonArgs,
    },
    #[command(about = F::UPDATE_HELP)]
    Update {
        #[command(flatten)]
        name: NameArgs,
        #[command(flatten)]
        fields: F,
        #[command(flatten)]
        common: CommonArgs,
    },
    #[command(
        about = format!("Delete a {}; tokens that have it lose its permissions", F::KIND.name())
    )]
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
    fn name(&self) -> Name<'_> {
        match (&self.id, &self.name) {
            (Some(id), _) => Name::Id(id),
            (None, name) => Name::Name(name.as_deref().unwrap_or_default()),
        }
    }

    fn new_name(&self) -> Option<&String> {
        self.name.as_ref().filter(|_| self.id.is_some())
    }
}

pub(super) async fn run<F: Fields>(command: &Command<F>) -> Result {
    match command {
        Command::List(common) => F::KIND.list(common).await,
        Command::Read { name, common } => F::KIND.read(common, &name.name()).await,
        Command::Delete { name, common } => F::KIND.delete(common, &name.name()).await,
        Command::Create { name, fields, common } => {
            let (api, mut entry) = fields.prepare(&common.api).await?;
            add_text(&mut entry, "Name", Some(name));
            F::KIND.create(common, &api, &entry).await
        }
        Command::Update { name, fields, common } => {
            let (api, mut changes) = fields.prepare(&common.api).await?;
            add_text(&mut changes, "Name", name.new_name());
            F::KIND.update(common, &api, &name.name(), changes).await
        }
    }
}
