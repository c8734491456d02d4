//! `remora app`: gives an app its policy and join token, and writes the files for its hosts.
//!
//! Each step can be repeated, so a failed run is completed by the next one.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail, ensure};

use remora_admin_api::JoinTokenRequest;
use remora_client::{Client, ObjectKind};
use remora_config::Advertise;
use remora_identity::{JoinToken, digest_of};
use remora_model::{Role, host_of, limits};

use super::app_plan::{Description, Plan, find_exposed};
use super::{
    APP_MARKER, CLUSTER_ID, CONFIG, DIRECTORIES, JOIN_TOKEN, TEMPLATES, install_commands, write,
    write_installer,
};
use crate::cli::commands::acl::presets::policy;
use crate::cli::connection::ApiArgs;
use crate::cli::console::output;
use crate::cli::{CliError, Result};

/// Marks the policies that this command may replace.
const DESCRIPTION: &str = "Managed by `remora app`";

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    app: Description,
    /// YAML file with the keys service, upstream, lookup, keys, template, group and mode, in place of
    /// those arguments. Repeat it for apps that share their hosts
    #[arg(long, short, conflicts_with_all = ["service", "upstream", "lookup", "keys", "template"])]
    file: Vec<PathBuf>,
    /// Show how the rights would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Withdraw the rights that the description no longer has
    #[arg(long)]
    yes: bool,
    /// Directory for the app's hosts [default: app-SERVICE]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Server or relay that the edges join; may be repeated [default: the servers' addresses and names]
    #[arg(long, value_name = "HOST:PORT")]
    join: Vec<String>,
    /// Address at which callers reach the app: an interface such as eth1, an IP address if the app has
    /// one host, or `join` for the one from which each host reaches the cluster
    #[arg(long, value_name = "ADDR", default_value = "join")]
    advertise: String,
    #[command(flatten)]
    api: ApiArgs,
}

pub(in crate::cli) async fn run(args: &Args) -> Result {
    let plan = read_plan(args).map_err(CliError::usage)?;
    let services: Vec<String> = plan.rules.keys().cloned().collect();
    let names: Vec<String> = services.iter().map(|service| format!("app-{service}")).collect();
    let dir = args.dir.clone().unwrap_or_else(|| format!("app-{}", services.join("+")).into());
    let api = args.api.open()?;
    let acls = api.acl_settings().await?;
    if !acls.enabled || acls.default_policy != "deny" {
        let remedy = "run `remora acl enable`, or create a cluster with `remora init`";
        return Err(anyhow!("an app can be limited only if ACLs deny by default: {remedy}").into());
    }
    let mut join = args.join.clone();
    if join.is_empty() {
        let list = api.servers().await?.value;
        join.extend(list.servers.into_iter().map(|server| server.address));
        // Host names also lead to servers that were recovered at new addresses.
        join.extend(list.join.into_iter().filter(|it| host_of(it).parse::<IpAddr>().is_err()));
    }
    let status = api.status().await?;
    let config = plan.config(&status.datacenter, &join, &args.advertise)?;
    plan.check(&config).map_err(CliError::usage)?;
    let has_token = has_token(&api, &dir, &names).await?;
    let mut changes = Vec::new();
    for (name, rules) in names.iter().zip(plan.rules.values()) {
        changes.push(PolicyChange::read(&api, name, rules).await?);
    }
    if args.dry_run || !args.yes && changes.iter().any(PolicyChange::withdraws) {
        changes.iter().try_for_each(|change| change.print("planned"))?;
        let why = anyhow!(
            "nothing was changed: running hosts would lose rights at once. Add --yes to withdraw them"
        );
        return if args.dry_run { Ok(()) } else { Err(why.into()) };
    }
    check_edited_config(&dir, &plan, &config)?;
    claim_dir(&dir, &plan)?;

    for change in &changes {
        change.apply(&api).await?;
    }
    if !has_token {
        let request = JoinTokenRequest {
            name: Some(format!("app-{}", services.join("+")))
                .filter(|name| name.len() <= limits::JOIN_TOKEN_NAME),
            server: None,
            role: Role::Edge,
            ttl: None,
            uses: None,
            policies: Some(names),
            services: Some(services),
            all_rights: false,
        };
        let created = api.create_join_token(&request).await?;
        write(&dir, JOIN_TOKEN, format!("{}\n", created.token))?;
        output::print(&format!("created join token {}", created.id))?;
    }
    for (file, contents) in &plan.sources {
        write(&dir.join(TEMPLATES), file, contents)?;
    }
    write(&dir, CLUSTER_ID, format!("{}\n", status.cluster_id))?;
    write(&dir, DIRECTORIES, plan.directories.iter().cloned().collect::<String>())?;
    write_config(&dir, &config)?;
    output::print(&format!(
        "wrote {}. Install it on each host of the app:\n{}",
        dir.display(),
        install_commands(&dir, "HOST")
    ))
}

fn read_plan(args: &Args) -> anyhow::Result<Plan> {
    args.advertise.parse::<Advertise>().map_err(|why| anyhow!("--advertise: {why}"))?;
    let mut plan = Plan::default();
    if args.file.is_empty() {
        plan.add(&args.app, Path::new(""))?;
    }
    let mut is_access_used = args.file.is_empty();
    for file in &args.file {
        let app: Description = remora_config::parse_as(file, &super::read(file)?)?;
        is_access_used |= !app.has_access();
        plan.add(&app.with_access_of(&args.app), file.parent().unwrap_or(file))
            .with_context(|| file.display().to_string())?;
    }
    ensure!(
        is_access_used || !args.app.has_access(),
        "--group and --mode apply only to files that have neither `group` nor `mode`: edit the file"
    );
    plan.check_access()?;
    Ok(plan)
}

