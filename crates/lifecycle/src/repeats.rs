//! Suppresses repeated log lines.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use remora_model::limits;

/// A message that did not occur for this long is new when it occurs again.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// Messages that were logged, with the time of their last occurrence.
#[derive(Debug, Default)]
pub struct Repeats {
    messages: VecDeque<(String, Instant)>,
}

impl Repeats {
    /// Returns whether to log the message: true if it did not occur in the last minute.
    pub fn is_new(&mut self, text: &str) -> bool {
        let now = Instant::now();
        self.messages.retain(|(_, last_seen)| now.duration_since(*last_seen) < FORGET_AFTER);
        if let Some((_, last_seen)) = self.messages.iter_mut().find(|(known, _)| known == text) {
            *last_seen = now;
            return false;
        }
        if self.messages.len() >= limits::REPEATS {
            self.messages.pop_front();
        }
        self.messages.push_back((text.to_owned(), now));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_repeated_message_is_suppressed_until_it_pauses() {
        let mut repeats = Repeats::default();
        assert!(repeats.is_new("refused"));
        for _ in 0..100 {
            tokio::time::advance(FORGET_AFTER / 2).await;
            assert!(!repeats.is_new("refused"));
        }
        assert!(repeats.is_new("another"));
        assert!(!repeats.is_new("refused"), "they take turns");
        tokio::time::advance(FORGET_AFTER).await;
        assert!(repeats.is_new("refused"));
    }

    #[tokio::test(start_paused = true)]
    async fn tracked_messages_are_bounded() {
        let mut repeats = Repeats::default();
        for n in 0..=limits::REPEATS {
            assert!(repeats.is_new(&n.to_string()));
        }
        assert_eq!(repeats.messages.len(), limits::REPEATS);
        assert!(!repeats.is_new(&limits::REPEATS.to_string()));
    }
}
