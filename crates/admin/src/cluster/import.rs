//! `/admin/import/etcd`: imports etcd's keys, leases, users and roles.

use axum::Extension;
use axum::body::Body;
use axum::response::Response;
use http::{Request, StatusCode};

use remora_access::DefaultPolicy;
use remora_admin_api::ImportParams;
use remora_cluster::{
    AdminError, AuthenticatedCaller, BackupPart, Cluster, ImportError, ImportOptions,
};
use remora_http::pieces;
use remora_model::limits;
use remora_state::{Command, CommandRejected, ImportRejected};

use super::acl::enable_acls;
use crate::error::{ApiError, Result};
use crate::parts::AdminState;
use crate::response::{JSON, build_response};
use crate::snapshot::{Limiter, admit, upload_failure};

/// Imports the data in the body, either completely or not at all.
pub async fn etcd(
    parts: AdminState,
    Extension(limiter): Limiter,
    Extension(requester): Extension<AuthenticatedCaller>,
    request: Request<Body>,
) -> Result<Response> {
    let _permit = admit(&parts, limiter)?;
    let Some(ImportParams { force, with_access, dry_run, stale, source }) =
        parse_params(request.uri().query())
    else {
        let text = "the parameters are `force`, `with_access`, `dry_run` and `stale`, each alone or \
                    true or false, and the number `source`";
        return Err(ApiError::Request(text.to_owned()));
    };
    if !dry_run {
        parts.cluster.discard_staged_import().await;
    }
    let body = pieces(request.into_body(), limits::HTTP_BODY_TIMEOUT);
    let data = parts.cluster.read_backup(BackupPart::All, body).await.map_err(upload_failure)?;
    let options = ImportOptions { force, with_access, stale, source };
    let result = match data {
        Ok(data) if dry_run => parts.cluster.preview_import(&data, options).await,
        Ok(data) => parts.cluster.import_etcd(&requester, data, options).await,
        Err(error) => Err(error.into()),
    };
    if !dry_run
        && result.is_ok()
        && let Err(error) = close_catalog(&parts.cluster).await
    {
        let text = format!(
            "the data is imported, but anonymous clients can still use the catalog: {error}; import again"
        );
        return Err(ApiError::Other(StatusCode::SERVICE_UNAVAILABLE, text));
    }
    let (status, summary) = match result {
        Ok(summary) => (StatusCode::OK, summary),
        Err(ImportError::Rejected(ImportRejected::Conflicts(summary))) => {
            (StatusCode::CONFLICT, *summary)
        }
        Err(error) => return Err(ApiError::Other(status_of(&error), error.to_string())),
    };
    Ok(build_response(status, JSON, serde_json::json!(summary).to_string()))
}

/// etcd's authentication does not cover the catalog, whose health checks make an agent fetch any URL.
/// So ACLs close it, unless it has services, whose discovery would stop.
async fn close_catalog(cluster: &Cluster) -> Result<(), AdminError> {
    let state = cluster.snapshot();
    if state.accounts().enabled()
        && !state.acl().enabled()
        && state.service_names().all(|name| name.as_str() == "consul")
    {
        cluster.decide(Command::Acl(enable_acls(DefaultPolicy::Deny))).await?;
    }
    Ok(())
}

/// Returns `None` for an unknown parameter: a misspelled `dry_run` must not import anything.
fn parse_params(query: Option<&str>) -> Option<ImportParams> {
    let mut options = ImportParams::default();
    for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, "true"));
        match name {
            "force" => options.force = value.parse().ok()?,
            "with_access" => options.with_access = value.parse().ok()?,
            "dry_run" => options.dry_run = value.parse().ok()?,
            "stale" => options.stale = value.parse().ok()?,
            "source" => options.source = value.parse().ok()?,
            "token" => {}
            _ => return None,
        }
    }
    Some(options)
}

fn status_of(error: &ImportError) -> StatusCode {
    match error {
        ImportError::Refused(CommandRejected::Denied(_)) => StatusCode::FORBIDDEN,
        ImportError::Encoding(_)
        | ImportError::Rejected(_)
        | ImportError::Level
        | ImportError::Refused(_) => StatusCode::BAD_REQUEST,
        ImportError::Read(_) | ImportError::Staging(_) => StatusCode::SERVICE_UNAVAILABLE,
        ImportError::Unknown(_) => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_parameters_are_accepted() {
        let options = |force, dry_run| Some(ImportParams { force, dry_run, ..Default::default() });
        for (query, expected) in [
            ("", options(false, false)),
            ("force", options(true, false)),
            ("force=false&dry_run", options(false, true)),
            ("token=t&dry_run=true&force", options(true, true)),
            ("stale", Some(ImportParams { stale: true, ..ImportParams::default() })),
            ("dry-run", None),
            ("force=no", None),
        ] {
            assert_eq!(parse_params(Some(query)), expected, "{query}");
        }
    }
}
