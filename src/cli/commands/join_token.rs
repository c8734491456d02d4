//! `remora join-token`: creates, lists and retires join tokens.

use std::time::Duration;

use anyhow::anyhow;

use remora_admin_api::{JoinTokenRequest, JoinTokenSummary};
use remora_identity::{JoinToken, OfflineTokens};
use remora_model::{Folded, Role, TokenId};
use remora_text::lists::abbreviate;
use remora_text::units::human_duration;

use crate::cli::console::output::{self, CommonArgs};
use crate::cli::{CliError, Result};

/// Maximum number of members in a row of the table. `--json` has all.
const MAX_LISTED_MEMBERS: usize = 5;

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(in crate::cli) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Name that `list` shows, such as the token's purpose
    #[arg(long, value_name = "NAME", conflicts_with = "offline")]
    name: Option<String>,
    /// Role of the agents that can join with the token
    #[arg(long, value_enum, default_value = "edge")]
    role: RoleArg,
    /// How long the token is valid, such as 24h [default: 24h for servers, no expiry for others]
    #[arg(long, value_name = "TIME", value_parser = crate::cli::flags::duration_text, conflicts_with = "offline")]
    ttl: Option<String>,
    /// How many agents can join with the token [default: 1 for servers, any number for others]
    #[arg(long, value_name = "N", conflicts_with = "offline")]
    uses: Option<u64>,
    /// ACL policy of the edges or relays that join with the token: they replicate only what their
    /// policies let them read, and register only what those let them write; may be repeated
    #[arg(long = "policy", value_name = "NAME", conflicts_with = "offline")]
    policies: Vec<String>,
    /// Let the edges or relays read everything, and register any service unless --service is given.
    /// If ACLs deny by default, this or --policy is required
    #[arg(long, conflicts_with_all = ["policies", "offline"])]
    all_rights: bool,
    /// Limit the edges that join with the token to registering this service; may be repeated
    #[arg(long = "service", value_name = "NAME", conflicts_with = "offline")]
    services: Vec<String>,
    /// Create the first tokens before there is a cluster: one for servers and one for edges, with
    /// --role relay also one for relays
    #[arg(long)]
    offline: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// The value of `--role`. Doc comments on its variants would appear in the help text.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum RoleArg {
    Edge,
    Relay,
    Server,
}

impl From<RoleArg> for Role {
    fn from(arg: RoleArg) -> Role {
        match arg {
            RoleArg::Edge => Role::Edge,
            RoleArg::Relay => Role::Relay,
            RoleArg::Server => Role::Server,
        }
    }
}

#[derive(clap::Subcommand)]
enum Command {
    /// List the tokens and their members, without their secrets
    List(CommonArgs),
    /// Retire a token: no agent can join with it any more
    Retire {
        /// ID of the token: its fourth part
        id: String,
        #[command(flatten)]
        common: CommonArgs,
    },
}

pub(super) async fn run(args: &Args) -> Result {
    match &args.command {
        Some(Command::List(common)) => list(common).await,
        Some(Command::Retire { id, common }) => retire(common, id).await,
        None if args.offline => offline(args),
        None => create(args).await,
    }
}

async fn create(args: &Args) -> Result {
    let request = JoinTokenRequest {
        role: args.role.into(),
        ttl: args.ttl.clone(),
        uses: args.uses,
        policies: Some(args.policies.clone()).filter(|names| !names.is_empty()),
        services: Some(args.services.clone()).filter(|names| !names.is_empty()),
        all_rights: args.all_rights,
        name: args.name.clone(),
        server: None,
    };
    let created = args.common.api.open()?.create_join_token(&request).await?;
    if created.name != args.name {
        note!("remora: warning: the token has no name, because some agents run an older release");
    }
    args.common.output.print(&created, &created.token)
}

