//! Keeps results, deregistrations and the config's services flowing while the catalog is full.
//!
//! A command is refused as a whole. The worker adds two things to it that may need space: the output
//! of checks, and rows of apps that the catalog has lost. It gives those up, and sends the rest again.

use std::time::Duration;

use tokio::time::Instant;

use remora_model::Source;
use remora_state::{CatalogOp, CommandRejected, RESERVED_OUTPUT, reserved_output};

use super::Worker;
use crate::catalog_update::CatalogUpdate;

/// Interval of the attempts to restore lost rows.
const RETRY: Duration = Duration::from_secs(2);

pub(super) fn puts_api_row(op: &CatalogOp) -> bool {
    matches!(
        op,
        CatalogOp::PutInstance { source: Source::Api, .. }
            | CatalogOp::PutCheck { source: Source::Api, .. }
    )
}

impl Worker {
    /// Queues the content of a refused command again, if its next version will be smaller.
    pub(super) fn retry_smaller(&mut self, update: &mut CatalogUpdate, refusal: &CommandRejected) {
        let mut is_smaller = update.restores_api_rows;
        if is_smaller {
            self.sync.no_space = Some(refusal.clone());
        }
        for op in &update.ops {
            if let CatalogOp::Report { check, .. } = op
                && let Some(check) = self.local.check_mut(check)
                && check.output.len() > RESERVED_OUTPUT
            {
                check.output = reserved_output(&check.output).to_owned();
                is_smaller = true;
            }
        }
        if is_smaller {
            self.unsent.reports.append(&mut update.reports);
            update.requests.drain(..).rev().for_each(|pending| self.queue.push_front(pending));
        }
    }

    /// Leaves lost rows to a later comparison if they have just been refused, and returns why.
    pub(super) fn defer_api_rows(
        &mut self,
        ops: &mut Vec<CatalogOp>,
        now: Instant,
    ) -> Option<CommandRejected> {
        let refusal = self.sync.no_space.take()?;
        ops.retain(|op| !puts_api_row(op));
        self.sync.is_dirty = true;
        self.sync.compare_after = now + RETRY;
        Some(refusal)
    }
}
