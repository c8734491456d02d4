//! A running member of etcd, and the download of a snapshot that has every acknowledged write.

use std::fs::File;
use std::io::Write as _;

use anyhow::{Context as _, Result, anyhow, ensure};
use http::HeaderValue;

use remora_client::Call;
use remora_etcd_proto::{
    AuthStatusRequest, AuthenticateRequest, RangeRequest, ResponseHeader, SnapshotRequest,
    SnapshotResponse,
};
use remora_model::limits;
use remora_state::BackupReader;
use remora_text::errors::error_message;
use remora_text::units::{Unit, human_bytes};

use super::bolt::read_at;
use super::grpc::{self, Channel};
use super::snapshot::Snapshot;
use super::{Connection, Login, spool_file};
use crate::Console;

/// The number of bytes that is enough for the head of a backup.
const BACKUP_START: u64 = 4096;

pub(super) struct Member<'a> {
    pub(super) console: &'a dyn Console,
    channel: Channel,
}

/// Returns the first member that supplies a current snapshot, and that snapshot.
pub(super) async fn fetch_snapshot<'a>(
    connection: &Connection,
    console: &'a dyn Console,
) -> Result<(Member<'a>, Snapshot)> {
    let mut failures = Vec::new();
    for url in &connection.endpoints {
        let mut member = Member { console, channel: Channel::new(url, &connection.files)? };
        let snapshot = async {
            member.log_in(connection.login.as_ref()).await?;
            member.snapshot().await
        };
        match snapshot.await {
            Ok(snapshot) => return Ok((member, snapshot)),
            Err(failure) => failures.push(error_message(&failure)),
        }
    }
    Err(anyhow!(failures.join("\n")))
}

impl Member<'_> {
    pub(super) fn url(&self) -> &str {
        &self.channel.url
    }

    fn label(&self) -> String {
        format!("etcd at {}", self.url())
    }

    pub(super) async fn call<C: Call>(&self, request: &C) -> Result<C::Response> {
        self.channel.call(request).await.with_context(|| self.label())
    }

    /// Gets a new token. Like etcdctl, succeeds if authentication is disabled.
    pub(super) async fn log_in(&mut self, login: Option<&Login>) -> Result<()> {
        let Some(Login { name, password }) = login else { return Ok(()) };
        let request = AuthenticateRequest { name: name.clone(), password: password.to_string() };
        self.channel.token = None;
        let response = match self.channel.call(&request).await {
            Err(grpc::Error::Status { message, .. }) if message.ends_with("not enabled") => {
                return Ok(());
            }
            response => response.with_context(|| self.label())?,
        };
        let token = HeaderValue::from_str(&response.token).map_err(|_| grpc::Error::NotEtcd);
        self.channel.token = Some(token.with_context(|| self.label())?);
        Ok(())
    }

    /// Returns the cluster's revision. The read is linearizable, so the member has then applied
    /// everything that any member has acknowledged.
    pub(super) async fn revision(&self) -> Result<i64> {
        Ok(self.read_header().await?.revision)
    }

    /// Returns a digest of the cluster's id, which is itself a hash, and of its keys at `revision`.
    /// The id is not enough: etcd derives it from its flags, so all with the default flags share one.
    pub(super) async fn source_digest(&self, snapshot: &Snapshot, revision: i64) -> Result<u32> {
        Ok(self.read_header().await?.cluster_id as u32 ^ snapshot.digest_at(revision)?)
    }

    async fn read_header(&self) -> Result<ResponseHeader> {
        let request = RangeRequest { key: vec![0].into(), count_only: true, ..Default::default() };
        let response = self.call(&request).await?;
        response.header.ok_or(grpc::Error::NotEtcd).with_context(|| self.label())
    }

    /// Returns whether authentication is enabled, and the revision of users and roles.
    pub(super) async fn auth_status(&self) -> Result<(bool, u64)> {
        match self.channel.call(&AuthStatusRequest {}).await {
            // etcd 3.4 has both only in its snapshot.
            Err(grpc::Error::Status { code: grpc::UNIMPLEMENTED, .. }) => self
                .snapshot()
                .await
                .map(|snapshot| (snapshot.auth_enabled, snapshot.auth_revision)),
            response => {
                let status = response.with_context(|| self.label())?;
                Ok((status.enabled, status.auth_revision))
            }
        }
    }

    pub(super) async fn snapshot(&self) -> Result<Snapshot> {
        // A member sends its own database, however far it lags behind the leader.
        let acknowledged = self.revision().await?;
        let mut file = spool_file()?;
        let mut received = 0_u64;
        let progress = self.console.progress("downloading", Unit::Bytes, None);
        let receive = |part: SnapshotResponse| {
            progress(part.blob.len());
            received += part.blob.len() as u64;
            let max = limits::BACKUP as u64;
            if received.saturating_add(part.remaining_bytes) > max {
                let max = human_bytes(max);
                return Err(anyhow!("the snapshot exceeds {max}: compact and defragment etcd"));
            }
            file.write_all(&part.blob).context("cannot store the snapshot in TMPDIR")
        };
        let result =
            self.channel.stream("Maintenance/Snapshot", &SnapshotRequest {}, receive).await;
        result.with_context(|| self.label())?;
        let url = self.url();
        ensure!(
            !is_backup(&file, received),
            "{url} is Remora, not etcd: specify etcd in --from, and Remora in --http-addr. \
             Between clusters of Remora, use `remora snapshot save` and `restore`"
        );
        let snapshot = Snapshot::read(&file).with_context(|| self.label())?;
        check_current(&snapshot, acknowledged).with_context(|| self.label())?;
        Ok(snapshot)
    }
}

/// Returns whether a download starts as a backup does, which Remora sends as its snapshot.
fn is_backup(file: &File, len: u64) -> bool {
    let start = read_at(file, 0, len.min(BACKUP_START) as usize).unwrap_or_default();
    let mut reader = BackupReader::default();
    // Only the head matters: the padding after a small backup is an error for the reader.
    let _ = reader.push(&start);
    reader.head().is_some()
}

/// A proxy may pass the read and the download to different members.
fn check_current(snapshot: &Snapshot, acknowledged: i64) -> Result<()> {
    ensure!(snapshot.has_checksum, "the snapshot ends before its checksum; try again");
    ensure!(
        snapshot.revision >= acknowledged,
        "the snapshot is at revision {}, behind the cluster's {acknowledged}; specify a member \
         in --from, not a proxy",
        snapshot.revision
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_or_unverified_snapshot_is_refused() {
        let snapshot = |has_checksum| {
            let mut snapshot = crate::etcd::snapshot::tests::sample();
            (snapshot.has_checksum, snapshot.revision) = (has_checksum, 7);
            snapshot
        };
        assert!(check_current(&snapshot(true), 7).is_ok());
        assert!(check_current(&snapshot(true), 8).is_err());
        assert!(check_current(&snapshot(false), 7).is_err());
    }
}
