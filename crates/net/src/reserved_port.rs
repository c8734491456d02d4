//! Ports for tests that need one to be closed, or to be opened later.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use socket2::{Domain, Socket, Type};

/// Returns a TCP address on 127.0.0.1 that refuses connections until the caller listens on it, and
/// again afterwards.
///
/// A port that a test merely opens and closes may be assigned to a concurrent test. This one stays
/// bound, without listening, until the process ends. The kernel then does not assign it, but lets a
/// listener with `SO_REUSEADDR` bind it explicitly.
pub fn reserve_port() -> io::Result<SocketAddr> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
    let addr = socket.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;
    std::mem::forget(socket);
    Ok(addr)
}
