//! Entry points for the fuzz targets in `fuzz/`. Each decodes a message and encodes it again.

use bytes::Bytes;

use super::messages::{ReplicationFrame, ReplicationRequest};

pub fn recode_replication_request(bytes: &[u8]) -> Option<Bytes> {
    Some(ReplicationRequest::decode(bytes)?.encode())
}

pub fn recode_replication_frame(bytes: &[u8]) -> Option<Bytes> {
    Some(ReplicationFrame::decode(Bytes::copy_from_slice(bytes)).ok()?.encode())
}
