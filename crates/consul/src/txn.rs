//! `/v1/txn`: operations on keys and on the catalog, all of them or none.

pub mod body;
mod error_text;

use axum::body::Body;
use http::{Response, StatusCode};
use serde::Serialize;

use remora_access::Denied;
use remora_cluster::{AuditOps, Consistency};
use remora_http::{AuditEntry, reserve_response};
use remora_state::{
    Command, CommandRejected, ConsulTxnOp, ConsulTxnRow, OpError, OpFailure, Outcome, State,
};

use crate::blocking::{self, Class};
use crate::http::error::ConsulError;
use crate::http::go_json;
use crate::http::params::Options;
use crate::http::response::{self, BodyMeta, QueryMeta};
use crate::request::{ConsulRequest, HttpResult, whole};
use crate::row_json::{CheckJson, KeyJson, NodeJson, ServiceJson};
use body::DecodedOp;

pub async fn answer(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    let options = call.options()?;
    let config = &call.frontend.config;
    let limit = config.txn_body_limit.max(config.kv_value_limit);
    let body = whole(body, limit)
        .await
        .map_err(|error| ConsulError::of_body(error, "txn_max_req_len", ""))?;
    let wanted = body::decode(&body, config.txn_ops, config.kv_value_limit)?;
    AuditEntry::record(|entry| {
        wanted.iter().flat_map(|wanted| &wanted.op).for_each(|op| entry.add_consul_op(op));
    });
    if wanted.iter().all(|op| op.reads) {
        return read(&call, options, &wanted).await;
    }
    let ops: Option<Vec<ConsulTxnOp>> =
        wanted.iter().map(|wanted| wanted.op.clone().ok()).collect();
    let Some(ops) = ops else {
        // The transaction fails in any case. It is still evaluated, so that the response has all
        // errors.
        let state = call.frontend.cluster.read_keys(Consistency::Linearizable).await?;
        let done = dry_run(&call, &state, &wanted)?;
        return Ok(respond(&call, &state, done, None));
    };
    let command = Command::ConsulTxn(ops);
    let size = call.frontend.cluster.snapshot().estimate_response(&call.requester.caller, &command);
    let _memory = reserve_response(size)?;
    let done = match call.propose(command).await? {
        Outcome::Sequence(done) => done.map_err(|failures| op_errors(&wanted, failures)),
        other => return Err(ConsulError::internal(format!("unexpected outcome {other:?}"))),
    };
    Ok(respond(&call, &call.frontend.cluster.snapshot(), done, None))
}

/// Evaluates a transaction that only reads, without the log. It never waits for an index.
async fn read(call: &ConsulRequest<'_>, options: Options, wanted: &[DecodedOp]) -> HttpResult {
    let view = blocking::read_now(call.frontend, Class::Keys, &options, |_| 0).await?;
    remora_cluster::ReadError::require_all_keys(&view.state)?;
    let done = dry_run(call, &view.state, wanted)?;
    let mut response = respond(call, &view.state, done, Some(&view.freshness));
    response::add_contact(response.headers_mut(), &view.freshness);
    Ok(response)
}

type TxnResult = Result<Vec<ConsulTxnRow>, Vec<TxnError>>;

/// The error of an operation.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TxnError {
    op_index: usize,
    what: String,
    #[serde(skip)]
    early: bool,
}

fn op_errors(wanted: &[DecodedOp], failures: Vec<OpFailure>) -> Vec<TxnError> {
    let is_denial = |failure: &OpFailure| {
        matches!(
            failure.why,
            OpError::Denied(_)
                | OpError::Refused(
                    CommandRejected::ServiceNotAllowed { .. }
                        | CommandRejected::ServiceNotWritable { .. }
                )
        )
    };
    if failures.iter().any(is_denial) {
        AuditEntry::record(AuditEntry::deny);
    }
    let error = |OpFailure { op, early, why }| {
        let what = wanted.get(op).map(|wanted| error_text::of(wanted, &why)).unwrap_or_default();
        TxnError { op_index: op, what, early }
    };
    failures.into_iter().map(error).collect()
}