fn read_if_present(path: &Path) -> anyhow::Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Prepares the directory before the cluster is changed. It must be empty, or from an earlier run.
fn claim_dir(dir: &Path, plan: &Plan) -> anyhow::Result<()> {
    let is_used = fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some());
    ensure!(
        !is_used || dir.join(APP_MARKER).exists(),
        "{} has other files: choose another --dir",
        dir.display()
    );
    super::create_dir(dir)?;
    fs::write(dir.join(APP_MARKER), "")
        .with_context(|| format!("cannot write to {}", dir.display()))?;
    super::set_needs_modes(dir, plan.reads_keys)?;
    write(dir, ".gitignore", format!("{JOIN_TOKEN}\n"))?;
    write_installer(dir)
}

/// Returns whether the directory has the app's join token. Any other token is an error.
async fn has_token(api: &Client, dir: &Path, policies: &[String]) -> Result<bool> {
    let path = dir.join(JOIN_TOKEN);
    let Some(text) = read_if_present(&path)? else { return Ok(false) };
    let id = JoinToken::parse(&text).with_context(|| path.display().to_string())?.id().to_string();
    let tokens = api.join_tokens().await?;
    let token = tokens.iter().find(|token| token.id == id);
    if token.is_some_and(|it| BTreeSet::from_iter(&it.policies) == BTreeSet::from_iter(policies)) {
        return Ok(true);
    }
    Err(anyhow!(
        "{} is retired, of another cluster, or not limited to the policy {}: choose another \
         --dir, or delete that file to get a new token",
        path.display(),
        policies.join(" and ")
    )
    .into())
}

/// The stored rules of an app's policy, and the new ones.
struct PolicyChange<'a> {
    name: &'a str,
    id: Option<String>,
    old: String,
    new: &'a str,
}

impl<'a> PolicyChange<'a> {
    async fn read(api: &Client, name: &'a str, new: &'a str) -> Result<PolicyChange<'a>> {
        let stored = api.find_policy(name).await?.unwrap_or_default();
        let id = ObjectKind::Policy.id_of(&stored).map(str::to_owned);
        if id.is_some() && stored.get("Description").is_none_or(|text| text != DESCRIPTION) {
            let why =
                anyhow!("the policy {name} was not created by `remora app`: rename or delete it");
            return Err(why.into());
        }
        let old = stored.get("Rules").and_then(|rules| rules.as_str()).unwrap_or_default();
        Ok(PolicyChange { name, id, old: old.to_owned(), new })
    }

    fn withdraws(&self) -> bool {
        self.old.lines().any(|old| !self.new.lines().any(|new| new == old))
    }

    async fn apply(&self, api: &Client) -> Result {
        let new = policy(self.name, DESCRIPTION, self.new);
        self.print(match &self.id {
            None => api.create_object(ObjectKind::Policy, &new).await.map(|_| "created")?,
            Some(_) if self.old == self.new => "kept",
            Some(id) => api.update_object(ObjectKind::Policy, id, &new).await.map(|_| "updated")?,
        })
    }

    fn print(&self, verb: &str) -> Result {
        output::print(&format!("{verb} policy {}:", self.name))?;
        for change in similar::TextDiff::from_lines(self.old.as_str(), self.new).iter_all_changes()
        {
            let rule = remora_text::printable(change.value().trim_end());
            output::print(&format!("  {} {rule}", change.tag()))?;
        }
        Ok(())
    }
}

/// Writes the config, but beside one that a user has edited.
fn write_config(dir: &Path, config: &str) -> anyhow::Result<()> {
    let path = dir.join(CONFIG);
    let old = read_if_present(&path)?.unwrap_or_else(|| with_checksum(""));
    let new = with_checksum(config);
    if !is_edited(&old) {
        return write(dir, CONFIG, new);
    }
    if !is_edit_of(&old, config) {
        write(dir, "remora.yaml.new", new)?;
        note!(
            "remora: warning: {0} was edited and is unchanged: merge {0}.new into it",
            path.display()
        );
    }
    Ok(())
}

/// An edited config is kept, so it may lack the group and mode of the new one, or write further files.
fn check_edited_config(dir: &Path, plan: &Plan, planned: &str) -> anyhow::Result<()> {
    let path = dir.join(CONFIG);
    let Some(text) = read_if_present(&path)?.filter(|text| is_edited(text)) else { return Ok(()) };
    // The installer refuses an invalid config.
    let Ok(config) = remora_config::parse(&path, &text) else { return Ok(()) };
    if plan.reads_keys
        && let Some(file) = find_exposed(&config.templates, &config.files)
    {
        bail!(
            "{} was edited, and lets every user of the host read {}: add the `group` and `mode` of \
             --group or --mode to that entry",
            path.display(),
            file.display()
        );
    }
    // An edit of the planned config is deliberate.
    if !is_edit_of(&text, planned)
        && let Some(file) = plan.find_wider_access(&config.templates)
    {
        write(dir, "remora.yaml.new", with_checksum(planned))?;
        bail!(
            "{0} was edited, and lets others read {1} than --group and --mode do: merge {0}.new into \
             it, with its first line",
            path.display(),
            file.display()
        );
    }
    Ok(())
}

/// Returns whether a config has begun as the generated one, whose checksum is in its first line.
fn is_edit_of(config: &str, generated: &str) -> bool {
    config.lines().next() == with_checksum(generated).lines().next()
}

fn is_edited(config: &str) -> bool {
    let (_, body) = config.split_once('\n').unwrap_or_default();
    config != with_checksum(body)
}

fn with_checksum(config: &str) -> String {
    let checksum = digest_of(config.as_bytes()).to_string();
    format!(
        "# Written by `remora app`, which keeps this file if you edit it. Checksum: {checksum:.16}\n{config}"
    )
}
