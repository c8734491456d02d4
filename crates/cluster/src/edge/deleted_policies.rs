//! Reports the policies of this agent's join token that were deleted.

use remora_lifecycle::StatusBoard;
use remora_model::NodeId;
use remora_state::{State, Topic};

use super::Edge;

const SUBJECT: &str = "cluster/policies";

/// Keeps the entry on the status board up to date, and logs each deletion.
pub async fn report(edge: &Edge, status_board: &StatusBoard) {
    let mut watch = edge.replica.watch([Topic::Acl, Topic::Members]);
    let mut reported = None;
    loop {
        let problem = describe(&edge.replica.snapshot(), edge.id());
        if problem != reported {
            if let Some(text) = &problem {
                tracing::warn!("{text}");
            }
            status_board.warn_or_clear(SUBJECT, problem.as_deref());
            reported = problem;
        }
        watch.changed().await;
    }
}

fn describe(state: &State, id: NodeId) -> Option<String> {
    let name = &state.agent(id)?.name;
    let deleted = state.policies_of(id)?.iter().filter(|id| state.acl().policy(**id).is_none());
    let deleted: Vec<String> = deleted.map(ToString::to_string).collect();
    (!deleted.is_empty()).then(|| {
        format!(
            "a policy of this agent's join token was deleted ({}), and a new one with its name does \
             not replace it: create a token with `remora join-token --policy`, run `remora revoke \
             {name}`, and restart the agent with the new token",
            deleted.join(", ")
        )
    })
}
