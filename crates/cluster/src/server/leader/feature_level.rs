//! Decides when the cluster's feature level is raised. Pure.

use remora_state::State;

/// Returns the feature level that every agent supports, if it is higher than the cluster's. An
/// agent that does not support the cluster's level cannot work: a server could not apply the log,
/// and an edge could not apply replicated rows. An edge that is gone for good is removed from the
/// members after its grace time.
pub fn raise(state: &State) -> Option<u32> {
    // Nearly always the first member ends the search.
    let is_newer = state.members().all(|member| member.level > state.identity().level);
    is_newer.then(|| state.members().map(|member| member.level).min())?
}
