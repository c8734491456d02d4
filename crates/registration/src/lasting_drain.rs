//! Reports a drain that no stop has followed. Its node gets no traffic, although every check passes.

use std::time::Duration;

use tokio::time::Instant;

use remora_lifecycle::{Level, StatusBoard};

const SUBJECT: &str = "drain";
const TEXT: &str = "the node is drained, so its instances are out of service; \
    `remora maint --disable` on it ends the drain";

pub(super) struct LastingDrain {
    status_board: StatusBoard,
    /// How long a drain may take without being a problem.
    delay: Duration,
    /// When the current drain is reported, unless it has been.
    due: Option<Instant>,
}

impl LastingDrain {
    pub(super) fn new(status_board: StatusBoard, delay: Duration) -> LastingDrain {
        LastingDrain { status_board, delay, due: None }
    }

    pub(super) fn update(&mut self, is_drained: bool, now: Instant) {
        if !is_drained {
            self.due = None;
            self.status_board.clear(SUBJECT);
        } else if !self.status_board.contains(SUBJECT) {
            self.due.get_or_insert(now + self.delay);
        }
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }

    pub(super) fn tick(&mut self, now: Instant) {
        if self.due.take_if(|due| *due <= now).is_some() {
            tracing::warn!("{TEXT}");
            self.status_board.set(SUBJECT, Level::Warning, TEXT);
        }
    }
}
