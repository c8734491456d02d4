//! Addresses for tests: every agent has its own loopback address, so ports never collide.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU16, Ordering};

static NEXT: AtomicU16 = AtomicU16::new(1);

/// A loopback address that this test process uses for one agent. The second octet is derived from
/// the process id, so that concurrent test processes don't collide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Loopback(pub Ipv4Addr);

impl Default for Loopback {
    fn default() -> Loopback {
        Loopback::new()
    }
}

impl Loopback {
    pub fn new() -> Loopback {
        let process = u8::try_from(std::process::id() % 200).unwrap() + 20;
        let [high, low] = NEXT.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        Loopback(Ipv4Addr::new(127, process, high, low))
    }

    pub fn http(self) -> String {
        format!("{}:8500", self.0)
    }

    pub fn peer(self) -> String {
        format!("{}:8300", self.0)
    }
}
