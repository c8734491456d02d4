//! Adds the watches of a forwarded gRPC stream to the edge's audit log. The server cannot report
//! them: they are created after it has sent the headers of its response.

use axum::body::Body;
use bytes::BytesMut;
use http_body_util::BodyExt as _;
use prost::Message as _;

use remora_access::{Caller, RequiredPermission};
use remora_cluster::Cluster;
use remora_etcd_proto::WatchRequest;
use remora_etcd_proto::watch_request::RequestUnion;
use remora_net::http::AuditEntry;

use super::audit_watch;
use super::watcher::Watcher;
use crate::grpc_framing::{PREFIX, take_message};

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
