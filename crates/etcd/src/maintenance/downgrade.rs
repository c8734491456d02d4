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

/// Returns etcd's own error if a JSON request has an action number that the gateway cannot parse.
pub(crate) fn unknown_action(body: &[u8]) -> Option<EtcdError> {
    #[derive(serde::Deserialize)]
    struct Numbered {
        action: i128,
    }
    let Numbered { action } =
        serde_json::Deserializer::from_slice(body).into_iter::<Numbered>().next()?.ok()?;
    (!i32::try_from(action).is_ok_and(DowngradeAction::is_valid)).then(unknown)
}

/// Returns whether the text is `X.Y` or `X.Y.Z`.
fn is_version(text: &str) -> bool {
    let parts: Vec<&str> = text.split('.').collect();
    let number = |part: &&str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    matches!(parts.len(), 2 | 3) && parts.iter().all(number)
}
