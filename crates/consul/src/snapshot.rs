//! `/v1/snapshot`: downloads and restores backups.

use axum::body::Body;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderValue, Method, StatusCode};

use remora_cluster::{
    Consistency, ExportError, RestoreError, RestoreOptions, STOPPED_APPLYING, UploadError,
    pack_archive, unpack_upload,
};
use remora_forward::ForwardedBody;
use remora_http::pieces;
use remora_model::limits;
use remora_state::State;

use crate::blocking::{self, Class};
use crate::http::error::ConsulError;
use crate::http::params::Mode;
use crate::http::response;
use crate::operator;
use crate::request::forward::ForwardedRequest;
use crate::request::{ConsulRequest, HttpResult};

pub async fn answer(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    match *call.method {
        Method::PUT => restore(call, body).await,
        _ => save(call).await,
    }
}

/// Returns whether a request is a restore that an edge passes on to a server. Only with ACLs does a
/// token authorize it; without them, the certificate of any edge would suffice to replace all data.
pub fn is_forwardable(call: &ConsulRequest<'_>) -> bool {
    call.method == Method::PUT && call.frontend.cluster.snapshot().acl().enabled()
}

/// Returns the backup of `remora snapshot save` in Consul's archive. With `stale`, it has the local
/// state of this server, even if another one leads.
async fn save(call: ConsulRequest<'_>) -> HttpResult {
    let options = call.options()?;
    let view = blocking::read_now(call.frontend, Class::Keys, &options, State::index).await?;
    let consistency = match options.mode {
        // The state of a server that has stopped applying may be of any age.
        Mode::Stale if !call.frontend.cluster.has_deputy() => Consistency::Local,
        Mode::Stale | Mode::Default | Mode::Consistent => Consistency::Linearizable,
    };
    let (term, index) = (view.state.applied().term, view.state.index());
    // The backup may have to wait for another one.
    drop(view.state);
    let backup = call.frontend.cluster.back_up_at(consistency, &call.requester).await;
    let backup = backup.map_err(save_failure)?;
    let backup = call.frontend.cluster.record_once_sent(backup, &call.requester);
    let (len, pieces) = pack_archive(backup, term, index);
    let response = response::with_body(Body::from_stream(pieces));
    let mut response = response::with_freshness(response, &view.freshness);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-gzip"));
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
    call.check_scope()?;
    let cluster = &call.frontend.cluster;
    let Ok(_permit) = call.frontend.limits.restores.try_acquire() else {
        return Err(ConsulError::busy("too many snapshots are being restored through this agent"));
    };
    if let Err(error) = cluster.require_server() {
        if !is_forwardable(&call) {
            return Err(operator::failed(error));
        }
        let body = ForwardedBody::read_upload(body).await?;
        return Ok(ForwardedRequest::new(&call).write(body).await?);
    }
    if cluster.has_deputy() {
        return Err(ConsulError::new(StatusCode::SERVICE_UNAVAILABLE, STOPPED_APPLYING));
    }
    let pieces = unpack_upload(pieces(body, limits::HTTP_BODY_TIMEOUT));
    let is_set = |name| call.params.all(name).any(|value| matches!(value, "" | "true"));
    let options =
        RestoreOptions { with_access: is_set("with_access"), allow_open: is_set("allow_open") };
    cluster.restore(&call.requester, options, pieces).await?.map_err(restore_failure)?;
    Ok(response::empty(StatusCode::OK))
}

impl From<UploadError> for ConsulError {
    fn from(error: UploadError) -> ConsulError {
        match error {
            UploadError::Body(error) => error.into(),
            UploadError::File(_) => ConsulError::internal(error.to_string()),
        }
    }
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
