//! Opens listening sockets.

use std::fs::Permissions;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use tokio::net::{TcpListener, UdpSocket, UnixListener};

/// Connections that wait to be accepted, at most.
const BACKLOG: i32 = 4096;

/// A TCP or UDP socket could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("{setting}: cannot listen on {addr}: {}", explain(source))]
pub struct BindError {
    /// The key of the config that named the address, for example `dns.listen`.
    pub setting: String,
    pub addr: SocketAddr,
    pub source: io::Error,
}

fn explain(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => "the address is in use by another program".to_owned(),
        io::ErrorKind::AddrNotAvailable => "this machine has no such address".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied: a port below 1024 needs the \
            capability CAP_NET_BIND_SERVICE"
            .to_owned(),
        _ => error.to_string(),
    }
}

/// Opens a listening TCP socket. `all` are the addresses in the setting: `[::]` includes IPv4
/// unless IPv4 has its own listener at the port. Clients that connect over IPv4 then have addresses
/// like `::ffff:10.0.0.5`.
pub fn bind_tcp(
    setting: &str,
    addr: SocketAddr,
    all: &[SocketAddr],
) -> Result<TcpListener, BindError> {
    let open = || {
        let socket = open(addr, all, Type::STREAM, Protocol::TCP)?;
        socket.set_reuse_address(true)?;
        socket.bind(&addr.into())?;
        socket.listen(BACKLOG)?;
        TcpListener::from_std(socket.into())
    };
    open().map_err(|source| BindError { setting: setting.to_owned(), addr, source })
}

/// A unix socket could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("{setting}: cannot listen on unix:{}: {}", path.display(), explain_unix(source))]
pub struct UnixBindError {
    /// The key of the config that named the socket.
    pub setting: String,
    pub path: PathBuf,
    pub source: io::Error,
}

fn explain_unix(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => "another program listens there".to_owned(),
        io::ErrorKind::AlreadyExists => "the path exists and is not a socket".to_owned(),
        io::ErrorKind::NotFound => "its directory is not there".to_owned(),
        _ => error.to_string(),
    }
}

/// Opens a listening unix socket for the owner and the group of the process. Replaces a socket file
/// that an agent left behind and on which no process listens.
pub fn bind_unix(setting: &str, path: &Path) -> Result<UnixListener, UnixBindError> {
    let open = || {
        clear(path)?;
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.set_nonblocking(true)?;
        socket.bind(&SockAddr::unix(path)?)?;
        // Set before the socket listens, so that no other user can ever connect.
        std::fs::set_permissions(path, Permissions::from_mode(0o660))?;
        socket.listen(BACKLOG)?;
        UnixListener::from_std(socket.into())
    };
    open().map_err(|source| UnixBindError {
        setting: setting.to_owned(),
        path: path.to_owned(),
        source,
    })
}

fn clear(path: &Path) -> io::Result<()> {
    let found = match std::fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    if !found.file_type().is_socket() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    match std::os::unix::net::UnixStream::connect(path) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            std::fs::remove_file(path)
        }
        Err(error) => Err(error),
        Ok(_) => Err(io::ErrorKind::AddrInUse.into()),
    }
}

/// Size of the receive buffer, in bytes as the kernel counts them: a datagram takes at least 768.
const UDP_BACKLOG: usize = 1024 * 1024;

/// Opens a UDP socket, for the same address families as [`bind_tcp`]. With `share`, several workers
/// may bind the same address (SO_REUSEPORT).
pub fn bind_udp(
    setting: &str,
    addr: SocketAddr,
    all: &[SocketAddr],
    share: bool,
) -> Result<UdpSocket, BindError> {
    let open = || {
        let socket = open(addr, all, Type::DGRAM, Protocol::UDP)?;
        socket.set_reuse_port(share)?;
        // A process that may exceed the system's limit gets the whole size, others as much as the
        // limit allows.
        if rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, UDP_BACKLOG).is_err() {
            socket.set_recv_buffer_size(UDP_BACKLOG)?;
        }
        socket.bind(&addr.into())?;
        UdpSocket::from_std(socket.into())
    };
    open().map_err(|source| BindError { setting: setting.to_owned(), addr, source })
}

fn open(
    addr: SocketAddr,
    all: &[SocketAddr],
    kind: Type,
    protocol: Protocol,
) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), kind, Some(protocol))?;
    socket.set_nonblocking(true)?;
    if addr.is_ipv6() {
        socket.set_only_v6(!takes_v4(addr, all))?;
    }
    Ok(socket)
}

/// Returns whether `[::]` includes IPv4: not if IPv4 has its own listener at the port.
fn takes_v4(addr: SocketAddr, all: &[SocketAddr]) -> bool {
    let is_apart = |other: &SocketAddr| other.is_ipv4() && other.port() == addr.port();
    addr.ip().is_unspecified() && !all.iter().any(is_apart)
}

/// Returns the address of a listener for every address of this machine: `::`, which includes IPv4,
/// or `0.0.0.0` if the kernel has no IPv6.
pub fn wildcard_ip() -> IpAddr {
    match Socket::new(Domain::IPV6, Type::DGRAM, None) {
        Ok(_) => Ipv6Addr::UNSPECIFIED.into(),
        Err(_) => Ipv4Addr::UNSPECIFIED.into(),
    }
}

/// Returns whether only this host can reach the address.
pub fn is_loopback(addr: SocketAddr) -> bool {
    addr.ip().to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn the_ipv6_wildcard_includes_ipv4_unless_ipv4_has_its_own_listener() {
        let every: SocketAddr = "[::]:0".parse().unwrap();
        let both = bind_tcp("k", every, &[every]).unwrap();
        let port = both.local_addr().unwrap().port();
        for host in ["127.0.0.1", "::1"] {
            TcpStream::connect((host, port)).await.unwrap();
        }
        drop(both);
        let all = ["[::]", "127.0.0.1"].map(|host| format!("{host}:{port}").parse().unwrap());
        let apart = all.map(|addr| bind_tcp("k", addr, &all).unwrap());
        let v4 = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let (_, from) = apart[1].accept().await.unwrap();
        assert_eq!(from, v4.local_addr().unwrap());
    }
}
