//! Chooses how much of the state a receiver gets: the most that fits into its memory. Pure.
//!
//! The source chooses, because it knows the sizes before it sends anything. A receiver whose state
//! outgrows its memory ends the stream, and the next one has a smaller extent.

use remora_lifecycle::memory;
use remora_model::NodeId;
use remora_model::limits::WARNING_PERCENT;
use remora_state::{Extent, State};

use super::messages::ReplicationRequest;

/// Returns whether the receiver gets every change, and not a view.
pub(super) fn gets_all(state: &State, receiver: NodeId, request: &ReplicationRequest) -> bool {
    state.view().is_none()
        && state.may_hold_all(receiver)
        && fits(state, request, Extent::All, state.usage().shared())
}

/// Returns the extent for a receiver. May take as long as selecting its view.
pub(super) fn choose(state: &State, receiver: NodeId, request: &ReplicationRequest) -> Extent {
    if gets_all(state, receiver, request) {
        return Extent::All;
    }
    if fits(state, request, Extent::Catalog, state.usage().without_keys()) {
        return Extent::Catalog;
    }
    // Policies may leave out most of the catalog.
    let view = state.view_of(receiver, Extent::Catalog).filter(|it| !it.rights.is_unlimited());
    match view.map(|view| view.select(state).usage().without_keys()) {
        Some(size) if fits(state, request, Extent::Catalog, size) => Extent::Catalog,
        _ => Extent::OwnNode,
    }
}

fn fits(state: &State, request: &ReplicationRequest, extent: Extent, size: u64) -> bool {
    let (Some(extents), Some(max_state)) = (request.extents, request.max_state) else {
        return true;
    };
    // A server may hold more keys than it has the memory to encode.
    let encodes_keys = extent == Extent::All && state.history().is_some();
    let max_state =
        if encodes_keys { max_state.min(memory::budget().shared_snapshot()) } else { max_state };
    // Without a margin, keys near the bound would be dropped and fetched again and again. The
    // catalog has none: lookups depend on it, so it returns as soon as it fits.
    let regains_keys = extent == Extent::All && extents.held < Extent::All;
    let room = if regains_keys { max_state / 100 * WARNING_PERCENT } else { max_state };
    extent <= extents.max && size <= room
}
