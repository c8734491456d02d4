//! Decodes `/v1/txn` into operations.

use bytes::Bytes;
use http::StatusCode;

use remora_model::catalog_limits::{self, LimitError};
use remora_model::{Folded, Revision, SessionId};
use remora_state::{CheckKey, CheckPut, ConsulTxnOp, InstanceKey, KeyOp, KeyPut, RowOp};

use crate::catalog::register;
use crate::http::decode::{self, DecodeError, Fields};
use crate::http::error::{ConsulError, Result};
use crate::session;

/// A decoded operation, or the reason why it is invalid.
pub struct DecodedOp {
    pub op: Result<ConsulTxnOp, InvalidOp>,
    /// True if the verb is a read. An unknown verb counts as a read for keys, and as a write for
    /// other rows.
    pub reads: bool,
    /// The key or node, as the client wrote it.
    pub name: String,
    /// The session, as the client wrote it.
    pub session: String,
}

/// The reason why an operation is invalid.
#[derive(Debug, Clone)]
pub struct InvalidOp {
    pub what: String,
    /// True if the error is found before any operation is tried.
    pub early: bool,
}

impl InvalidOp {
    fn early(what: impl Into<String>) -> InvalidOp {
        InvalidOp { what: what.into(), early: true }
    }

    fn late(what: impl Into<String>) -> InvalidOp {
        InvalidOp { what: what.into(), early: false }
    }
}

