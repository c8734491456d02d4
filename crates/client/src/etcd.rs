//! etcd's API, through its JSON gateway.

use bytes::Bytes;
use http::Method;
use prost::Message;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use remora_etcd_proto as pb;
use remora_model::KeyRange;

use crate::stream::NO_TIMEOUT;
use crate::{BodyStream, Client, Error, Result};

/// The request of a method that has one response.
pub trait Call: Message + Serialize {
    /// The service and the method in gRPC.
    const METHOD: &str;
    /// The path in the JSON gateway.
    const PATH: &str;
    type Response: Message + Default + DeserializeOwned;
}

macro_rules! calls {
    ($($request:ident -> $response:ident, $method:literal, $path:literal;)*) => {$(
        impl Call for pb::$request {
            const METHOD: &str = $method;
            const PATH: &str = $path;
            type Response = pb::$response;
        }
    )*};
}

calls! {
    RangeRequest -> RangeResponse, "KV/Range", "/v3/kv/range";
    PutRequest -> PutResponse, "KV/Put", "/v3/kv/put";
    DeleteRangeRequest -> DeleteRangeResponse, "KV/DeleteRange", "/v3/kv/deleterange";
    TxnRequest -> TxnResponse, "KV/Txn", "/v3/kv/txn";
    LeaseGrantRequest -> LeaseGrantResponse, "Lease/LeaseGrant", "/v3/lease/grant";
    LeaseRevokeRequest -> LeaseRevokeResponse, "Lease/LeaseRevoke", "/v3/lease/revoke";
    LeaseTimeToLiveRequest -> LeaseTimeToLiveResponse, "Lease/LeaseTimeToLive", "/v3/lease/timetolive";
    LeaseLeasesRequest -> LeaseLeasesResponse, "Lease/LeaseLeases", "/v3/lease/leases";
    AuthenticateRequest -> AuthenticateResponse, "Auth/Authenticate", "/v3/auth/authenticate";
    AuthStatusRequest -> AuthStatusResponse, "Auth/AuthStatus", "/v3/auth/status";
    AuthUserListRequest -> AuthUserListResponse, "Auth/UserList", "/v3/auth/user/list";
    AuthUserGetRequest -> AuthUserGetResponse, "Auth/UserGet", "/v3/auth/user/get";
    AuthRoleListRequest -> AuthRoleListResponse, "Auth/RoleList", "/v3/auth/role/list";
    AuthRoleGetRequest -> AuthRoleGetResponse, "Auth/RoleGet", "/v3/auth/role/get";
}

/// Returns the request for all keys that start with `prefix`.
pub fn prefix_range(prefix: &str) -> pb::RangeRequest {
    let KeyRange { key, end } = KeyRange::prefix(&Bytes::from(prefix.to_owned()));
    pb::RangeRequest { key, range_end: end, ..Default::default() }
}

/// One line of a streaming method.
#[derive(Deserialize)]
struct Line<T> {
    result: Option<T>,
    error: Option<Status>,
}

#[derive(Deserialize)]
struct Status {
    message: String,
}

pub struct WatchStream<'a>(BodyStream<'a>);

impl Client {
    pub async fn call<C: Call>(&self, request: &C) -> Result<C::Response> {
        self.send_json(Method::POST, C::PATH, request).await?.json()
    }

    /// Renews a lease once, and returns whether it still exists.
    pub async fn renew_lease(&self, id: i64) -> Result<bool> {
        let request = pb::LeaseKeepAliveRequest { id };
        let line: Line<pb::LeaseKeepAliveResponse> =
            self.send_json(Method::POST, "/v3/lease/keepalive", &request).await?.json()?;
        Ok(line.result.is_some_and(|response| response.ttl != 0))
    }

    pub async fn watch(&self, create: &pb::WatchCreateRequest) -> Result<WatchStream<'_>> {
        let request = self.request(Method::POST, "/v3/watch").await?.timeout(NO_TIMEOUT);
        Ok(WatchStream(self.stream(request.json(&json!({ "create_request": create }))).await?))
    }
}

impl WatchStream<'_> {
    /// Returns the next response. The end of the stream is an error.
    pub async fn next(&mut self) -> Result<pb::WatchResponse> {
        let line = self.0.next_line().await?;
        let line = line.ok_or_else(|| Error::Stream("the agent closed the stream".to_owned()))?;
        let line: Line<pb::WatchResponse> =
            serde_json::from_slice(&line).map_err(|_| self.0.client.unexpected_response())?;
        if let Some(Status { message }) = line.error {
            return Err(Error::Stream(description(&message).to_owned()));
        }
        let mut response = line.result.unwrap_or_default();
        response.cancel_reason = description(&response.cancel_reason).to_owned();
        Ok(response)
    }
}

/// Returns an error text without the prefixes that gRPC and etcd add.
fn description(error: &str) -> &str {
    let text = error.split_once(" desc = ").map_or(error, |(_, text)| text);
    text.strip_prefix("etcdserver: ").unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_shown_without_protocol_prefixes() {
        let raw = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
        assert_eq!(description(raw), "permission denied");
        assert_eq!(description("no leader"), "no leader");
    }
}
