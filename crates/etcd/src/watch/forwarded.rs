//! Adds the watches of a forwarded gRPC stream to the edge's audit log. The server cannot report
//! them: they are created after it has sent the headers of its response.

use axum::body::Body;
use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::BodyExt as _;
use prost::Message as _;

use remora_access::{Caller, RequiredPermission};
use remora_cluster::Cluster;
use remora_etcd_proto::WatchRequest;
use remora_etcd_proto::watch_request::RequestUnion;
use remora_net::http::AuditEntry;

use super::audit_watch;
use super::watcher::Watcher;

/// Bytes before each gRPC message: a flag, and the length.
const PREFIX: usize = 5;

/// Returns the request body unchanged, and records each watch in it. The verdict comes from this
/// agent's copy of the users and tokens.
pub(crate) fn audit_watches(
    body: Body,
    entry: AuditEntry,
    cluster: Cluster,
    caller: Caller,
    max_message: usize,
) -> Body {
    let mut buffer = BytesMut::new();
    Body::new(body.map_frame(move |frame| {
        // The server ends the stream at a message that is too long.
        if let Some(data) = frame.data_ref().filter(|_| buffer.len() <= PREFIX + max_message) {
            buffer.extend_from_slice(data);
        }
        while let Some(message) = take_message(&mut buffer) {
            let request = WatchRequest::decode(message).unwrap_or_default();
            if let Some(RequestUnion::CreateRequest(create)) = request.request_union {
                let range = Watcher::range_of(&create);
                let verdict =
                    cluster.snapshot().authorize(&caller, RequiredPermission::Read(&range));
                audit_watch(&entry, &range, verdict.is_ok());
            }
        }
        frame
    }))
}

/// Removes the first message from the buffer, if it is complete.
fn take_message(buffer: &mut BytesMut) -> Option<Bytes> {
    let len = usize::try_from(buffer.get(1..PREFIX)?.get_u32()).ok()?;
    if buffer.len() - PREFIX < len {
        return None;
    }
    buffer.advance(PREFIX);
    Some(buffer.split_to(len).freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_found_wherever_the_frames_end() {
        let mut buffer = BytesMut::new();
        let mut messages = Vec::new();
        for byte in b"\0\0\0\0\x02ab\0\0\0\0\0\0\0\0\0\x02c" {
            buffer.extend_from_slice(&[*byte]);
            messages.extend(take_message(&mut buffer));
        }
        assert_eq!(messages, ["ab", ""]);
    }
}
