//! Reports what an edge or a relay leaves out because its memory is too small.

use remora_lifecycle::{Level, StatusBoard};
use remora_model::NodeId;
use remora_model::limits::WARNING_PERCENT;
use remora_state::{Extent, State};
use remora_text::units::human_bytes;

use crate::peer::status::CATALOG_MEMORY;
use crate::replication::apply_stream::RequestOptions;

const ADVICE: &str =
    "Give the agent more memory, or limit it with policies to the services it uses.";

pub struct MemoryReport {
    status_board: StatusBoard,
    /// The extent that was logged last.
    logged: Option<Extent>,
}

impl MemoryReport {
    pub fn new(status_board: StatusBoard) -> MemoryReport {
        MemoryReport { status_board, logged: None }
    }

    pub fn update(&mut self, state: &State, me: NodeId, options: &RequestOptions) {
        let wanted = if state.may_hold_all(me) { options.max_extent } else { Extent::Catalog };
        let extent = state.extent();
        let before = self.logged.replace(extent).unwrap_or(wanted);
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
