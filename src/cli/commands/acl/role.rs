//! `remora acl role`: manages roles, which are named sets of policies and identities.

use remora_client::{Client, Object, ObjectKind};

use super::entries::Kind;
use super::links::{LinkArgs, add_text};
use super::named::Fields;
use crate::cli::Result;
use crate::cli::connection::ApiArgs;

#[derive(clap::Args)]
pub(super) struct RoleArgs {
    /// Description of the role
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    #[command(flatten)]
    links: LinkArgs,
}

impl Fields for RoleArgs {
    const KIND: Kind =
        Kind { object: ObjectKind::Role, columns: &["Name", "ID", "Policies", "Description"] };
    const READ_HELP: &'static str = "Show a role";
    const UPDATE_HELP: &'static str = "Change a role; a list that is given replaces the old one";

    async fn prepare(&self, api: &ApiArgs) -> Result<(Client, Object)> {
        let api = api.open()?;
        let mut entry = Object::new();
        add_text(&mut entry, "Description", self.description.as_ref());
        self.links.add_to(&mut entry, &api).await?;
        Ok((api, entry))
    }
}
