//! Passes listening sockets to a command as systemd does (sd_listen_fds(3)).

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use nix::libc;

/// The most descriptors that the kernel passes in one message (`SCM_MAX_FD`).
pub(super) const MAX_DESCRIPTORS: usize = 253;
const FIRST_DESCRIPTOR: i32 = 3;

/// A socket with its name in `LISTEN_FDNAMES`.
#[derive(Debug)]
pub struct NamedSocket {
    pub name: String,
    pub socket: OwnedFd,
}

/// Runs `command` in place of this process, which the keeper has just forked: only here is the value
/// of `LISTEN_PID` known.
///
/// The keeper has received `sockets` in ascending descriptors, above its own. So no copy overwrites a
/// later socket, or the pipe that was opened last and reports an error of this call.
pub(super) fn exec(command: &mut Command, sockets: &[OwnedFd]) -> io::Error {
    for (socket, number) in sockets.iter().zip(FIRST_DESCRIPTOR..) {
        #[expect(unsafe_code, reason = "no safe wrapper copies to a descriptor by its number")]
        // SAFETY: this process never returns to the owner of the overwritten descriptor.
        if unsafe { libc::dup2(socket.as_raw_fd(), number) } < 0 {
            return io::Error::last_os_error();
        }
    }
    command.env("LISTEN_FDS", sockets.len().to_string());
    command.env("LISTEN_PID", std::process::id().to_string()).exec()
}
