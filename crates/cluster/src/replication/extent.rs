//! Chooses how much of the state a receiver gets: the most that fits into its memory. Pure.
//!
//! The source chooses, because it knows the sizes before it sends anything. A receiver whose state
//! outgrows its memory ends the stream, and the next one has a smaller extent.

use remora_lifecycle::memory;
use remora_model::NodeId;
use remora_model::limits::WARNING_PERCENT;
use remora_state::{Extent, State};

use super::messages::{Extents, ReplicationRequest};

/// Fewer bytes of keys delay a start less than a second stream would.
const FEW_KEYS: u64 = 1 << 20;

/// Returns the request to serve in place of `request`, if the receiver gets the catalog before the
/// keys, because its lookups and registrations would otherwise wait for them.
pub(super) fn catalog_first(
    state: &State,
    receiver: NodeId,
    request: &ReplicationRequest,
) -> Option<ReplicationRequest> {
    let extents = request.extents.filter(|_| request.is_starting)?;
    let with = |extents| ReplicationRequest { extents: Some(extents), ..*request };
    let catalog = state.usage().without_keys();
    let keys = state.usage().shared().saturating_sub(catalog);
    let for_keys = with(Extents { held: Extent::All, ..extents });
    (keys > catalog.max(FEW_KEYS) && gets_all(state, receiver, &for_keys, false))
        .then(|| with(Extents { max: Extent::Catalog, ..extents }))
}

/// Returns whether the receiver gets every change, and not a view. `can_resume`: it needs no snapshot
/// for that.
pub(super) fn gets_all(
    state: &State,
    receiver: NodeId,
    request: &ReplicationRequest,
    can_resume: bool,
) -> bool {
    let size = state.usage().shared();
    // A source may hold more keys than it has the memory to encode.
    let encodable = if can_resume { u64::MAX } else { memory::budget().shared_snapshot() };
    let max_state = request.max_state.map(|max| max.min(encodable));
    state.view().is_none()
        && state.may_hold_all(receiver)
        && fits(&ReplicationRequest { max_state, ..*request }, Extent::All, size)
}

/// Returns the extent for a receiver that needs a snapshot. May take as long as selecting its view.
pub(super) fn choose(state: &State, receiver: NodeId, request: &ReplicationRequest) -> Extent {
    if gets_all(state, receiver, request, false) {
        return Extent::All;
    }
    if fits(request, Extent::Catalog, state.usage().without_keys()) {
        return Extent::Catalog;
    }
    // Policies may leave out most of the catalog.
    let view =
        state.view_of(receiver, Extent::Catalog).filter(|it| !it.rights.is_unlimited_everywhere());
    match view.map(|view| view.select(state).usage().without_keys()) {
        Some(size) if fits(request, Extent::Catalog, size) => Extent::Catalog,
        _ => Extent::OwnNode,
    }
}

fn fits(request: &ReplicationRequest, extent: Extent, size: u64) -> bool {
    let (Some(extents), Some(max_state)) = (request.extents, request.max_state) else {
        return true;
    };
    // Without a margin, keys near the bound would be dropped and fetched again and again. The
    // catalog has none: lookups depend on it, so it returns as soon as it fits.
    let regains_keys = extent == Extent::All && extents.held < Extent::All;
    let room = if regains_keys { max_state / 100 * WARNING_PERCENT } else { max_state };
    extent <= extents.max && size <= room
}
