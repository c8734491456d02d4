//! `remora acl token`: the secrets that clients authenticate with.

use remora_client::{Client, Object, ObjectKind};

use super::entries::{self, Kind, Name};
use super::links::{LinkArgs, add_list, add_text, named};
use crate::cli::Result;
use crate::cli::console::output::CommonArgs;

const TOKEN: Kind = Kind {
    object: ObjectKind::Token,
    columns: &["AccessorID", "Description", "Policies", "Roles", "ExpirationTime"],
};

#[derive(clap::Subcommand)]
pub(super) enum Command {
    /// List the tokens, without their secrets
    List(CommonArgs),
    /// Show a token with its secret
    Read {
        #[command(flatten)]
        token: TokenName,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Create a token
    Create {
        /// Accessor ID of the token [default: a random one]
        #[arg(long, value_name = "ID")]
        accessor: Option<String>,
        /// Secret of the token, a UUID [default: a random one]
        #[arg(long, value_name = "ID")]
        secret: Option<String>,
        /// How long the token is valid, such as 8h [default: no expiry]
        #[arg(long, value_name = "TIME", value_parser = crate::cli::flags::duration_text)]
        expires_ttl: Option<String>,
        #[command(flatten)]
        fields: TokenArgs,
    },
    /// Change a token; a list that is given replaces the old one
    Update {
        /// Accessor ID of the token, or a prefix of it
        #[arg(long, value_name = "ID")]
        accessor_id: String,
        #[command(flatten)]
        fields: TokenArgs,
    },
    /// Create a token with the same permissions as another
    Clone {
        /// Accessor ID of the other token, or a prefix of it
        #[arg(long, value_name = "ID")]
        accessor_id: String,
        /// Description of the new token [default: that of the other token]
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Delete a token; requests with its secret fail from then on
    Delete {
        /// Accessor ID of the token, or a prefix of it
        #[arg(long, value_name = "ID")]
        accessor_id: String,
        #[command(flatten)]
        common: CommonArgs,
    },
}

#[derive(clap::Args)]
#[group(required = true, multiple = false)]
pub(super) struct TokenName {
    /// Accessor ID of the token, or a prefix of it
    #[arg(long, value_name = "ID")]
    accessor_id: Option<String>,
    /// The token that this command itself uses
    #[arg(long = "self")]
    own: bool,
}

#[derive(clap::Args)]
pub(super) struct TokenArgs {
    /// Description of the token
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Name of a role; may be repeated
    #[arg(long, value_name = "NAME")]
    role_name: Vec<String>,
    /// ID of a role; may be repeated
    #[arg(long, value_name = "ID")]
    role_id: Vec<String>,
    #[command(flatten)]
    links: LinkArgs,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(command: &Command) -> Result {
    match command {
        Command::List(common) => TOKEN.list(common).await,
        Command::Read { token, common } => {
            // Without an ID, `--self` was given.
            match &token.accessor_id {
                Some(id) => TOKEN.read(common, &Name::Id(id)).await,
                None => entries::show(common, &common.api.open()?.own_token().await?),
            }
        }
        Command::Create { accessor, secret, expires_ttl, fields } => {
            let api = fields.common.api.open()?;
            let mut entry = fields.entry(&api).await?;
            add_text(&mut entry, "AccessorID", accessor.as_ref());
            add_text(&mut entry, "SecretID", secret.as_ref());
            add_text(&mut entry, "ExpirationTTL", expires_ttl.as_ref());
            TOKEN.create(&fields.common, &api, &entry).await
        }
        Command::Update { accessor_id, fields } => {
            let api = fields.common.api.open()?;
            let changes = fields.entry(&api).await?;
            TOKEN.update(&fields.common, &api, &Name::Id(accessor_id), changes).await
        }
        Command::Clone { accessor_id, description, common } => {
            clone(common, accessor_id, description.as_ref()).await
        }
        Command::Delete { accessor_id, common } => {
            TOKEN.delete(common, &Name::Id(accessor_id)).await
        }
    }
}

async fn clone(common: &CommonArgs, accessor: &str, description: Option<&String>) -> Result {
    let api = common.api.open()?;
    let id = TOKEN.id_of(&TOKEN.find(&api, &Name::Id(accessor)).await?);
    let mut changes = Object::new();
    add_text(&mut changes, "Description", description);
    entries::show(common, &api.clone_token(&id, &changes).await?)
}

impl TokenArgs {
    async fn entry(&self, api: &Client) -> Result<Object> {
        let mut entry = Object::new();
        add_text(&mut entry, "Description", self.description.as_ref());
        add_list(&mut entry, "Roles", named(&self.role_name, &self.role_id));
        self.links.add_to(&mut entry, api).await?;
        Ok(entry)
    }
}
