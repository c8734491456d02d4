//! Measures the memory that a restore or an import finds taken. Every server applies it, so the one with
//! the busiest clients decides whether it fits.

use std::time::Duration;

use futures::future::join_all;

use remora_lifecycle::{block_in_place, memory};
use remora_model::Feature;
use remora_state::State;

use super::Server;
use crate::peer::calls;
use crate::peer::messages::health::RestoreMemory;

/// A server that does not answer is probably down, and applies the restore before it has clients again.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Measures this process.
pub fn measure(state: &State) -> RestoreMemory {
    let budget = memory::budget();
    let room = budget.server().two_states();
    // A smaller server must limit no other. It stays behind if the restore does not fit.
    if state.is_below_majority(room) {
        return RestoreMemory::UNLIMITED;
    }
    let surplus = state.majority_capacity().map_or(0, |it| room.saturating_sub(it.restore));
    let staged = state.usage().staged;
    let taken = block_in_place(|| budget.in_use()).saturating_sub(staged + surplus);
    RestoreMemory { taken, spare: budget.room_to_restore() + staged }
}

/// Returns the worst figures of the other servers.
pub async fn measure_others(server: &Server) -> RestoreMemory {
    let state = server.replica.snapshot();
    let others = state.servers().filter(|it| it.id != server.id());
    let others = others.filter(|_| state.supports(Feature::RestoreRoom));
    let addresses = Vec::from_iter(others.filter_map(|it| server.peer_addresses.addr(it.id)));
    drop(state);
    let call = calls::measure_memory();
    let answers = addresses.into_iter().map(|addr| call.send(&server.pool, addr, TIMEOUT));
    join_all(answers)
        .await
        .into_iter()
        .flatten()
        .fold(RestoreMemory::UNLIMITED, RestoreMemory::worse)
}
