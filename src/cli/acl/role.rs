//! `remora acl role`: manages roles, which are named sets of policies and identities.

use crate::cli::Result;
use crate::cli::output::CommonArgs;

use super::entries::{Entry, Kind};
use super::links::{LinkArgs, add_text};
use super::policy::NameArgs;

const ROLE: Kind = Kind {
    name: "role",
    list: "roles",
    id: "ID",
    columns: &["Name", "ID", "Policies", "Description"],
};

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List the roles
    List {
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show a role
    Read {
        #[command(flatten)]
        name: NameArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Create a role
    Create {
        /// Name of the role
        #[arg(long)]
        name: String,
        #[command(flatten)]
        fields: RoleArgs,
    },
    /// Change a role; a list that is given replaces the old one
    Update {
        #[command(flatten)]
        name: NameArgs,
        #[command(flatten)]
        fields: RoleArgs,
    },
    /// Delete a role; tokens that have it lose its permissions
    Delete {
        #[command(flatten)]
        name: NameArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
}

#[derive(clap::Args)]
struct RoleArgs {
    /// Description of the role
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    #[command(flatten)]
    links: LinkArgs,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) fn run(args: &Args) -> Result {
    match &args.command {
        Command::List { common } => ROLE.list(common),
        Command::Read { name, common } => ROLE.read(common, &name.name()),
        Command::Delete { name, common } => ROLE.delete(common, &name.name()),
        Command::Create { name, fields } => {
            let api = fields.common.api.open()?;
            let mut entry = fields.entry(&api)?;
            add_text(&mut entry, "Name", Some(name));
            ROLE.create(&fields.common, &api, &entry)
        }
        Command::Update { name, fields } => {
            let api = fields.common.api.open()?;
            let mut changes = fields.entry(&api)?;
            add_text(&mut changes, "Name", name.new_name());
            ROLE.update(&fields.common, &api, &name.name(), changes)
        }
    }
}

impl RoleArgs {
    fn entry(&self, api: &crate::cli::api::Api) -> Result<Entry> {
        let mut entry = Entry::new();
        add_text(&mut entry, "Description", self.description.as_ref());
        self.links.add_to(&mut entry, api)?;
        Ok(entry)
    }
}
