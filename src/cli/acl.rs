//! `remora acl`: enables, disables and bootstraps ACLs, and manages tokens, policies and roles.

mod entries;
mod links;
mod named;
mod policy;
mod role;
mod token;

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use remora_cluster::AclReset;
use remora_text::units::count;

use super::Result;
use super::api::Reply;
use super::output::{self, CommonArgs};

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Require a token with permission for every request, at every agent
    Enable {
        /// Policy that applies if no rule matches
        #[arg(long, value_name = "POLICY", value_parser = ["deny", "allow"], default_value = "deny")]
        default_policy: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Stop requiring tokens; tokens and policies are kept
    Disable {
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Create another management token, on the machine of a server, if the first one is lost
    Reset {
        /// Data directory of the server at --http-addr
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Create the first management token; works only once
    Bootstrap {
        #[command(flatten)]
        common: CommonArgs,
    },
    /// List, read, create, update and delete ACL tokens
    Token(token::Args),
    /// List, read, create, update and delete policies: what a token may do
    Policy(named::Args<policy::PolicyArgs>),
    /// List, read, create, update and delete roles: named sets of policies
    Role(named::Args<role::RoleArgs>),
}

#[derive(Deserialize)]
struct AclStatus {
    enabled: bool,
    default_policy: String,
    bootstrapped: bool,
    tokens: usize,
    policies: usize,
    roles: usize,
}

#[derive(Deserialize)]
struct BootstrapToken {
    #[serde(rename = "AccessorID")]
    accessor: String,
    #[serde(rename = "SecretID")]
    secret: String,
}

pub(super) fn run(args: &Args) -> Result {
    match &args.command {
        None => {
            let reply = args.common.api.open()?.get("/admin/acl")?.success()?;
            print_status(&args.common, &reply)
        }
        Some(Command::Enable { default_policy, common }) => enable(common, default_policy),
        Some(Command::Disable { common }) => set_mode(common, &json!({ "enabled": false })),
        Some(Command::Bootstrap { common }) => print_token(common, bootstrap(common, Vec::new())?),
        Some(Command::Reset { data_dir, common }) => reset(common, data_dir),
        Some(Command::Token(args)) => token::run(args),
        Some(Command::Policy(args)) => named::run(args),
        Some(Command::Role(args)) => named::run(args),
    }
}

/// Enables ACLs, and says so if that replaces the default policy of ACLs that were enabled already.
fn enable(common: &CommonArgs, policy: &str) -> Result {
    let before = common.api.open()?.get("/admin/acl")?.json::<AclStatus>().ok();
    set_mode(common, &json!({ "enabled": true, "default_policy": policy }))?;
    if let Some(before) = before.filter(|acl| acl.enabled && acl.default_policy != policy) {
        note!("the default policy was changed from {} to {policy}", before.default_policy);
    }
    Ok(())
}

fn set_mode(common: &CommonArgs, body: &Value) -> Result {
    let reply = common.api.open()?.post("/admin/acl", serde_json::to_vec(body)?)?.success()?;
    print_status(common, &reply)
}

fn print_status(common: &CommonArgs, reply: &Reply) -> Result {
    if common.output.json {
        return output::print_json(&reply.json::<Value>()?);
    }
    let AclStatus { enabled, default_policy, bootstrapped, tokens, policies, roles } =
        reply.json()?;
    if !enabled {
        return output::print("ACLs are disabled: requests need no token");
    }
    output::print(&format!("ACLs are enabled; default policy: {default_policy}"))?;
    let counts = [count(tokens, "token"), count(policies, "policy"), count(roles, "role")];
    output::print(&counts.join(", "))?;
    if !bootstrapped {
        output::print("ACLs are not bootstrapped yet: run `remora acl bootstrap`")?;
    }
    Ok(())
}

/// Writes a random secret into the server's data directory, and bootstraps with that secret.
/// Knowing the secret proves access to the directory.
fn reset(common: &CommonArgs, data_dir: &Path) -> Result {
    let secret = uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string();
    let body = serde_json::to_vec(&json!({ "BootstrapSecret": secret }))?;
    let reset = AclReset::leave(data_dir, &secret)?;
    let done = bootstrap(common, body).and_then(|reply| {
        if reply.status == StatusCode::FORBIDDEN {
            let why = anyhow!(
                "the agent did not find the reset file: --http-addr must be the address of the \
                 server that uses {}",
                data_dir.display()
            );
            return Err(why.into());
        }
        print_token(common, reply)
    });
    reset.remove()?;
    done
}

fn bootstrap(common: &CommonArgs, body: Vec<u8>) -> Result<Reply> {
    common.api.open()?.put("/v1/acl/bootstrap", body)
}

fn print_token(common: &CommonArgs, reply: Reply) -> Result {
    let reply = reply.success()?;
    if common.output.json {
        return output::print_json(&reply.json::<Value>()?);
    }
    let BootstrapToken { accessor, secret } = reply.json()?;
    output::print(&format!("AccessorID: {accessor}"))?;
    output::print(&format!("SecretID:   {secret}"))
}