fn offline(args: &Args) -> Result {
    let OfflineTokens { server, edge, relay } = OfflineTokens::generate()?;
    let selected: Vec<&JoinToken> = if args.role == RoleArg::Relay {
        vec![&server, &edge, &relay]
    } else {
        vec![&server, &edge]
    };
    if args.common.output.json {
        let token = |token: &JoinToken| (token.role().as_str(), token.reveal().to_string());
        let tokens: std::collections::BTreeMap<_, _> = selected.into_iter().map(token).collect();
        return output::print_json(&tokens);
    }
    selected.into_iter().try_for_each(|token| output::print(&token.reveal()))
}

async fn list(common: &CommonArgs) -> Result {
    let tokens = common.api.open()?.join_tokens().await?;
    let titles = [
        "ID",
        "NAME",
        "ROLE",
        "EXPIRES",
        "USES LEFT",
        "CREATED",
        "POLICIES",
        "SERVICES",
        "MEMBERS",
    ];
    common.output.print(&tokens, &output::table(titles, tokens.iter().map(row).collect()))
}

fn row(row: &JoinTokenSummary) -> [String; 9] {
    let expires = match row.expires_in_s {
        None => "never".to_owned(),
        Some(0) => "expired".to_owned(),
        Some(s) => format!("in {}", human_duration(Duration::from_secs(s))),
    };
    let uses = row.uses_left.map_or("any".to_owned(), |left| left.to_string());
    let made = match (row.founding, row.offline) {
        (true, _) => "offline, bootstrapped the cluster",
        (false, true) => "offline",
        (false, false) => "online",
    };
    let services = match &row.services {
        None if row.registers_by_policy => "(by policy)".to_owned(),
        None => "(any)".to_owned(),
        Some(names) if names.is_empty() => "(none)".to_owned(),
        Some(names) => names.iter().map(Folded::as_str).collect::<Vec<_>>().join(" "),
    };
    let role = row.role.as_str().to_owned();
    let name = row.name.clone().unwrap_or_default();
    let policies = row.policies.join(" ");
    let members = abbreviate(&row.members, MAX_LISTED_MEMBERS, " ");
    [row.id.clone(), name, role, expires, uses, made.to_owned(), policies, services, members]
}

async fn retire(common: &CommonArgs, text: &str) -> Result {
    // A whole token is reduced to its id, so that its secret is never sent.
    let id = TokenId::parse(text.trim())
        .or_else(|| JoinToken::parse(text).ok().map(|token| token.id()))
        .ok_or_else(|| {
            CliError::usage(anyhow!("a token's id has 16 hex digits: the fourth part of the token"))
        })?;
    let response = common.api.open()?.retire_join_token(id).await?;
    let mut report =
        format!("retired join token {id}; agents that have joined with it stay members");
    if response.founding_key_ended {
        report +=
            "\nthe bootstrap key is retired: no agent can join with an offline token any more";
    }
    common.output.print(&response, &report)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_shows_expiry_and_remaining_uses() {
        let listed = |json: &str| row(&serde_json::from_str(json).expect("a row")).join("|");
        assert_eq!(
            listed(
                r#"{"id": "0123456789abcdef", "role": "edge", "expires_in_s": null,
                    "uses_left": null, "offline": true, "founding": false}"#
            ),
            "0123456789abcdef||edge|never|any|offline||(any)|"
        );
        assert_eq!(
            listed(
                r#"{"id": "1", "role": "server", "expires_in_s": 3660, "uses_left": 2,
                    "offline": true, "founding": true}"#
            ),
            "1||server|in 1h 1m|2|offline, bootstrapped the cluster||(any)|"
        );
        let over = r#"{"id": "1", "role": "relay", "expires_in_s": 0, "uses_left": 0,
                       "offline": false, "founding": false, "policies": ["web", "db"],
                       "services": ["api", "web"], "name": "shop",
                       "members": ["a", "b", "c", "d", "e", "f", "g"]}"#;
        assert_eq!(
            listed(over),
            "1|shop|relay|expired|0|online|web db|api web|a b c d e and 2 more"
        );
    }
}
