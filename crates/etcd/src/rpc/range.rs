//! Responds to a range call. A page has at least one key, so a large value may not fit into the
//! memory for responses. It is then streamed from the store.

use std::sync::{Arc, Weak};

use axum::body::Body;
use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use http::Response;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};

use remora_etcd_proto::{KeyValue, RangeRequest, RangeResponse};
use remora_model::limits;
use remora_state::{KeyRow, RangeResult};

use crate::answer::Answer;
use crate::auth_interceptor::CallContext;
use crate::error::{EtcdError, Result};
use crate::framing::{self, append_prefix};
use crate::kv::{self, Found};
use crate::unary::Reply;

/// The numbers of the fields `RangeResponse.kvs` and `KeyValue.value`.
const KVS: u32 = 2;
const VALUE: u32 = 5;

/// Starts to answer a range call. As an `async fn`, its future would hold the arguments twice.
pub(super) fn start(ctx: CallContext, request: RangeRequest) -> Reply {
    Box::pin(async move {
        let (found, header) = kv::find_range(&ctx, &request).await?;
        let is_stored = matches!(found, Found::Here(_));
        let result = found.read(&ctx, &request).await?;
        respond(kv::page(&request, &result, header)?, &result, is_stored)
    })
}

fn respond(
    mut answer: Answer<RangeResponse>,
    result: &RangeResult,
    is_stored: bool,
) -> Result<Response<Body>> {
    let page = &mut answer.message;
    if let ([only], [(_, row), ..]) = (&page.kvs[..], &result.rows[..])
        && only.value.len() > limits::RESPONSE_CHUNK
        && only.encoded_len() > kv::max_page_size()
        && is_stored
    {
        let only = page.kvs.remove(0);
        let head = before_value(page, only)?;
        let pieces = std::iter::once(Ok(head)).chain(chunks(Arc::downgrade(row), row.value.len()));
        return Ok(framing::streamed(stream::iter(pieces).boxed()));
    }
    answer.into_grpc()
}

/// Returns the beginning of the message that has `page` and this key. The value comes last.
fn before_value(page: &RangeResponse, mut kv: KeyValue) -> Result<Bytes> {
    let value_len = std::mem::take(&mut kv.value).len();
    let mut kv = kv.encode_to_vec();
    encode_key(VALUE, WireType::LengthDelimited, &mut kv);
    encode_varint(value_len as u64, &mut kv);
    let mut fields = page.encode_to_vec();
    encode_key(KVS, WireType::LengthDelimited, &mut fields);
    encode_varint((kv.len() + value_len) as u64, &mut fields);
    let mut head = Vec::new();
    append_prefix(&mut head, fields.len() + kv.len() + value_len)?;
    Ok([head, fields, kv].concat().into())
}

/// Copies the value piece by piece, so that a stalled client keeps no compacted value in memory.
fn chunks(row: Weak<KeyRow>, len: usize) -> impl Iterator<Item = Result<Bytes>> {
    (0..len).step_by(limits::RESPONSE_CHUNK).map(move |start| {
        let why = "etcdserver: the version was removed while it was being sent";
        let row = row.upgrade().ok_or_else(|| EtcdError::unavailable(why))?;
        Ok(Bytes::copy_from_slice(&row.value[start..len.min(start + limits::RESPONSE_CHUNK)]))
    })
}

#[cfg(test)]
mod tests {
    use remora_http::grpc_framing::PREFIX;
    use remora_model::LeaseId;

    use super::*;
    use crate::convert::key_value;
    use crate::error::Code;
    use crate::framing::encode;

    #[test]
    fn the_pieces_are_the_page_and_do_not_keep_its_value() {
        let value: Bytes = (0..=255).cycle().take(3 * limits::RESPONSE_CHUNK + 7).collect();
        let (len, lease) = (value.len(), LeaseId(9));
        let row = KeyRow { value, create: 2, modified: 3, version: 2, lease, flags: 0, lock: None };
        let (kv, row) = (key_value(&"k".into(), &row, false), Arc::new(row));
        let page = RangeResponse { more: true, count: 5, ..RangeResponse::default() };
        let mut message = before_value(&page, kv.clone()).unwrap().to_vec();
        message.extend(chunks(Arc::downgrade(&row), len).flat_map(Result::unwrap));
        let whole = RangeResponse { kvs: vec![kv], ..page };
        assert_eq!(message[..PREFIX], encode(&whole).unwrap()[..PREFIX]);
        assert_eq!(RangeResponse::decode(&message[PREFIX..]).unwrap(), whole);

        let mut rest = chunks(Arc::downgrade(&row), len);
        drop(row);
        assert_eq!(rest.next().unwrap().unwrap_err().code, Code::Unavailable);
    }
}
