//! Reports edges and relays of older releases whose memory is too small for the state. They cannot
//! hold less, and once they stop replicating, they would only seem unreachable.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use remora_lifecycle::{Level, StatusBoard};
use remora_model::limits::WARNING_PERCENT;
use remora_model::{NodeId, NodeName};
use remora_state::State;

use super::messages::ReplicationRequest;

const SUBJECT: &str = "cluster/edges";
/// Long enough for a refused receiver to ask each server again.
const EXPIRY: Duration = Duration::from_secs(40);
const UPDATE_INTERVAL: Duration = Duration::from_secs(2);

/// The last receiver that was almost full, and the percentage of its bound that the state needs.
#[derive(Clone, Default)]
pub struct ReceiverMemory(watch::Sender<Option<(NodeName, u64)>>);

impl ReceiverMemory {
    /// Returns false if the receiver cannot hold the least that it could get. The size of a view is
    /// not known here.
    pub(super) fn check(
        &self,
        state: &State,
        receiver: Option<NodeId>,
        request: &ReplicationRequest,
    ) -> bool {
        let Some(max) = request.max_state else { return true };
        if request.extents.is_some() {
            return state.usage().access <= max;
        }
        let size = state.usage().shared();
        let percent = size * 100 / max.max(1);
        if percent < WARNING_PERCENT || receiver.is_some_and(|id| !state.may_hold_all(id)) {
            return true;
        }
        if let Some(member) = receiver.and_then(|id| state.member(id)) {
            self.0.send_replace(Some((member.name.clone(), percent)));
        }
        size <= max
    }

    pub async fn report(self, board: StatusBoard) {
        let mut last = self.0.subscribe();
        loop {
            let is_current = timeout(EXPIRY, last.changed()).await.is_ok();
            let Some((name, percent)) = last.borrow().clone().filter(|_| is_current) else {
                board.clear(SUBJECT);
                continue;
            };
            let text = format!(
                "the data needs {percent} % of the memory that node {name} has for it. Above 100 %, an \
                 edge stops replicating and seems unreachable: give edges more memory, or delete data"
            );
            board.set(SUBJECT, Level::Warning, text);
            sleep(UPDATE_INTERVAL).await;
        }
    }
}
