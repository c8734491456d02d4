//! Notifications to a service manager such as systemd (sd_notify(3)).

use std::env;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixDatagram;
use std::sync::LazyLock;

use rustix::cmsg_space;
use rustix::net::{
    SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketAddrUnix, sendmsg_addr,
};

use remora_model::limits;
use remora_telemetry::{Output, OutputMessage, dropped_output};

const NOTIFY_FAILED: &str = "cannot notify the service manager";

static MANAGER: LazyLock<Option<Output>> = LazyLock::new(|| {
    open().inspect_err(|error| tracing::warn!(%error, "{NOTIFY_FAILED}")).ok().flatten()
});

/// Returns whether a service manager listens to this process.
pub fn is_present() -> bool {
    MANAGER.is_some()
}

/// Queues lines of `NAME=VALUE`. Never blocks, and does nothing without a service manager.
pub fn notify(message: &str, fd: Option<BorrowedFd<'_>>) {
    let Some(manager) = &*MANAGER else { return };
    match fd.map(|fd| fd.try_clone_to_owned()).transpose() {
        Ok(fd) => manager.push(OutputMessage { text: message.into(), fd }),
        Err(error) => tracing::warn!(%error, "{NOTIFY_FAILED}"),
    }
}

/// Sends a notification. Blocks while the service manager does not read its socket.
fn send(
    socket: &UnixDatagram,
    manager: &SocketAddrUnix,
    message: &OutputMessage,
) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let fds: Vec<BorrowedFd<'_>> = message.fd.iter().map(|fd| fd.as_fd()).collect();
    if !fds.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(&fds));
    }
    let text = [IoSlice::new(&message.text)];
    sendmsg_addr(socket, manager, &text, &mut control, SendFlags::NOSIGNAL)
        .inspect_err(|error| tracing::warn!(%error, "{NOTIFY_FAILED}"))?;
    Ok(())
}

/// Opens a queue to the socket in `NOTIFY_SOCKET`: a path, or `@` and an abstract name.
fn open() -> io::Result<Option<Output>> {
    let Some(path) = env::var_os("NOTIFY_SOCKET") else { return Ok(None) };
    let addr = match path.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddrUnix::new_abstract_name(name)?,
        None => SocketAddrUnix::new(&path)?,
    };
    // Not connected, because a restarted manager may bind the address again.
    let socket = UnixDatagram::unbound()?;
    let sink = move |message: &OutputMessage| send(&socket, &addr, message);
    Output::start("systemd", limits::NOTIFY_QUEUE, dropped_output("systemd"), sink).map(Some)
}
