//! Compares an agent's row in the member table with what it should be. Pure.

use remora_model::NodeId;
use remora_state::{Admission, Command, State};

/// Returns the command that corrects or restores a member's row. Returns `None` if the row is
/// correct or the member is unknown.
pub fn contact(state: &State, id: NodeId, own: &Admission) -> Option<Command> {
    let row = state.agent(id)?;
    let right = state.lost_member(id).is_none()
        && row.peer_addr == own.peer_addr
        && *row.client_urls == own.client_urls
        && *row.version == own.version
        && row.level == own.level;
    (!right).then(|| Command::UpdateMember {
        id,
        peer_addr: own.peer_addr,
        client_urls: own.client_urls.clone(),
        version: own.version.clone(),
        level: own.level,
    })
}
