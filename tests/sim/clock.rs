//! Virtual time. The simulation has one global time, which the clock of each host's runtime
//! follows.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

use tokio::time::Instant;

/// Time since the start of the run.
pub type Now = Duration;

/// Wall-clock time at the start of a run, in seconds.
const EPOCH: i64 = 1_800_000_000;

#[derive(Debug, Clone, Copy)]
enum Source {
    /// The world's time, used between the turns of the hosts.
    World(Now),
    /// Used in a host's turn: an instant of its runtime's clock, and the world's time at that
    /// instant.
    Host { origin: Instant, began: Now },
}

thread_local! {
    static SOURCE: Cell<Source> = const { Cell::new(Source::World(Duration::ZERO)) };
}

pub fn now() -> Now {
    match SOURCE.get() {
        Source::World(now) => now,
        Source::Host { origin, began } => began + origin.elapsed(),
    }
}

/// Returns the time in microseconds, the history's unit.
pub fn micros() -> u64 {
    as_micros(now())
}

pub fn as_micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap()
}

pub fn set_world(now: Now) {
    SOURCE.set(Source::World(now));
}

pub fn set_host(origin: Instant, began: Now) {
    SOURCE.set(Source::Host { origin, began });
}

/// A host's wall clock, which may be wrong by hours.
#[derive(Clone, Default)]
pub struct Wall(Arc<AtomicI64>);

impl Wall {
    /// Sets the clock ahead by this many hours, or back if negative. 0 corrects it.
    pub fn jump(&self, hours: i64) {
        self.0.store(hours, Ordering::Relaxed);
    }

    pub fn read(&self) -> SystemTime {
        let began = EPOCH + self.0.load(Ordering::Relaxed) * 3600;
        SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(began).unwrap()) + now()
    }
}
