//! Samples the agent's resident memory, and reports when it approaches the limit.

use std::time::Duration;

use tokio::time::sleep;

use remora_lifecycle::memory::{self, Pressure};
use remora_lifecycle::{Level, Repeats, StatusBoard};
use remora_text::units::human_bytes;

const SUBJECT: &str = "memory";
const ADVICE: &str = "Give this agent more memory, or reduce its data, its clients or its edges.";
const INTERVAL: Duration = Duration::from_secs(1);
/// An idle sidecar is spared these wake-ups.
const URGENT_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(board: StatusBoard) {
    let budget = memory::budget();
    let mut repeats = Repeats::default();
    loop {
        if budget.sample() >= Pressure::High {
            budget.sample_exactly();
        }
        match describe(budget.pressure()) {
            Some(effect) => {
                let limit = human_bytes(budget.limit() as u64);
                let text =
                    format!("the agent has almost used up its {limit} of memory, so {effect}");
                if repeats.is_new(&text) {
                    tracing::warn!(used = budget.resident(), "{text}");
                }
                board.set_with_advice(SUBJECT, Level::Warning, text, ADVICE);
            }
            None => board.clear(SUBJECT),
        }
        let is_urgent = budget.plan_relocation();
        sleep(if is_urgent { URGENT_INTERVAL } else { INTERVAL }).await;
    }
}

fn describe(pressure: Pressure) -> Option<&'static str> {
    match pressure {
        Pressure::Normal => None,
        Pressure::High => Some("it keeps less in caches and history, and may refuse further edges"),
        Pressure::Full | Pressure::Critical => Some("it refuses requests that need more"),
    }
}
