//! Adds the watches of a forwarded stream to the edge's audit log. The server cannot report those
//! that are created after it has sent the headers of its response.

use axum::body::Body;
use bytes::{Buf as _, BytesMut};
use http_body_util::BodyExt as _;
use prost::Message as _;

use remora_access::{Caller, RequiredPermission};
use remora_etcd_proto::WatchRequest;
use remora_etcd_proto::watch_request::RequestUnion;
use remora_model::check_json_size;
use remora_net::http::AuditEntry;

use super::audit_watch;
use super::watcher::Watcher;
use crate::EtcdContext;
use crate::error::Transport;
use crate::gateway_body::max_json_len;
use crate::grpc_framing::{PREFIX, take_message};
use crate::json::{self, ObjectScanner};

/// Returns the request body unchanged, and records each watch in it. The verdict comes from this
/// agent's copy of the users and tokens.
pub(crate) fn audit_watches(
    body: Body,
    transport: Transport,
    frontend: &EtcdContext,
    entry: AuditEntry,
    caller: Caller,
) -> Body {
    let cluster = frontend.cluster.clone();
    let mut decoder = RequestDecoder::new(transport, frontend.config.message_limit());
    // The gateway sends its headers with the first response, so the server reports the first request.
    let mut is_reported = transport == Transport::Gateway;
    Body::new(body.map_frame(move |frame| {
        if let Some(data) = frame.data_ref() {
            decoder.push(data);
        }
        while let Some(request) = decoder.pop() {
            if std::mem::take(&mut is_reported) {
                entry.end_operation();
            } else if let Some(RequestUnion::CreateRequest(create)) = request.request_union {
                let range = Watcher::range_of(&create);
                let verdict =
                    cluster.snapshot().authorize(&caller, RequiredPermission::Read(&range));
                audit_watch(&entry, &range, verdict.is_ok());
            }
        }
        frame
    }))
}

/// Decodes the requests in the frames of a body. An invalid one is returned as an empty request.
struct RequestDecoder {
    transport: Transport,
    buffer: BytesMut,
    max_len: usize,
    scanner: ObjectScanner,
    /// The bytes of `buffer` that `scanner` has seen.
    scanned: usize,
}

impl RequestDecoder {
    fn new(transport: Transport, max_message: usize) -> RequestDecoder {
        let max_len = match transport {
            Transport::Grpc => PREFIX + max_message,
            Transport::Gateway => max_json_len(max_message),
        };
        let scanner = ObjectScanner::default();
        RequestDecoder { transport, buffer: BytesMut::new(), max_len, scanner, scanned: 0 }
    }

    fn push(&mut self, data: &[u8]) {
        // The server ends the stream at a message that is too long.
        if self.buffer.len() <= self.max_len {
            self.buffer.extend_from_slice(data);
        }
    }

    fn pop(&mut self) -> Option<WatchRequest> {
        if self.transport == Transport::Grpc {
            return Some(WatchRequest::decode(take_message(&mut self.buffer)?).unwrap_or_default());
        }
        // The server accepts any amount of white space between two requests.
        self.buffer.advance(self.buffer.len() - self.buffer.trim_ascii_start().len());
        let Some(end) = self.scanner.find_end(self.buffer.get(self.scanned..)?) else {
            self.scanned = self.buffer.len();
            return None;
        };
        let message = self.buffer.split_to(std::mem::take(&mut self.scanned) + end);
        let request = check_json_size(&message).ok().and_then(|()| json::first(&message).ok());
        Some(request.unwrap_or_default())
    }
}