/// Decodes at most `most` operations, with values of at most `value_limit` bytes. Objects without
/// an operation are skipped. If an object has several, the first kind counts.
pub fn decode(body: &[u8], most: usize, value_limit: usize) -> Result<Vec<DecodedOp>> {
    let unread = |error: DecodeError| ConsulError::bad(format!("Failed to parse body: {error}"));
    let mut wanted = Vec::new();
    let objects = decode::objects(body, "api.TxnOp", "api.TxnOps").map_err(unread)?;
    let count = objects.len();
    for mut object in objects.into_iter().map(Fields::in_either_spelling) {
        wanted.extend(operation(&mut object).map_err(unread)?);
        object.finish_exactly().map_err(unread)?;
    }
    if count > most {
        let text = format!("Transaction contains too many operations ({count} > {most})");
        return Err(ConsulError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    for op in &wanted {
        let len = put_of(op).map_or(0, |put| put.value.len());
        if len > value_limit {
            let key = &op.name;
            let text = format!("Value for key {key:?} is too large ({len} > {value_limit} bytes)");
            return Err(ConsulError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
        }
    }
    Ok(wanted)
}

fn put_of(wanted: &DecodedOp) -> Option<&KeyPut> {
    match &wanted.op {
        Ok(ConsulTxnOp::Key(_, KeyOp::Set(put) | KeyOp::Cas(put, _))) => Some(put),
        Ok(ConsulTxnOp::Key(_, KeyOp::Lock(put, _) | KeyOp::Unlock(put, _))) => Some(put),
        _ => None,
    }
}

fn operation(object: &mut Fields) -> Result<Option<DecodedOp>, DecodeError> {
    let key = object.object(&["KV"], "api.KVTxnOp")?.map(key).transpose()?;
    let node = object.object(&["Node"], "api.NodeTxnOp")?.map(node).transpose()?;
    let service = object.object(&["Service"], "api.ServiceTxnOp")?;
    let service = service.map(instance).transpose()?;
    let check = object.object(&["Check"], "api.CheckTxnOp")?.map(check).transpose()?;
    Ok(key.or(node).or(service).or(check))
}

fn key(mut fields: Fields) -> Result<DecodedOp, DecodeError> {
    let verb = fields.text_of(&["Verb"], "api.KVOp")?;
    let name = fields.string(&["Key"])?;
    let put = KeyPut {
        value: Bytes::from(fields.bytes(&["Value"])?),
        flags: fields.unsigned(&["Flags"])?,
    };
    let index = fields.unsigned(&["Index"])?;
    let session = fields.string(&["Session"])?;
    fields.skip(&["Namespace"]);
    fields.finish()?;
    let op = match key_op(&verb, put, index, &session) {
        _ if name.is_empty() && verb != "delete-tree" => Err(InvalidOp::early("Must provide key")),
        op => op.map(|op| ConsulTxnOp::Key(Bytes::from(name.clone().into_bytes()), op)),
    };
    const WRITES: [&str; 7] =
        ["set", "cas", "lock", "unlock", "delete", "delete-tree", "delete-cas"];
    Ok(DecodedOp { op, reads: !WRITES.contains(&verb.as_str()), name, session })
}

fn key_op(verb: &str, put: KeyPut, index: u64, session: &str) -> Result<KeyOp, InvalidOp> {
    // No revision exceeds an `i64`. So a larger number becomes the maximum, which matches nothing
    // either.
    let at = Revision::try_from(index).unwrap_or(Revision::MAX);
    // An invalid session id matches no session.
    let named = session::id(session);
    let or_nobody = named.unwrap_or(SessionId::NOBODY);
    Ok(match verb {
        "get" => KeyOp::Get,
        "get-or-empty" => KeyOp::GetOrEmpty,
        "get-tree" => KeyOp::GetTree,
        "set" => KeyOp::Set(put),
        "cas" => KeyOp::Cas(put, at),
        "lock" | "unlock" if session.is_empty() => return Err(InvalidOp::late("missing session")),
        "lock" => KeyOp::Lock(put, named.map_err(InvalidOp::late)?),
        "unlock" => KeyOp::Unlock(put, or_nobody),
        "delete" => KeyOp::Delete,
        "delete-tree" => KeyOp::DeleteTree,
        "delete-cas" => KeyOp::DeleteCas(at),
        "check-index" => KeyOp::CheckIndex(at),
        "check-session" => KeyOp::CheckSession((!session.is_empty()).then_some(or_nobody)),
        "check-not-exists" => KeyOp::CheckAbsent,
        other => return Err(InvalidOp::late(format!("unknown KV verb {other:?}"))),
    })
}

/// Returns the operation of a verb on a row of the catalog. The limits apply only to a row that is
/// written, so that a larger one from an earlier version can be read and deleted.
fn row_op<T>(
    kind: &str,
    verb: &str,
    def: T,
    index: u64,
    check_limits: impl FnOnce(&T) -> Result<(), LimitError>,
) -> Result<RowOp<T>, InvalidOp> {
    if matches!(verb, "set" | "cas") {
        check_limits(&def).map_err(|error| InvalidOp::early(error.to_string()))?;
    }
    Ok(match verb {
        "get" => RowOp::Get,
        "set" => RowOp::Set(def),
        "cas" => RowOp::Cas(def, index),
        "delete" => RowOp::Delete,
        "delete-cas" => RowOp::DeleteCas(index),
        other => return Err(InvalidOp::late(format!("unknown {kind} verb {other:?}"))),
    })
}

fn node(mut fields: Fields) -> Result<DecodedOp, DecodeError> {
    let verb = fields.text_of(&["Verb"], "api.NodeOp")?;
    let mut of = fields.object_or_empty(&["Node"], "api.Node")?;
    fields.finish()?;
    let def = register::node_def(&mut of, "Meta")?;
    let index = of.unsigned(&["ModifyIndex"])?;
    of.skip(&["Datacenter", "CreateIndex", "PeerName"]);
    of.finish()?;
    let name = def.name.to_string();
    let flaw = match register::node_id_error(&def.uuid) {
        _ if verb == "get" => None,
        _ if name.is_empty() => Some("Must provide node"),
        flaw => flaw,
    };
    let op = match flaw {
        Some(flaw) => Err(InvalidOp::early(flaw)),
        None => row_op("Node", &verb, def, index, register::check_node_limits)
            .map(|op| ConsulTxnOp::Node(Folded::new(&name), op)),
    };
    Ok(DecodedOp { op, reads: verb == "get", name, session: String::new() })
}

fn instance(mut fields: Fields) -> Result<DecodedOp, DecodeError> {
    let verb = fields.text_of(&["Verb"], "api.ServiceOp")?;
    let name = fields.string(&["Node"])?;
    let mut of = fields.object_or_empty(&["Service"], "api.AgentService")?;
    fields.finish()?;
    let index = of.unsigned(&["ModifyIndex"])?;
    of.skip(&["ContentHash", "Datacenter", "Namespace"]);
    let def = register::service(of)?;
    let flaw = match &*def.address {
        _ if verb == "get" => None,
        _ if def.name.is_empty() => Some("Must provide service name with ID"),
        "0.0.0.0" | "::" | "[::]" => Some("Invalid service address"),
        _ => None,
    };
    let key = InstanceKey::new(&Folded::new(&name), &def.id);
    let op = match flaw {
        Some(flaw) => Err(InvalidOp::early(flaw)),
        None => row_op("Service", &verb, def, index, catalog_limits::check_service)
            .map(|op| ConsulTxnOp::Instance(key, op)),
    };
    Ok(DecodedOp { op, reads: verb == "get", name, session: String::new() })
}

fn check(mut fields: Fields) -> Result<DecodedOp, DecodeError> {
    let verb = fields.text_of(&["Verb"], "api.CheckOp")?;
    let mut of = fields.object_or_empty(&["Check"], "api.HealthCheck")?;
    fields.finish()?;
    let index = of.unsigned(&["ModifyIndex"])?;
    of.skip(&["Namespace"]);
    let register::Check { def, node, status, output } = register::check(of)?;
    let key = CheckKey::new(&Folded::new(&node), &def.id);
    let check_limits = |put: &CheckPut| catalog_limits::check_health_check(&put.def);
    let op = row_op("Check", &verb, CheckPut { def, status, output }, index, check_limits);
    let op = op.map(|op| ConsulTxnOp::Check(key, op));
    Ok(DecodedOp { op, reads: verb == "get", name: node, session: String::new() })
}
