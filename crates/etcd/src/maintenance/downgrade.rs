//! etcd's downgrade call: there is no older version to go back to.

use remora_etcd_proto::downgrade_request::DowngradeAction;
use remora_etcd_proto::{DowngradeRequest, DowngradeResponse};

use crate::auth_interceptor::CallContext;
use crate::error::{Code, EtcdError, Result};

pub(crate) async fn downgrade(
    _: CallContext,
    request: DowngradeRequest,
) -> Result<DowngradeResponse> {
    Err(match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Validate | DowngradeAction::Enable) => {
            EtcdError::invalid(match is_version(&request.version) {
                true => "etcdserver: invalid downgrade target version",
                false => "etcdserver: wrong downgrade target version format",
            })
        }
        Ok(DowngradeAction::Cancel) => {
            EtcdError::precondition("etcdserver: no inflight downgrade job")
        }
        Err(_) => unknown(),
    })
}

fn unknown() -> EtcdError {
    EtcdError::new(Code::Unknown, "etcdserver: unknown method")
}

/// Replaces the gateway's parse error for an unknown action number by etcd's own error.
pub(crate) fn without_action(error: EtcdError) -> EtcdError {
    if error.message.contains("invalid value: integer") { unknown() } else { error }
}

/// Returns whether the text is `X.Y` or `X.Y.Z`.
fn is_version(text: &str) -> bool {
    let parts: Vec<&str> = text.split('.').collect();
    let number = |part: &&str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    matches!(parts.len(), 2 | 3) && parts.iter().all(number)
}
