//! Entry points for the fuzz targets in `fuzz/`. Each decodes a message and encodes it again.

use bytes::Bytes;
use openraft::raft::AppendEntriesRequest;

use super::network::messages::{Append, Request, Response, decode, encode};
use super::types::Types;

pub fn recode_request(bytes: &[u8]) -> Option<Bytes> {
    let request = match decode::<Request>(bytes).ok()? {
        Request::Append(append) => {
            let decoded = AppendEntriesRequest::<Types>::try_from(append).ok()?;
            Request::Append(Append::from(&decoded))
        }
        other => other,
    };
    Some(encode(&request))
}

pub fn recode_response(bytes: &[u8]) -> Option<Bytes> {
    Some(encode(&decode::<Response>(bytes).ok()?))
}
