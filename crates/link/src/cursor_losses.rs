//! Stops using cursors at an address that keeps losing them.
//!
//! A cursor lives at one agent. Behind a load balancer the next request reaches another, and each loss
//! costs the whole catalog at once. A plain blocking query costs that only after a change.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use remora_lifecycle::{Level, StatusBoard};

/// A restart or a change of the token's rights loses a cursor too, but not this often.
const MAX_LOSSES: usize = 3;
const WINDOW: Duration = Duration::from_mins(1);
/// The time until cursors are tried again, in case the balancer was reconfigured.
const PAUSE: Duration = Duration::from_mins(10);

/// The status shows the pause for as long as this exists.
pub struct CursorLosses<'a> {
    datacenter: &'a str,
    status_board: &'a StatusBoard,
    recent: VecDeque<Instant>,
    paused_until: Option<Instant>,
}

impl<'a> CursorLosses<'a> {
    pub fn new(datacenter: &'a str, status_board: &'a StatusBoard) -> CursorLosses<'a> {
        CursorLosses { datacenter, status_board, recent: VecDeque::new(), paused_until: None }
    }

    pub fn record(&mut self, now: Instant) {
        self.recent.retain(|at| now - *at < WINDOW);
        self.recent.push_back(now);
        if self.recent.len() >= MAX_LOSSES {
            self.paused_until = Some(now + PAUSE);
            let text = format!(
                "the link to {} transfers the whole catalog at each change, because its requests \
                 reach different agents: make the load balancer keep them on one",
                self.datacenter
            );
            tracing::warn!("{text}");
            self.status_board.set(&self.subject(), Level::Warning, text);
        }
    }

    pub fn allows_cursor(&mut self, now: Instant) -> bool {
        if self.paused_until.take_if(|until| *until <= now).is_some() {
            self.status_board.clear(&self.subject());
        }
        self.paused_until.is_none()
    }

    fn subject(&self) -> String {
        format!("link-cursor/{}", self.datacenter)
    }
}

impl Drop for CursorLosses<'_> {
    fn drop(&mut self) {
        self.status_board.clear(&self.subject());
    }
}
