//! `remora acl role`: manages roles, which are named sets of policies and identities.

use super::entries::{Entry, Kind};
use super::links::{LinkArgs, add_text};
use super::named::Fields;
use crate::cli::Result;
use crate::cli::api::Api;
use crate::cli::output::CommonArgs;

#[derive(clap::Args)]
pub(super) struct RoleArgs {
    /// Description of the role
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    #[command(flatten)]
    links: LinkArgs,
    #[command(flatten)]
    common: CommonArgs,
}

impl Fields for RoleArgs {
    const KIND: Kind = Kind {
        name: "role",
        list: "roles",
        id: "ID",
        columns: &["Name", "ID", "Policies", "Description"],
    };
    const READ_HELP: &'static str = "Show a role";
    const UPDATE_HELP: &'static str = "Change a role; a list that is given replaces the old one";

    fn common(&self) -> &CommonArgs {
        &self.common
    }

    fn prepare(&self) -> Result<(Api, Entry)> {
        let api = self.common.api.open()?;
        let mut entry = Entry::new();
        add_text(&mut entry, "Description", self.description.as_ref());
        self.links.add_to(&mut entry, &api)?;
        Ok((api, entry))
    }
}
