//! Entry points for the fuzz targets in `fuzz/`. Each decodes a message and encodes it again.

use bytes::Bytes;

use crate::peer::messages::{PeerResponse, decode, decode_request, encode};

pub use crate::replication::fuzzing::{recode_replication_frame, recode_replication_request};

pub fn recode_request(bytes: &[u8]) -> Option<Bytes> {
    Some(encode(&decode_request(bytes).ok()?.0))
}

pub fn recode_response(bytes: &[u8]) -> Option<Bytes> {
    Some(encode(&decode::<PeerResponse>(bytes).ok()?))
}
