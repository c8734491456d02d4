//! `/admin/` endpoints that rotate the agents' certificate authority.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use zeroize::Zeroizing;

use remora_admin_api::{AgentCa, FinishRequest, PendingAgent, RotateRequest};
use remora_cluster::{Consistency, UnmovedAgent};
use remora_identity::Key;
use remora_state::State;

use crate::error::{ApiError, Result};
use crate::json::{Json, parse};
use crate::parts::AdminState;
use crate::request_body::RequestBody;

pub(super) async fn show(parts: AdminState) -> Result<Json<AgentCa>> {
    parts.cluster.require_server()?;
    Ok(describe(&*parts.cluster.read(Consistency::Linearizable).await?))
}

pub(super) async fn rotate(parts: AdminState, body: RequestBody) -> Result<Json<AgentCa>> {
    // The parser's own error could quote the key.
    let expected = |_| {
        ApiError::Request(
            "the body: expected an object with at most `key` and `keep_token`".to_owned(),
        )
    };
    let request: RotateRequest = parse(&body).map_err(expected)?;
    let key = request.key.map(Zeroizing::new).map(|text| parse_key(&text)).transpose()?;
    parts.cluster.begin_rotation(key, request.keep_token).await?;
    Ok(describe(&parts.cluster.snapshot()))
}

pub(super) async fn finish(parts: AdminState, body: RequestBody) -> Result<Json<AgentCa>> {
    let request: FinishRequest = parse(&body)?;
    parts.cluster.finish_rotation(request.force, request.keep_token).await?;
    Ok(describe(&parts.cluster.snapshot()))
}

fn parse_key(text: &str) -> Result<Key> {
    let der = BASE64_STANDARD.decode(text).map(Zeroizing::new);
    let der = der.map_err(|_| ApiError::Request("key: expected Base64".to_owned()))?;
    Key::from_der(&der).map_err(|error| ApiError::Request(format!("key: {error}")))
}

fn describe(state: &State) -> Json<AgentCa> {
    let rotation = state.rotation();
    let pending = UnmovedAgent::all_of(state).into_iter().map(|agent| PendingAgent {
        name: agent.member.name.clone(),
        role: agent.member.role,
        running: agent.is_running,
        can_rejoin: agent.can_rejoin,
    });
    Json(AgentCa {
        root: state.identity().root,
        next_root: rotation.next_root(),
        moved: state.members().filter(|member| rotation.has_moved(member.id)).count(),
        pending: pending.collect(),
    })
}
