//! Reports what an edge or a relay leaves out because its memory is too small.

use std::time::Duration;

use tokio::time::Instant;

use remora_lifecycle::{Level, StatusBoard};
use remora_model::NodeId;
use remora_model::limits::WARNING_PERCENT;
use remora_state::{Extent, State};
use remora_text::units::human_bytes;

use crate::peer::status::CATALOG_MEMORY;
use crate::replication::apply_stream::StreamApplier;

const ADVICE: &str =
    "Give the agent more memory, or limit it with policies to the services it uses.";

/// A starting edge gets the catalog first. Unless its keys begin to arrive within this time, they
/// do not fit.
const KEYS_DELAY: Duration = Duration::from_secs(5);

pub struct MemoryReport {
    status_board: StatusBoard,
    /// The extent that was logged last.
    logged: Option<Extent>,
    first_sync: Option<Instant>,
}

impl MemoryReport {
    pub fn new(status_board: StatusBoard) -> MemoryReport {
        MemoryReport { status_board, logged: None, first_sync: None }
    }

    pub fn update(&mut self, applier: &StreamApplier, me: NodeId) {
        let (state, options) = (applier.state(), &applier.options);
        let wanted = if state.may_hold_all(me) { options.max_extent } else { Extent::Catalog };
        let extent = state.extent();
        let is_new = self.first_sync.get_or_insert_with(Instant::now).elapsed() < KEYS_DELAY;
        let awaits_keys = extent == Extent::Catalog
            && self.logged.is_none()
            && (is_new || applier.is_receiving_snapshot());
        let before =
            if awaits_keys { extent } else { self.logged.replace(extent).unwrap_or(wanted) };
        let problem = describe(state, options.max_state);
        match (extent, &problem) {
            _ if extent == before => {}
            (Extent::OwnNode, Some((_, text))) => tracing::error!("{text}"),
            // Apps lose nothing by that, so it is no problem in the status.
            _ if extent < wanted => tracing::warn!(
                "the keys do not fit into the memory of this agent or of its source: it holds only \
                 those in use, and forwards other requests for keys"
            ),
            _ if before < wanted => tracing::info!("the data fits into this agent's memory again"),
            _ => {}
        }
        match problem {
            Some((level, text)) => {
                self.status_board.set_with_advice(CATALOG_MEMORY, level, text, ADVICE);
            }
            None => self.status_board.clear(CATALOG_MEMORY),
        }
    }
}

/// Returns the problem of a catalog that does not fit, or soon will not. The texts have no changing
/// numbers, so that a server shows the equal problems of many agents as one.
fn describe(state: &State, max_state: u64) -> Option<(Level, String)> {
    if state.extent() == Extent::OwnNode {
        let text = format!(
            "the catalog does not fit into the {} of memory that this agent has for it: its own \
             apps stay listed, but its DNS and upstreams no longer follow the catalog",
            human_bytes(max_state)
        );
        return Some((Level::Failed, text));
    }
    (state.usage().without_keys() > max_state / 100 * WARNING_PERCENT).then(|| {
        let text = format!(
            "the catalog takes more than {WARNING_PERCENT} % of the {} of memory that this agent \
             has for it",
            human_bytes(max_state)
        );
        (Level::Warning, text)
    })
}
