//! Signals by name, as config files and flags have them.

use std::fmt;
use std::str::FromStr;

use rustix::process::Signal as RawSignal;
use serde::{Deserialize, Deserializer, de};

/// A signal that programs take as a request to reload, to restart or to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    Hup,
    Int,
    Quit,
    Term,
    Usr1,
    Usr2,
    Winch,
    Kill,
}

const SIGNALS: [(&str, Signal); 8] = [
    ("HUP", Signal::Hup),
    ("INT", Signal::Int),
    ("QUIT", Signal::Quit),
    ("TERM", Signal::Term),
    ("USR1", Signal::Usr1),
    ("USR2", Signal::Usr2),
    ("WINCH", Signal::Winch),
    ("KILL", Signal::Kill),
];

impl Signal {
    pub fn raw(self) -> RawSignal {
        match self {
            Signal::Hup => RawSignal::HUP,
            Signal::Int => RawSignal::INT,
            Signal::Quit => RawSignal::QUIT,
            Signal::Term => RawSignal::TERM,
            Signal::Usr1 => RawSignal::USR1,
            Signal::Usr2 => RawSignal::USR2,
            Signal::Winch => RawSignal::WINCH,
            Signal::Kill => RawSignal::KILL,
        }
    }
}

/// The name with `SIG`.
impl fmt::Display for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = SIGNALS.iter().find(|(_, signal)| signal == self).map(|(name, _)| *name);
        write!(f, "SIG{}", name.unwrap_or_default())
    }
}

/// Reads a name with or without `SIG`, in capitals or not.
impl FromStr for Signal {
    type Err = String;

    fn from_str(text: &str) -> Result<Signal, String> {
        let name = text.to_ascii_uppercase();
        let name = name.strip_prefix("SIG").unwrap_or(&name);
        let known = SIGNALS.iter().find(|(known, _)| *known == name);
        known.map(|(_, signal)| *signal).ok_or_else(|| {
            let names: Vec<&str> = SIGNALS.iter().map(|(name, _)| *name).collect();
            format!("{text:?} is none of the signals {}", names.join(", "))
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
        for (name, signal) in SIGNALS {
            assert_eq!(signal.to_string(), format!("SIG{name}"));
            for text in [name.to_owned(), signal.to_string(), name.to_lowercase()] {
                assert_eq!(text.parse(), Ok(signal), "{text}");
            }
        }
        let error = "reload".parse::<Signal>().expect_err("no signal");
        assert!(error.starts_with("\"reload\" is none of the signals HUP, INT"), "{error}");
    }
}
