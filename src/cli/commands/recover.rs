//! `remora recover`: makes a surviving server, or one of a backup, the only server.

use std::io::{self, BufRead as _, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use futures::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;

use remora_cluster::ForceRecovery;
use remora_identity::CertificateAuthority;
use remora_model::DEFAULT_PEER_PORT;
use remora_state::{BackupHead, State};
use remora_text::units::count;

use super::snapshot::read_backup;
use crate::cli::console::output;
use crate::cli::{CliError, Result, data_dir_owner};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Data directory of the stopped survivor with the highest term, then the highest entry
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// After the loss of all servers: backup to fill the empty data directory from
    #[arg(long, value_name = "FILE", requires_all = ["key", "node"])]
    backup: Option<PathBuf>,
    /// The servers' backup key, by default api-ca.key, from when the backup was saved, or a copy of
    /// the file `authority` from a server's data directory
    #[arg(long, value_name = "FILE", requires = "backup")]
    key: Option<PathBuf>,
    /// Server of the backup that this directory is for
    #[arg(long, value_name = "NAME", requires = "backup")]
    node: Option<String>,
    /// Further address at which no server may run, besides the known ones; may be repeated
    #[arg(long, value_name = "HOST:PORT")]
    join: Vec<String>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(args: &Args) -> Result {
    let survivor = match (&args.backup, &args.key, &args.node) {
        (Some(backup), Some(key), Some(node)) => {
            let (head, state) = read_backup(backup)?;
            let backup = Backup { head: &head, state, key, node };
            backup.open(&args.data_dir, &args.join).await?
        }
        _ => open_survivor(args).await?,
    };
    let name = survivor.name.clone();
    complete(survivor, &args.data_dir).await?;
    output::print(&format!(
        "{name} is the only server now. Start its agent. Then move the others' data directories \
         aside, and start each with a new token from `remora servers add` or `join-token --role server`."
    ))
}

/// Makes the server the only one, and leaves its files to the agent's user.
pub(super) async fn complete(survivor: ForceRecovery, data_dir: &Path) -> Result {
    let recovered = survivor.recover().await;
    // A recovery that has failed may have written files, too.
    let returned = data_dir_owner::return_files(data_dir);
    recovered?;
    Ok(returned.with_context(|| {
        let dir = data_dir.display();
        format!("the recovery is done, but the agent's user does not own all files in {dir}")
    })?)
}

async fn open_survivor(args: &Args) -> Result<ForceRecovery> {
    let survivor = ForceRecovery::open(&args.data_dir).map_err(|error| {
        CliError::from(error).with_hint(data_dir_owner::access_hint(&args.data_dir))
    })?;
    output::print(&recovery_warning(&survivor))?;
    if !args.yes && !confirmed(survivor.name.as_str())? {
        return Err(CliError::usage(anyhow!("nothing was changed")));
    }
    require_no_server(survivor.state(), &args.join).await?;
    Ok(survivor)
}

/// A server of a backup, with the key that opens the backup's CA.
pub(super) struct Backup<'a> {
    pub(super) head: &'a BackupHead,
    pub(super) state: State,
    pub(super) key: &'a Path,
    pub(super) node: &'a str,
}

impl Backup<'_> {
    /// Prepares the empty data directory. No server may run at the addresses in `join` either.
    pub(super) async fn open(self, data_dir: &Path, join: &[String]) -> Result<ForceRecovery> {
        let Backup { head, state, key, node } = self;
        let authority = read_authority(key, &head.sealed_authority)
            .with_context(|| format!("the key {}", key.display()))?;
        if !state.identity().root.is_some_and(|root| authority.has_had_root(root)) {
            let key = key.display();
            return Err(anyhow!("the key {key} is of another cluster than the backup").into());
        }
        if ![state.identity().root, state.rotation().next_root()].contains(&Some(authority.root()))
        {
            note!(
                "the backup is older than the last rotation of the agents' CA, so new agents would \
                 accept the old CA. After the recovery, run `remora agent-ca rotate` and `finish` again"
            );
        }
        let server = state.servers().find(|it| it.name.as_str().eq_ignore_ascii_case(node));
        let Some(server) = server.cloned() else {
            let names: Vec<&str> = state.servers().map(|it| it.name.as_str()).collect();
            let names = names.join(", ");
            return Err(anyhow!("the backup has no server {node}, only {names}").into());
        };
        require_no_server(&state, join).await?;
        note!(
            "remora: warning: the tokens, passwords and agents that were revoked after this backup \
             will be valid again: revoke them once more"
        );
        Ok(ForceRecovery::from_backup(data_dir, state, &server, &authority)?)
    }
}

