//! `remora acl rotate`: replaces the management token in the cluster and in its directory.
//!
//! The plan is stored before the first change, so a second run completes an interrupted one. At any
//! moment, every file of the directory has a valid token.

mod managers;

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use serde_json::json;
use uuid::Uuid;

use remora_access::MANAGEMENT;
use remora_client::{Object, ObjectKind};
use remora_model::bare;

use super::cluster_dir::ClusterDir;
use super::init::{ADMIN, MANAGEMENT_TOKEN};
use super::{install_commands, read, write};
use crate::cli::Result;
use crate::cli::connection::ApiArgs;
use crate::cli::console::output;
use managers::Definitions;

const PLAN: &str = "rotation.json";

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Directory of `remora init`
    #[arg(long, default_value = "cluster")]
    dir: PathBuf,
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Serialize, Deserialize)]
struct Plan {
    secret: String,
    /// The accessors of the tokens that the directory had.
    retired: BTreeSet<String>,
}

pub(in crate::cli) async fn run(args: &Args) -> Result {
    let api = args.api.open()?;
    let members = api.servers().await?.value.servers;
    let ClusterDir { configs, .. } = ClusterDir::open(&args.dir, &api, &members).await?;
    let admin = args.dir.join(ADMIN);
    let dirs: Vec<&Path> = configs.iter().map(|(dir, _)| &**dir).chain([&*admin]).collect();
    let tokens = api.objects(ObjectKind::Token).await?;
    let definitions = Definitions::read(&api).await?;
    let plan = read_or_make_plan(&admin, &dirs, &tokens)?;

    if !tokens.iter().any(|token| text(token, "SecretID") == plan.secret) {
        let token = Object::from_iter([
            ("SecretID".to_owned(), json!(plan.secret)),
            ("Description".to_owned(), json!("Management token of `remora acl rotate`")),
            ("Policies".to_owned(), json!([{ "ID": MANAGEMENT.to_string() }])),
        ]);
        api.create_object(ObjectKind::Token, &token).await?;
    }
    for dir in &dirs {
        write(dir, MANAGEMENT_TOKEN, format!("{}\n", plan.secret))?;
    }
    // A token cannot delete itself.
    let api = args.api.with_token(&plan.secret).open()?;
    for token in tokens.iter().filter(|token| text(token, "SecretID") != plan.secret) {
        let accessor = text(token, "AccessorID");
        if plan.retired.contains(accessor) {
            api.delete_object(ObjectKind::Token, accessor).await?;
            output::print(&format!("deleted the former management token {accessor}"))?;
        } else if definitions.is_management(token) {
            let description = remora_text::printable(text(token, "Description"));
            note!("another management token stays valid: {accessor} {description:?}");
        }
    }
    let path = admin.join(PLAN);
    fs::remove_file(&path).with_context(|| format!("cannot delete {}", path.display()))?;

    let current =
        configs.iter().filter(|(_, config)| members.iter().any(|it| config["node"] == *it.name));
    let installs = current.map(|(dir, config)| {
        // The name of a server with an IP address may not resolve.
        let ip = config["cluster"]["advertise"].as_str().filter(|it| it.parse::<IpAddr>().is_ok());
        install_commands(dir, ip.or(config["http"]["hosts"][0].as_str()).unwrap_or("HOST"))
    });
    output::print(&format!(
        "wrote the new token to {}. Source admin/env again, save a backup, and install it on one \
         server after another:\n{}",
        args.dir.display(),
        installs.collect::<Vec<_>>().join("\n")
    ))
}

fn read_or_make_plan(admin: &Path, dirs: &[&Path], tokens: &[Object]) -> anyhow::Result<Plan> {
    let path = admin.join(PLAN);
    if path.exists() {
        note!("continuing an interrupted rotation");
        return serde_json::from_str(&read(&path)?).with_context(|| path.display().to_string());
    }
    let stored = dirs.iter().filter_map(|dir| read(&dir.join(MANAGEMENT_TOKEN)).ok());
    let stored: Vec<String> = stored.map(|text| bare(&text).to_owned()).collect();
    let retired =
        tokens.iter().filter(|token| stored.iter().any(|it| it == text(token, "SecretID")));
    let retired = retired.map(|token| text(token, "AccessorID").to_owned()).collect();
    let plan = Plan { secret: Uuid::new_v4().to_string(), retired };
    write(admin, PLAN, serde_json::to_vec(&plan)?)?;
    Ok(plan)
}

fn text<'a>(token: &'a Object, field: &str) -> &'a str {
    token.get(field).and_then(|value| value.as_str()).unwrap_or_default()
}
