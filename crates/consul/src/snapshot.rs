//! `/v1/snapshot`: downloads and restores backups.

use axum::body::Body;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderValue, Method, Response, StatusCode};

use remora_cluster::{Backup, Consistency, ExportError, RestoreError};
use remora_model::limits;
use remora_net::http::pieces;
use remora_state::State;

use super::blocking::{self, Class, QueryIndex};
use super::http::error::ConsulError;
use super::http::params::{self, Mode};
use super::http::request::{ConsulRequest, HttpResult};
use super::http::response;
use super::operator;

pub async fn answer(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    match *call.method {
        Method::PUT => restore(call, body).await,
        _ => save(call).await,
    }
}

/// Returns the same backup as `remora snapshot save`. With `stale`, it has the local state of this
/// server, even if another one leads.
async fn save(call: ConsulRequest<'_>) -> HttpResult {
    let mut options = call.options()?;
    options.index = 0;
    let mark = |state: &State| QueryIndex { index: state.index(), found: true };
    let view = blocking::read(call.frontend, Class::Keys, &options, Vec::new, mark).await?;
    let consistency = match options.mode {
        Mode::Stale => Consistency::Local,
        Mode::Default | Mode::Consistent => Consistency::Linearizable,
    };
    let backup = call.frontend.cluster.back_up_at(consistency, &call.requester).await;
    let Backup { len, pieces } = backup.map_err(save_failure)?;
    let mut response = Response::new(Body::from_stream(pieces));
    let headers = response.headers_mut();
    response::add_vary(headers);
    response::add_freshness(headers, &view.freshness);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    // With the length, a client detects an incomplete download.
    headers.insert(CONTENT_LENGTH, HeaderValue::from(len));
    Ok(response)
}

fn save_failure(error: ExportError) -> ConsulError {
    match error {
        ExportError::Read(error) => error.into(),
        ExportError::Refused(refusal) => refusal.into(),
        ExportError::Broken(_) => ConsulError::internal(error.to_string()),
    }
}

async fn restore(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    params::same_datacenter(&call.params, &call.frontend.config.datacenter)?;
    params::no_namespace(&call.params)?;
    let cluster = &call.frontend.cluster;
    cluster.require_server().map_err(operator::failed)?;
    let Ok(_permit) = call.frontend.limits.restores.try_acquire() else {
        return Err(ConsulError::new(
            StatusCode::TOO_MANY_REQUESTS,
            "too many snapshots are being restored through this agent",
        ));
    };
    let pieces = pieces(body, limits::HTTP_BODY_TIMEOUT);
    cluster.restore(&call.requester, pieces).await?.map_err(restore_failure)?;
    Ok(response::empty(StatusCode::OK))
}

/// Converts an error. A file that is not a snapshot gets Consul's status too, which its clients
/// know.
fn restore_failure(error: RestoreError) -> ConsulError {
    match error {
        RestoreError::Staging(error) | RestoreError::Cluster(error) => error.into(),
        RestoreError::Refused(refusal) => refusal.into(),
        RestoreError::Backup(_) | RestoreError::UnexpectedResponse => {
            ConsulError::internal(error.to_string())
        }
    }
}
