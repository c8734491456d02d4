//! The interface through which templates read from the machine that renders them.

use std::net::IpAddr;
use std::time::Duration;

/// The machine that renders a template. `render` itself does no I/O: its callers supply this.
///
/// Errors are whole sentences, as they are shown beside the template's line.
pub trait Host: Send + Sync {
    /// Reads a file of at most `limits::RENDERED_FILE` bytes. A relative path counts from the
    /// working directory. The caller of `render` notices when the file changes.
    fn read_file(&self, path: &str) -> Result<Vec<u8>, String>;

    /// Returns whether there is a file or directory.
    fn exists(&self, path: &str) -> bool;

    /// Returns the time since 1970 in UTC.
    fn now(&self) -> Duration;

    /// Returns a time zone's rules, as its file has them (TZif, RFC 8536).
    fn time_zone(&self, name: &str) -> Result<Vec<u8>, String> {
        Err(format!("cannot read the time zone {name}: there are no files here"))
    }

    /// Returns the addresses of all network interfaces, in the order of the system.
    fn addresses(&self) -> Result<Vec<HostAddress>, String>;

    /// Runs a program without a shell, and returns what it prints.
    fn run(&self, argv: &[String]) -> Result<Vec<u8>, String> {
        Err(format!("cannot run {}: programs can't be run here", argv.join(" ")))
    }

    /// Resolves a host name.
    fn lookup(&self, name: &str) -> Result<Vec<IpAddr>, String>;
}

/// An address of a network interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAddress {
    pub interface: String,
    pub ip: IpAddr,
    /// The length of the network's prefix in bits.
    pub prefix_len: u8,
    /// True for the source address of the default route.
    pub is_default: bool,
}

/// Returns whether an address has the family and the first `len` bits of `network`.
pub(super) fn is_within(ip: IpAddr, network: IpAddr, len: u32) -> bool {
    let differing = match (ip, network) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        _ => return false,
    };
    differing >= len
}

/// A machine without files, addresses and names, whose clock stands at 1970. Templates that are
/// only checked run on it.
#[derive(Debug, Clone, Copy)]
pub struct NoHost;

impl Host for NoHost {
    fn read_file(&self, path: &str) -> Result<Vec<u8>, String> {
        Err(format!("cannot read {path}: there are no files here"))
    }

    fn exists(&self, _: &str) -> bool {
        false
    }

    fn now(&self) -> Duration {
        Duration::ZERO
    }

    fn addresses(&self) -> Result<Vec<HostAddress>, String> {
        Ok(Vec::new())
    }

    fn lookup(&self, name: &str) -> Result<Vec<IpAddr>, String> {
        Err(format!("cannot resolve {name}: there is no network here"))
    }
}
