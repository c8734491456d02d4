//! `remora acl token`: the secrets that clients authenticate with.

use crate::cli::Result;
use crate::cli::api::Api;
use crate::cli::output::CommonArgs;

use super::entries::{self, Entry, Kind, Name};
use super::links::{LinkArgs, add_list, add_text, named};

const TOKEN: Kind = Kind {
    name: "token",
    list: "tokens",
    id: "AccessorID",
    columns: &["AccessorID", "Description", "Policies", "Roles", "ExpirationTime"],
};

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List the tokens, without their secrets
    List {
        #[command(flatten)]
        common: CommonArgs,
    },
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
struct TokenName {
    /// Accessor ID of the token, or a prefix of it
    #[arg(long, value_name = "ID")]
    accessor_id: Option<String>,
    /// The token that this command itself uses
    #[arg(long = "self")]
    own: bool,
}

#[derive(clap::Args)]
struct TokenArgs {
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

pub(super) fn run(args: &Args) -> Result {
    match &args.command {
        Command::List { common } => TOKEN.list(common),
        Command::Read { token, common } => {
            // Without an ID, `--self` was given.
            let id = token.accessor_id.as_deref();
            match id {
                Some(id) => TOKEN.read(common, &Name::Id(id)),
                None => read_self(common),
            }
        }
        Command::Create { accessor, secret, expires_ttl, fields } => {
            let api = fields.common.api.open()?;
            let mut entry = fields.entry(&api)?;
            add_text(&mut entry, "AccessorID", accessor.as_ref());
            add_text(&mut entry, "SecretID", secret.as_ref());
            add_text(&mut entry, "ExpirationTTL", expires_ttl.as_ref());
            TOKEN.create(&fields.common, &api, &entry)
        }
        Command::Update { accessor_id, fields } => {
            let api = fields.common.api.open()?;
            let changes = fields.entry(&api)?;
            TOKEN.update(&fields.common, &api, &Name::Id(accessor_id), changes)
        }
        Command::Clone { accessor_id, description, common } => {
            clone(common, accessor_id, description.as_ref())
        }
        Command::Delete { accessor_id, common } => TOKEN.delete(common, &Name::Id(accessor_id)),
    }
}

fn read_self(common: &CommonArgs) -> Result {
    let reply = common.api.open()?.get("/v1/acl/token/self")?.success()?;
    entries::show(common, &reply.json()?)
}

fn clone(common: &CommonArgs, accessor: &str, description: Option<&String>) -> Result {
    let api = common.api.open()?;
    let id = TOKEN.id_of(&TOKEN.find(&api, &Name::Id(accessor))?);
    let mut changes = Entry::new();
    add_text(&mut changes, "Description", description);
    let reply = api.put(&format!("/v1/acl/token/{id}/clone"), serde_json::to_vec(&changes)?)?;
    entries::show(common, &reply.success()?.json()?)
}

impl TokenArgs {
    fn entry(&self, api: &Api) -> Result<Entry> {
        let mut entry = Entry::new();
        add_text(&mut entry, "Description", self.description.as_ref());
        add_list(&mut entry, "Roles", named(&self.role_name, &self.role_id));
        self.links.add_to(&mut entry, api)?;
        Ok(entry)
    }
}
