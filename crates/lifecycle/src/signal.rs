//! Signals, with the names that config files and flags have for them. The types of rustix and nix
//! cannot represent real-time signals, which systemd and other apps take as commands.

use std::str::FromStr;
use std::{fmt, io};

use nix::libc;
use nix::sys::signal::Signal as Named;
use serde::{Deserialize, Deserializer, Serialize, de};

/// A Unix signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Signal(i32);

/// Encodes a signal as its number. The config has its name.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Signal")]
pub(crate) struct SignalNumber(i32);

impl Signal {
    pub const HUP: Signal = Signal(libc::SIGHUP);
    pub const INT: Signal = Signal(libc::SIGINT);
    pub const KILL: Signal = Signal(libc::SIGKILL);
    pub const USR1: Signal = Signal(libc::SIGUSR1);
    pub const PIPE: Signal = Signal(libc::SIGPIPE);
    pub const TERM: Signal = Signal(libc::SIGTERM);
    pub const CONT: Signal = Signal(libc::SIGCONT);
    pub const STOP: Signal = Signal(libc::SIGSTOP);
    pub const TSTP: Signal = Signal(libc::SIGTSTP);
    pub const TTIN: Signal = Signal(libc::SIGTTIN);
    pub const TTOU: Signal = Signal(libc::SIGTTOU);

    /// Returns all signals that programs may use, in ascending order.
    pub fn all() -> impl Iterator<Item = Signal> {
        let named = Named::iterator().map(|signal| signal as i32);
        named.chain(libc::SIGRTMIN()..=libc::SIGRTMAX()).map(Signal)
    }

    pub const fn from_number(number: i32) -> Signal {
        Signal(number)
    }

    pub fn number(self) -> i32 {
        self.0
    }

    /// Sends the signal to one process.
    pub fn send(self, pid: i32) -> io::Result<()> {
        if pid > 0 { self.kill(pid) } else { Err(io::ErrorKind::InvalidInput.into()) }
    }

    /// Sends the signal to a process group.
    pub fn send_to_group(self, group: i32) -> io::Result<()> {
        // To `kill`, -1 means all processes.
        if group > 1 { self.kill(-group) } else { Err(io::ErrorKind::InvalidInput.into()) }
    }

    fn kill(self, target: i32) -> io::Result<()> {
        #[expect(unsafe_code, reason = "no safe wrapper sends real-time signals")]
        // SAFETY: `kill` takes two integers, and reports invalid ones as an error.
        let result = unsafe { libc::kill(target, self.0) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}

/// The name with `SIG`.
impl fmt::Display for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (Named::try_from(self.0), self.0 - RTMIN) {
            (Ok(named), _) => f.write_str(named.as_str()),
            (Err(_), 0) => f.write_str("SIGRTMIN"),
            (Err(_), offset) => write!(f, "SIGRTMIN+{offset}"),
        }
    }
}

/// The first real-time signal of glibc's programs, which Docker and `kill -l` mean by that name.
const RTMIN: i32 = 34;

/// Reads a name with or without `SIG`, in capitals or not.
impl FromStr for Signal {
    type Err = String;

    fn from_str(text: &str) -> Result<Signal, String> {
        let name = text.to_ascii_uppercase();
        let name = format!("SIG{}", name.strip_prefix("SIG").unwrap_or(&name));
        Signal::all().find(|signal| signal.to_string() == name).ok_or_else(|| {
            format!("{text:?} is none of the signals (HUP, INT, QUIT, TERM, USR1, RTMIN+3, ...)")
        })
    }
}

impl<'de> Deserialize<'de> for Signal {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Signal, D::Error> {
        String::deserialize(from)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signal_names_round_trip() {
        for (name, number) in [("HUP", 1), ("KILL", 9), ("ALRM", 14), ("RTMIN+3", 37)] {
            let signal = Signal(number);
            assert_eq!(signal.to_string(), format!("SIG{name}"));
            for text in [name.to_owned(), signal.to_string(), name.to_lowercase()] {
                assert_eq!(text.parse(), Ok(signal), "{text}");
            }
        }
        let error = "reload".parse::<Signal>().expect_err("no signal");
        assert!(error.starts_with("\"reload\" is none of the signals (HUP, INT"), "{error}");
    }

    #[test]
    fn a_signal_never_goes_to_all_processes() {
        // Signal 0 only checks the target.
        for id in [-1, 0] {
            assert!(Signal(0).send(id).is_err() && Signal(0).send_to_group(id + 1).is_err());
        }
        assert!(Signal(0).send(std::process::id().cast_signed()).is_ok());
    }
}