/// Fails if anything listens at the address of a server. Both sides would take writes, and edges
/// prefer a recovered server to the cluster that it came from, and never return.
///
/// An open port suffices, because a server that hangs or has no quorum now may have one later. The
/// survivor's own address counts too: its directory may be a copy.
async fn require_no_server(state: &State, further: &[String]) -> anyhow::Result<()> {
    let known = state.servers().map(|it| (it.peer_addr.to_string(), format!(" ({})", it.name)));
    let addresses = known.chain(further.iter().map(|it| (with_port(it), String::new())));
    let probes = addresses.map(async |(address, name)| {
        let connection = timeout(PROBE_TIMEOUT, TcpStream::connect(&address)).await;
        // An error without a code is the resolver's. A lost server may have lost its name, too.
        if matches!(&connection, Ok(Err(error)) if error.raw_os_error().is_none()) {
            note!("remora: warning: cannot look for a server at {address}, which does not resolve");
        }
        matches!(connection, Ok(Ok(_))).then(|| format!("{address}{name}"))
    });
    let running: Vec<String> = join_all(probes).await.into_iter().flatten().collect();
    anyhow::ensure!(
        running.is_empty(),
        "nothing was changed: a server runs at {}, and a recovery would split the cluster. If `remora \
         status` shows a leader there, you need no recovery: add this server to that cluster. \
         Otherwise stop every server first",
        running.join(", ")
    );
    Ok(())
}

/// Adds the default port to a host, as `cluster.join` does.
fn with_port(address: &str) -> String {
    match address.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, DEFAULT_PEER_PORT).to_string(),
        Err(_) if address.contains(':') => address.to_owned(),
        Err(_) => format!("{address}:{DEFAULT_PEER_PORT}"),
    }
}

fn read_authority(key: &Path, sealed: &[u8]) -> anyhow::Result<CertificateAuthority> {
    if let Ok(authority) = CertificateAuthority::from_bundle(&std::fs::read(key)?) {
        return Ok(authority);
    }
    anyhow::ensure!(
        !sealed.is_empty(),
        "the backup lacks the agents' CA, so this must be an intact copy of a server's file `authority`"
    );
    let bundle = remora_config::read_backup_key(key)?.open(sealed);
    let bundle = bundle.context("the server that saved the backup had another key")?;
    Ok(CertificateAuthority::from_bundle(&bundle)?)
}

fn recovery_warning(survivor: &ForceRecovery) -> String {
    let state = survivor.state();
    let others: Vec<String> = state
        .servers()
        .filter(|member| member.id != survivor.id())
        .map(|member| format!("  {} (id {}, {})", member.name, member.id, member.peer_addr))
        .collect();
    let others = if others.is_empty() { "  none".to_owned() } else { others.join("\n") };
    let applied = state.applied();
    let (name, id, cluster) = (&survivor.name, survivor.id(), state.identity().cluster);
    let keys = count(state.key_count(), "key");
    let uncertain = count(survivor.uncertain_entries(), "entry");
    let voters = count(survivor.voters().len(), "voter");
    format!(
        "This directory belongs to server {name} (id {id}) of cluster {cluster:032x}.\n\
         It has everything up to entry {index} of term {term}: revision {revision}, {keys}.\n\
         It keeps {uncertain} that may never have been committed.\n\
         The cluster had {voters} as far as this server knows.\n\n\
         If several servers remain, compare this output on all of them first. Recover the one with \
         the highest term; among equal terms, the one with the highest entry. A longer log of a \
         lower term can lack acknowledged writes.\n\n\
         Recovering makes {name} the only server. What the others acknowledged and {name} does \
         not have is LOST. These servers are removed, with everything on their nodes:\n{others}\n\n\
         They must never be started with their old data again: two of them might continue as the old \
         cluster beside this one. Recover only where a majority of the servers will not come back.",
        index = applied.index,
        term = applied.term,
        revision = state.revision(),
    )
}

fn confirmed(name: &str) -> Result<bool> {
    print!("Type the name of the server ({name}) to continue: ");
    io::stdout().flush()?;
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line)?;
    Ok(line.trim() == name)
}
