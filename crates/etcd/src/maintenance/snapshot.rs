//! etcd's Snapshot call. It streams a backup in chunks, and holds only a few of them in memory.

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};

use remora_cluster::{Backup, ExportError, padding};
use remora_etcd_proto::{SnapshotRequest, SnapshotResponse};
use remora_identity::Sha256;

use crate::auth_interceptor::CallContext;
use crate::error::{Code, EtcdError, Result};

type Answers = BoxStream<'static, Result<SnapshotResponse>>;

/// Streams a backup with everything that was acknowledged before the call.
pub(crate) fn snapshot(ctx: CallContext, _: SnapshotRequest) -> Answers {
    stream::once(begin(ctx)).try_flatten().boxed()
}

async fn begin(ctx: CallContext) -> Result<Answers> {
    let cluster = &ctx.frontend.cluster;
    let backup = cluster.back_up(&ctx.requester).await?;
    let Backup { len, pieces } = cluster.record_once_sent(backup, &ctx.requester);
    let (zeros, mut left) = (padding(len), len);
    // The padding has no message of its own, as in etcd.
    let padded = pieces.map(move |piece| {
        let piece = piece?;
        left = left.saturating_sub(piece.len() as u64);
        Ok(if left > 0 { piece } else { [&piece[..], &vec![0; zeros]].concat().into() })
    });
    Ok(chunks(padded.boxed(), len + zeros as u64))
}

/// Returns the pieces, each with the number of remaining bytes, and then their checksum.
fn chunks(pieces: BoxStream<'static, Result<Bytes, ExportError>>, len: u64) -> Answers {
    let begun = Some((pieces, len, Sha256::default()));
    let chunks = stream::unfold(begun, |rest| async {
        let (mut pieces, left, mut sum) = rest?;
        let blob = match pieces.next().await {
            Some(Ok(blob)) => blob,
            Some(Err(error)) => return Some((Err(error.into()), None)),
            None => return Some((last(left, sum), None)),
        };
        sum.update(&blob);
        let left = left.saturating_sub(blob.len() as u64);
        let answer = SnapshotResponse { remaining_bytes: left, blob, ..Default::default() };
        Some((Ok(answer), Some((pieces, left, sum))))
    });
    chunks.boxed()
}

fn last(left: u64, sum: Sha256) -> Result<SnapshotResponse> {
    if left > 0 {
        return Err(EtcdError::new(
            Code::Unknown,
            format!("{left} bytes of the snapshot are missing"),
        ));
    }
    let blob = Bytes::copy_from_slice(&sum.finish());
    Ok(SnapshotResponse { blob, ..Default::default() })
}
