//! Child processes. Every program that Remora starts is a [`Tree`]: the command and all its
//! descendants, which are signalled, awaited and killed together.
//!
//! A process group cannot delimit a tree, because daemons leave it, and nothing in this process can
//! end a tree after `kill -9`. So each command runs below a [`keeper`]: a small process that adopts
//! the tree's orphans, and kills the tree when the socket to its owner closes.
//!
//! The keeper is this binary again, so each command costs one more process.

mod activation;
mod captured;
mod command;
mod descendants;
pub mod keeper;
mod messages;
mod orphans;
mod tail;
mod terminal;
mod tree;

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use nix::sys::signal::SigSet;

use super::Signal;

pub use activation::NamedSocket;
pub use captured::{Ended, Leftovers, output, output_and_errors, run};
pub use command::{
    Command, SECRETS, file_limit, raise_file_limit, save_inherited, withhold_variables,
};
pub use descendants::kill_descendants;
pub use messages::{Scope, Stop, TerminalAccess};
pub use orphans::reap_orphans;
pub use tail::Tail;
pub use tree::{SELF, Tree, stop_all_trees};

/// Returns the exit code that a shell reports for this exit status.
pub fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(code_of_signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

/// Returns the exit code that a shell reports for a program that `signal` has ended.
pub fn exit_code_of(signal: Signal) -> u8 {
    u8::try_from(code_of_signal(signal.number())).unwrap_or(1)
}

/// Returns the exit code that a shell reports for a program that it cannot start.
pub fn exit_code_of_start(error: &io::Error) -> u8 {
    if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 }
}

/// Keeps every signal but SIGKILL and SIGSTOP from this thread, and from those that it starts.
pub fn block_signals() -> io::Result<()> {
    Ok(SigSet::all().thread_block()?)
}

fn code_of_signal(signal: i32) -> i32 {
    128 + signal
}
