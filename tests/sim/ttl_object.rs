//! etcd's leases and Consul's sessions, and the requests that manage them.

use std::fmt;
use std::time::Duration;

use serde_json::json;

use remora_model::{LeaseId, SessionId};
use remora_state::State;

use super::api::{Api, CALL_TIMEOUT, Call, Failure, number};

/// The node of all sessions. No agent runs it, so sessions end by their TTL only.
const NODE: &str = "s";
/// How long nobody can acquire a lock that a session has lost.
pub const LOCK_DELAY: Duration = Duration::from_secs(1);

/// A lease or a session. Both are tested alike, but through different APIs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TtlObject {
    Lease(LeaseId),
    Session(SessionId),
}

impl TtlObject {
    /// Grants a lease. `ttl` is a whole number of seconds.
    pub async fn grant_lease(api: &Api, host: usize, ttl: Duration) -> Result<TtlObject, Failure> {
        let grant = Call::etcd("lease/grant", &json!({ "TTL": ttl.as_secs() }));
        let reply = api.send(host, &grant, CALL_TIMEOUT).await?;
        Ok(TtlObject::Lease(LeaseId(i64::try_from(number(&reply.json["ID"])).unwrap())))
    }

    pub async fn create_session(
        api: &Api,
        host: usize,
        ttl: Duration,
    ) -> Result<TtlObject, Failure> {
        let session = json!({
            "Node": NODE,
            "NodeChecks": [],
            "TTL": format!("{}us", ttl.as_micros()),
            "LockDelay": format!("{}ms", LOCK_DELAY.as_millis()),
        });
        let create = Call::consul_put("session/create", session.to_string());
        let reply = match api.send(host, &create, CALL_TIMEOUT).await {
            Err(Failure::Status(_, text)) if text.contains("Missing node registration") => {
                api.send(host, &Call::register_node(NODE), CALL_TIMEOUT).await?;
                api.send(host, &create, CALL_TIMEOUT).await?
            }
            result => result?,
        };
        let digits = reply.json["ID"].as_str().unwrap().replace('-', "");
        Ok(TtlObject::Session(SessionId(u128::from_str_radix(&digits, 16).unwrap())))
    }

    /// Renews the TTL. Returns false if the object no longer exists.
    pub async fn keep_alive(
        self,
        api: &Api,
        host: usize,
        limit: Duration,
    ) -> Result<bool, Failure> {
        match self {
            TtlObject::Lease(_) => {
                let renew = Call::etcd("lease/keepalive", &json!({ "ID": self.to_string() }));
                let reply = api.send(host, &renew, limit).await?;
                let result = reply.json.get("result").ok_or(Failure::Disconnected)?;
                Ok(number(&result["TTL"]) > 0)
            }
            TtlObject::Session(_) => {
                let renew = Call::consul_put(&format!("session/renew/{self}"), "");
                match api.send(host, &renew, limit).await {
                    Ok(_) => Ok(true),
                    Err(Failure::Status(404, _)) => Ok(false),
                    Err(failure) => Err(failure),
                }
            }
        }
    }

    /// Returns the call that ends the object.
    pub fn revocation(self) -> Call {
        match self {
            TtlObject::Lease(_) => Call::etcd("lease/revoke", &json!({ "ID": self.to_string() })),
            TtlObject::Session(_) => Call::consul_put(&format!("session/destroy/{self}"), ""),
        }
    }

    pub fn is_in(self, state: &State) -> bool {
        match self {
            TtlObject::Lease(id) => state.lease(id).is_some(),
            TtlObject::Session(id) => state.session(id).is_some(),
        }
    }
}

/// Writes the id as its API expects it.
impl fmt::Display for TtlObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TtlObject::Lease(id) => write!(f, "{}", id.0),
            TtlObject::Session(id) => write!(f, "{id}"),
        }
    }
}