/// Evaluates the operations without applying them. The result includes the errors of operations
/// that could not be decoded.
fn dry_run(
    call: &ConsulRequest<'_>,
    state: &State,
    wanted: &[DecodedOp],
) -> Result<TxnResult, ConsulError> {
    // An anonymous caller may use what is open to all. An invalid token is rejected.
    if let Err(Denied::Token) = state.authorizer(&call.requester.caller) {
        return Err(Denied::Token.into());
    }
    let understood = wanted.iter().enumerate();
    let (places, ops): (Vec<usize>, Vec<ConsulTxnOp>) =
        understood.filter_map(|(at, wanted)| Some((at, wanted.op.clone().ok()?))).unzip();
    let flaws = wanted.iter().enumerate().filter_map(|(at, wanted)| {
        let flaw = wanted.op.as_ref().err()?;
        Some(TxnError { op_index: at, what: flaw.what.clone(), early: flaw.early })
    });
    let mut failures: Vec<TxnError> = flaws.collect();
    match state.dry_run(&call.requester.caller, &ops) {
        Ok(rows) if failures.is_empty() => return Ok(Ok(rows)),
        Ok(_) => {}
        Err(found) => {
            let placed = found
                .into_iter()
                .filter_map(|failure| Some(OpFailure { op: *places.get(failure.op)?, ..failure }));
            failures.extend(op_errors(wanted, placed.collect()));
        }
    }
    // Errors that are found before any operation is tried hide those of the operations.
    if failures.iter().any(|error| error.early) {
        failures.retain(|error| error.early);
    }
    failures.sort_by_key(|error| error.op_index);
    Ok(Err(failures))
}

/// The response to a transaction. One that bypassed the log has its freshness in `meta`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TxnResponse<'a> {
    results: Option<Vec<Row<'a>>>,
    errors: Option<&'a [TxnError]>,
    #[serde(flatten)]
    meta: Option<BodyMeta>,
}

#[derive(Serialize)]
enum Row<'a> {
    #[serde(rename = "KV")]
    Key(KeyJson<'a>),
    Node(NodeJson<'a>),
    Service(ServiceJson<'a>),
    Check(CheckJson<'a>),
}

fn respond(
    call: &ConsulRequest<'_>,
    state: &State,
    done: TxnResult,
    freshness: Option<&QueryMeta>,
) -> Response<Body> {
    let meta = freshness.map(BodyMeta::new);
    let rows = done.as_ref().ok();
    let results = rows.map(|rows| rows.iter().filter_map(|row| row_of(call, state, row)).collect());
    let errors = done.as_ref().err().map(Vec::as_slice);
    let body = TxnResponse { results, errors, meta };
    let mut response = match freshness {
        Some(_) => response::json(&body, call.pretty()),
        None => response::json_body(go_json::result_to_vec(&body, call.pretty()).into()),
    };
    if done.is_err() {
        response::set_status(&mut response, StatusCode::CONFLICT);
    }
    response
}

/// Converts a result to a row. Returns `None` for a key that JSON cannot represent.
fn row_of<'a>(
    call: &'a ConsulRequest<'_>,
    state: &'a State,
    shown: &'a ConsulTxnRow,
) -> Option<Row<'a>> {
    Some(match shown {
        ConsulTxnRow::Key(key, row) => {
            Row::Key(KeyJson { key: std::str::from_utf8(key).ok()?, row })
        }
        ConsulTxnRow::Node(row) => {
            Row::Node(NodeJson::new(row, call.frontend.cluster.datacenter()))
        }
        ConsulTxnRow::Instance(row) => Row::Service(ServiceJson(row)),
        ConsulTxnRow::Check(row) => {
            let check = CheckJson::of(state, row);
            // A token that was deleted since its write still gets the result.
            Row::Check(match call.acl_filter(state) {
                Ok(acl_filter) => check.for_caller(&acl_filter),
                Err(_) => check,
            })
        }
    })
}
