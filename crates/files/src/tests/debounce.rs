//! Debouncing: a single change is written at once, a burst once, within the longest wait.

use std::time::Duration;

use tokio::time::Instant;

use crate::Wait;
use crate::debounce::Debounce;

const MIN: Duration = Duration::from_millis(100);
const MAX: Duration = Duration::from_millis(250);

/// Milliseconds after an arbitrary start.
struct Clock(Instant);

impl Clock {
    fn at(&self, ms: u64) -> Instant {
        self.0 + Duration::from_millis(ms)
    }
}

fn start() -> (Debounce, Clock) {
    (Debounce::new(Wait { min: MIN, max: MAX }), Clock(Instant::now()))
}

#[test]
fn nothing_is_due_without_a_change() {
    let (mut debounce, clock) = start();
    assert_eq!(debounce.due(), None);
    debounce.acted(clock.at(0));
    assert_eq!(debounce.due(), None);
}

#[test]
fn a_lone_change_is_due_at_once() {
    let (mut debounce, clock) = start();
    debounce.acted(clock.at(0));
    debounce.changed(clock.at(100));
    assert_eq!(debounce.due(), Some(clock.at(100)));
}

#[test]
fn a_change_right_after_the_last_waits_for_quiet() {
    let (mut debounce, clock) = start();
    debounce.acted(clock.at(0));
    debounce.changed(clock.at(10));
    assert_eq!(debounce.due(), Some(clock.at(110)));
    debounce.changed(clock.at(90));
    assert_eq!(debounce.due(), Some(clock.at(190)));
    debounce.acted(clock.at(190));
    assert_eq!(debounce.due(), None);
    debounce.changed(clock.at(290));
    assert_eq!(debounce.due(), Some(clock.at(290)), "quiet again");
}

#[test]
fn a_burst_without_end_is_cut_at_the_longest_wait() {
    let (mut debounce, clock) = start();
    debounce.acted(clock.at(0));
    for ms in (10..=400).step_by(10) {
        debounce.changed(clock.at(ms));
    }
    assert_eq!(debounce.due(), Some(clock.at(260)));
}

#[test]
fn a_longest_wait_below_the_shortest_wins() {
    let wait = Wait { min: MIN, max: Duration::from_millis(20) };
    let (mut debounce, clock) = (Debounce::new(wait), Clock(Instant::now()));
    debounce.acted(clock.at(0));
    debounce.changed(clock.at(5));
    assert_eq!(debounce.due(), Some(clock.at(25)));
}
