//! Decodes `session/create`.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use remora_go::duration;
use remora_model::{SessionId, limits};
use remora_state::{Behavior, PRESENCE_CHECK, ServiceCheck, SessionDef};

use crate::http::decode::{self, DecodeError, Fields};
use crate::http::error::{ConsulError, Result};

const LOCK_DELAY: i64 = 15_000_000_000;
/// A lock-delay below this number of nanoseconds is in seconds, whatever its unit.
const SECONDS_BELOW: i64 = 1000;
/// Go's name for the type that a body is decoded to.
const TYPE: &str = "struct { LockDelay interface {}; *structs.Alias }";

/// Decodes a session, which has no id yet. The defaults are this agent's node, its presence check,
/// a lock-delay of 15 s, and no TTL. Unknown fields are ignored, as in Consul.
pub fn decode(body: &[u8], node: &str, ttl_min: Duration) -> Result<SessionDef> {
    if body.len() > limits::SESSION_DEFINITION {
        let max = limits::SESSION_DEFINITION;
        return Err(ConsulError::bad(format!(
            "Session definition is too large: at most {max} bytes"
        )));
    }
    // Only this endpoint accepts an empty body as an empty object.
    let body = if body.is_empty() { b"{}" } else { body };
    let mut fields = decode::object_of_type(body, "", TYPE)?;
    let mut def = read(&mut fields, node)?;
    let behavior = fields.text_of(&["Behavior"], "structs.SessionBehavior")?;
    if def.node.is_empty() {
        return Err(ConsulError::internal("Must provide Node"));
    }
    def.behavior = match behavior.as_str() {
        "" | "release" => Behavior::Release,
        "delete" => Behavior::Delete,
        other => return Err(ConsulError::internal(format!("Invalid Behavior setting '{other}'"))),
    };
    def.ttl = ttl(&def.ttl_text, ttl_min)?;
    Ok(def)
}

fn read(fields: &mut Fields, node: &str) -> Result<SessionDef, DecodeError> {
    let named = |names: Vec<String>| names.into_iter().map(Arc::from).collect::<Vec<Arc<str>>>();
    let older = fields.strings_if_named("Checks")?.map(named);
    let newer = fields.strings_if_named("NodeChecks")?.map(named);
    let (checks, node_checks) = checks(older, newer);
    let service_checks = fields.objects_if_given(&["ServiceChecks"], "structs.ServiceCheck")?;
    let service_check = |mut fields: Fields| {
        let (id, namespace) = (fields.string(&["ID"])?, fields.string(&["Namespace"])?);
        Ok(ServiceCheck { id: id.into(), namespace })
    };
    Ok(SessionDef {
        id: SessionId::NOBODY,
        name: fields.string(&["Name"])?,
        node: fields.string_if_given(&["Node"])?.map_or_else(|| node.into(), Arc::from),
        behavior: Behavior::default(),
        ttl: None,
        ttl_text: fields.string(&["TTL"])?,
        lock_delay: lock_delay(fields.take(&["LockDelay"]))?,
        node_checks,
        service_checks: service_checks
            .map(|checks| checks.into_iter().map(service_check).collect())
            .transpose()?,
        checks,
    })
}

/// Returns the checks for the older field `Checks` and the newer `NodeChecks`. If either list is
/// given and empty, the session does not depend on the presence of its node. The older list is
/// shown again unless it has only the presence check.
fn checks(
    older: Option<Vec<Arc<str>>>,
    newer: Option<Vec<Arc<str>>>,
) -> (Vec<Arc<str>>, Vec<Arc<str>>) {
    let presence = || vec![Arc::from(PRESENCE_CHECK)];
    match (older, newer) {
        (Some(older), _) if older.is_empty() => (Vec::new(), Vec::new()),
        (_, Some(newer)) if newer.is_empty() => (Vec::new(), Vec::new()),
        (older, newer) => {
            let older = older.filter(|checks| *checks != presence()).unwrap_or_default();
            (older, newer.unwrap_or_else(presence))
        }
    }
}

/// Returns the lock-delay in nanoseconds. A value that is neither text nor a number counts as 0.
fn lock_delay(given: Option<Value>) -> Result<i64, DecodeError> {
    let nanoseconds = match given {
        None => return Ok(LOCK_DELAY),
        Some(Value::String(text)) => {
            duration::parse(&text).map_err(|error| DecodeError::new(error.to_string()))?
        }
        Some(Value::Number(number)) => number.as_f64().unwrap_or_default() as i64,
        Some(_) => 0,
    };
    Ok(match nanoseconds {
        seconds if seconds < SECONDS_BELOW => seconds.saturating_mul(1_000_000_000),
        nanoseconds => nanoseconds,
    })
}

/// Returns `None` if the session does not expire.
fn ttl(text: &str, least: Duration) -> Result<Option<Duration>> {
    if text.is_empty() {
        return Ok(None);
    }
    let nanoseconds = duration::parse(text)
        .map_err(|why| ConsulError::internal(format!("Session TTL '{text}' invalid: {why}")))?;
    let most = limits::SESSION_TTL.1;
    match duration::positive(nanoseconds) {
        None if nanoseconds == 0 => Ok(None),
        Some(ttl) if (least..=most).contains(&ttl) => Ok(Some(ttl)),
        _ => Err(ConsulError::internal(format!(
            "Invalid Session TTL '{nanoseconds}', must be between [{}={}]",
            duration::format(least),
            duration::format(most)
        ))),
    }
}
