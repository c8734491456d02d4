//! Addresses for tests: every agent has its own loopback address, so ports never collide.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use parking_lot::Mutex;

/// The first block that may be leased. Lower addresses are left to scripts and to the system.
const FIRST_BLOCK: Ipv4Addr = Ipv4Addr::new(127, 100, 0, 0);
const BLOCKS: u32 = 100 * 256;

/// The blocks of this process. They are kept until it ends, so it never uses an address twice.
static LEASED: Mutex<Vec<Block>> = Mutex::new(Vec::new());

/// A loopback address that no other test uses, in this process or in another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Loopback(pub Ipv4Addr);

impl Default for Loopback {
    fn default() -> Loopback {
        Loopback::new()
    }
}

impl Loopback {
    pub fn new() -> Loopback {
        let mut leased = LEASED.lock();
        loop {
            if let Some(address) = leased.last_mut().and_then(Block::take_address) {
                return Loopback(address);
            }
            // Starting at the process id avoids the block of a test that has just ended, whose
            // agents may not have been killed yet.
            leased.push(Block::lease(std::process::id() % BLOCKS));
        }
    }

    pub fn http(self) -> String {
        format!("{}:8500", self.0)
    }

    pub fn peer(self) -> String {
        format!("{}:8300", self.0)
    }
}

/// The exclusive use of a /24 network.
///
/// The lock is an abstract socket. Like the addresses, its name is shared by all users and
/// checkouts in a network namespace, and the kernel releases it however the process ends.
struct Block {
    network: u32,
    unused_hosts: RangeInclusive<u32>,
    _lock: UnixDatagram,
}

impl Block {
    /// Leases the first free block from number `start` on.
    fn lease(start: u32) -> Block {
        for number in (start..BLOCKS).chain(0..start) {
            let network = FIRST_BLOCK.to_bits() + number * 256;
            let name = format!("remora-test/{}", Ipv4Addr::from_bits(network));
            match UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()) {
                Ok(lock) => return Block { network, unused_hosts: 1..=254, _lock: lock },
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                Err(error) => panic!("cannot bind @{name}: {error}"),
            }
        }
        panic!("all loopback addresses are leased");
    }

    fn take_address(&mut self) -> Option<Ipv4Addr> {
        let host = self.unused_hosts.next()?;
        Some(Ipv4Addr::from_bits(self.network + host))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Blocks share no state but the kernel's, so this also holds for two processes.
    #[test]
    fn a_leased_block_is_skipped() {
        let first = Block::lease(BLOCKS - 1);
        let second = Block::lease(BLOCKS - 1);
        assert_ne!(first.network, second.network);
    }

    #[test]
    fn addresses_stay_unique_beyond_one_block() {
        let addresses: BTreeSet<Ipv4Addr> = (0..600).map(|_| Loopback::new().0).collect();
        assert_eq!(addresses.len(), 600);
        assert!(addresses.iter().all(Ipv4Addr::is_loopback));
    }
}
