//! Imports from etcd: loads a snapshot of a running etcd, and compares both sides.
//!
//! A member of etcd sends its own database, however stale. So the import makes a linearizable read
//! first, and refuses a snapshot that is behind it. No acknowledged write is lost silently.

mod bolt;
mod compare;
mod grpc;
mod member;
mod roll_back;
#[cfg(any(test, feature = "fuzzing"))]
pub mod sample;
mod snapshot;
mod upload;

use std::fs::File;
use std::io;

use anyhow::Result;
use zeroize::Zeroizing;

use remora_admin_api::ImportParams;
use remora_client::{Client, UserLogin};
use remora_etcd_proto::AuthUserListRequest;
use remora_lifecycle::disk::in_memory;
use remora_state::{ImportCounts, ImportSummary};
use remora_text::units::count;
use remora_tls::ClientFiles;

use super::report::{Report, omitted};
use crate::consul::has_anonymous_rights;
use crate::{Console, with_hint};
use compare::Baseline;
use upload::upload;

pub use bolt::{Error as SnapshotError, MAGIC_END, has_magic};
pub use roll_back::roll_back;
pub use snapshot::Snapshot;
pub use upload::encode;

pub struct Connection {
    /// URLs without a path.
    pub endpoints: Vec<String>,
    pub files: ClientFiles,
    pub login: Option<Login>,
}

#[derive(Clone)]
pub struct Login {
    pub name: String,
    pub password: Zeroizing<String>,
}

pub async fn import(
    connection: &Connection,
    mut api: Client,
    mut params: ImportParams,
    console: &dyn Console,
) -> Result<Report> {
    let (mut member, snapshot) = member::fetch_snapshot(connection, console).await?;
    let keys = count(snapshot.keys.len(), "key");
    console.note(&format!("read {keys} at revision {} from {}", snapshot.revision, member.url()));

    // The import enables authentication, after which only etcd's users are known to work. That may
    // have happened in an earlier run.
    let login = connection.login.as_ref().filter(|_| snapshot.auth_enabled);
    if !api.has_credentials() {
        use_login(&mut api, login).await;
    }
    let baseline = Baseline::of(&snapshot);
    let is_etcd_open = !snapshot.auth_enabled;
    api.check_may_restore().await?;
    let leaves_catalog_open = !is_etcd_open && stays_open(&api).await?;
    let acls = api.acl_settings().await?.value;
    // A server that reports no feature level rejects the parameter.
    if acls.feature_level.is_some() {
        params.source = member.source_digest(&snapshot, snapshot.revision).await?;
    }
    let summary = upload(&api, snapshot, params, console).await?;
    let mut report = describe(&summary);
    if leaves_catalog_open {
        let why = "anonymous clients may be able to register services, and checks that fetch any URL: \
                   give the catalog's clients tokens, run `remora acl enable`, and leave the \
                   anonymous token without policies";
        report.omit(omitted::OPEN_CATALOG, "etcd's denial of anonymous clients", why);
    }
    if is_etcd_open && (summary.auth_enabled || acls.enabled && acls.default_policy == "deny") {
        let why = "etcd allows clients without a login, and Remora denies them: give each a login or \
                   a token first, or leave Remora open during the move";
        report.omit(omitted::ACCESS, "all clients of etcd", why);
    }
    if !params.dry_run {
        console.note("imported; comparing both sides");
        // The import keeps a root password from the server's config, which may not be etcd's.
        use_login(&mut api, login).await;
        // etcd's token may have expired during a large upload.
        let compared = async {
            member.log_in(login).await?;
            compare::compare(&member, &api, &baseline, &summary, &mut report).await
        };
        let hint = "the data is imported, but not compared: run the command again";
        compared.await.map_err(|error| with_hint(error, hint))?;
    }
    Ok(report)
}

/// Returns whether anonymous clients can use the catalog after the import. An upgraded server enables
/// ACLs if it has no services.
async fn stays_open(api: &Client) -> Result<bool> {
    let acl = api.acl_settings().await?;
    if acl.enabled {
        return Ok(acl.default_policy == "allow" || has_anonymous_rights(api).await?);
    }
    Ok(acl.feature_level.is_none()
        || api.service_summaries().await?.iter().any(|service| &*service.name != "consul"))
}

/// Sends etcd's password to Remora only if that refuses the current credentials.
async fn use_login(api: &mut Client, login: Option<&Login>) {
    if let Some(Login { name, password }) = login.cloned()
        && api.call(&AuthUserListRequest {}).await.is_err_and(|error| !error.is_transient())
    {
        api.use_login(UserLogin::new(name, password));
    }
}

/// Returns the counts of each kind of data, with its name in the plural.
fn kinds(summary: &ImportSummary) -> [(&'static str, ImportCounts); 4] {
    let ImportSummary { keys, leases, users, roles, .. } = *summary;
    [("keys", keys), ("leases", leases), ("users", users), ("roles", roles)]
}

fn describe(summary: &ImportSummary) -> Report {
    let mut report = Report::default();
    for (kind, counts) in kinds(summary) {
        report.tally(kind, (counts.added + counts.replaced) as usize, counts.unchanged as usize);
    }
    report.skip(
        format!("history before revision {}", summary.source_revision),
        "it counts as compacted",
    );
    notes(summary).into_iter().for_each(|note| report.note(note));
    report
}

/// Returns what the operator has to know about the result of an import.
pub fn notes(summary: &ImportSummary) -> Vec<String> {
    let mut notes = Vec::new();
    for (kind, ImportCounts { deleted, kept, .. }) in kinds(summary) {
        if deleted > 0 {
            notes.push(format!("Deletions of {kind} that etcd no longer has: {deleted}."));
        }
        if kept > 0 {
            notes.push(format!("The cluster's own {kind}, which stay: {kept}."));
        }
    }
    if summary.repeated {
        let text =
            "This data was imported before. --force would overwrite later changes in Remora.";
        notes.push(text.to_owned());
    } else if !summary.continues_watches {
        let revision = summary.revision;
        notes.push(format!(
            "With this data, the revision is {revision}: all of etcd's watchers get ErrCompacted."
        ));
    }
    if summary.auth_enabled {
        notes.push("With this data, commands need REMORA_USER and REMORA_PASSWORD.".to_owned());
        let text = "Authentication does not cover Consul's catalog and DNS. ACLs are enabled to close them, \
                    unless services are registered.";
        notes.push(text.to_owned());
    }
    notes
}

/// Returns a file without a name, for a snapshot. That includes history and free pages, so it is
/// kept out of memory if there is a temporary directory.
pub fn spool_file() -> io::Result<File> {
    tempfile::tempfile().or_else(|_| in_memory())
}
