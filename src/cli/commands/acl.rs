//! `remora acl`: enables, disables and bootstraps ACLs, and manages tokens, policies and roles.

mod entries;
mod links;
mod named;
mod policy;
pub(super) mod presets;
mod role;
mod token;

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use http::StatusCode;

use remora_admin_api::{AclRequest, AclSettings, DefaultPolicyParam};
use remora_client::{Document, NewToken};
use remora_cluster::AclReset;
use remora_text::units::count;

use super::setup::rotate_token;
use crate::cli::console::output::{self, CommonArgs};
use crate::cli::{CliError, Result};

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(in crate::cli) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Require a token with permission for every request, at every agent
    Enable {
        /// Policy that applies if no rule matches [default: deny]
        #[arg(long, value_name = "POLICY", value_parser = ["deny", "allow"])]
        default_policy: Option<String>,
        /// Require the level `list` to list keys, like Consul's enable_key_list_policy [default: unchanged]
        #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
        key_list_policy: Option<bool>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Stop requiring tokens; tokens and policies are kept
    Disable(CommonArgs),
    /// Create another management token, on the machine of a server, if the first one is lost
    Reset {
        /// Data directory of the server at --http-addr
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Create the first management token; works only once
    Bootstrap(CommonArgs),
    /// Replace the management token of a cluster of `remora init`; repeat it if it is interrupted
    Rotate(rotate_token::Args),
    /// List, read, create, update and delete ACL tokens
    #[command(subcommand)]
    Token(token::Command),
    /// List, read, create, update and delete policies: what a token may do
    #[command(subcommand)]
    Policy(named::Command<policy::PolicyArgs>),
    /// List, read, create, update and delete roles: named sets of policies
    #[command(subcommand)]
    Role(named::Command<role::RoleArgs>),
}

pub(super) async fn run(args: &Args) -> Result {
    match &args.command {
        None => print_status(&args.common, &args.common.api.open()?.acl_settings().await?),
        Some(Command::Enable { default_policy, key_list_policy, common }) => {
            enable(common, default_policy.as_deref(), *key_list_policy).await
        }
        Some(Command::Disable(common)) => {
            let default_policy = DefaultPolicyParam::Deny;
            let request = AclRequest { enabled: false, default_policy, key_list_policy: None };
            set_mode(common, request).await
        }
        Some(Command::Bootstrap(common)) => {
            print_token(common, &common.api.open()?.bootstrap_acls(None).await?)
        }
        Some(Command::Reset { data_dir, common }) => reset(common, data_dir).await,
        Some(Command::Rotate(args)) => rotate_token::run(args).await,
        Some(Command::Token(args)) => token::run(args).await,
        Some(Command::Policy(args)) => named::run(args).await,
        Some(Command::Role(args)) => named::run(args).await,
    }
}

/// Enables ACLs, and says so if that replaces the default policy of ACLs that were enabled already.
async fn enable(
    common: &CommonArgs,
    policy: Option<&str>,
    key_list_policy: Option<bool>,
) -> Result {
    let before = common.api.open()?.acl_settings().await.ok().filter(|acl| acl.enabled);
    let allows = before.as_ref().is_some_and(|acl| acl.default_policy == "allow");
    // Either guess would do harm: `deny` locks clients out, and `allow` leaves the cluster open.
    if allows && policy.is_none() && key_list_policy.is_some() {
        let why = "the default policy is allow: add --default-policy allow to keep it, or deny";
        return Err(CliError::usage(anyhow!(why)));
    }
    let policy = policy.unwrap_or("deny");
    let default_policy =
        if policy == "allow" { DefaultPolicyParam::Allow } else { DefaultPolicyParam::Deny };
    set_mode(common, AclRequest { enabled: true, default_policy, key_list_policy }).await?;
    if let Some(before) = before.as_ref().filter(|acl| acl.default_policy != policy) {
        note!("the default policy was changed from {} to {policy}", before.default_policy);
    }
    Ok(())
}

async fn set_mode(common: &CommonArgs, request: AclRequest) -> Result {
    print_status(common, &common.api.open()?.set_acl_settings(&request).await?)
}

fn print_status(common: &CommonArgs, settings: &Document<AclSettings>) -> Result {
    if common.output.json || !settings.enabled {
        return common.output.print(settings, "ACLs are disabled: requests need no token");
    }
    let AclSettings { default_policy, bootstrapped, tokens, policies, roles, .. } = &settings.value;
    output::print(&format!("ACLs are enabled; default policy: {default_policy}"))?;
    let counts = [count(tokens, "token"), count(policies, "policy"), count(roles, "role")];
    output::print(&counts.join(", "))?;
    if settings.key_list_policy {
        output::print("listing keys needs the level `list`")?;
    }
    if !bootstrapped {
        output::print("ACLs are not bootstrapped yet: run `remora acl bootstrap`")?;
    }
    Ok(())
}

/// Writes a random secret into the server's data directory, and bootstraps with that secret.
/// Knowing the secret proves access to the directory.
async fn reset(common: &CommonArgs, data_dir: &Path) -> Result {
    let secret = uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string();
    let api = common.api.open()?;
    let reset = AclReset::leave(data_dir, &secret)?;
    let done = match api.bootstrap_acls(Some(&secret)).await {
        Ok(token) => print_token(common, &token),
        Err(error) if error.has_status(StatusCode::FORBIDDEN) => Err(CliError::from(anyhow!(
            "the agent did not find the reset file: --http-addr must be the address of the server \
             that uses {}",
            data_dir.display()
        ))),
        Err(error) => Err(error.into()),
    };
    reset.remove()?;
    done
}

fn print_token(common: &CommonArgs, token: &Document<NewToken>) -> Result {
    let NewToken { accessor, secret } = &token.value;
    common.output.print(token, &format!("AccessorID: {accessor}\nSecretID:   {secret}"))
}
