//! Errors of a config, and the checks that several sections share.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use remora_net::RouteError;

pub(super) type Result<T, E = ConfigError> = std::result::Result<T, E>;

/// Why a config cannot be loaded or resolved.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{}: cannot read the config: {source}", file.display())]
    Read { file: PathBuf, source: io::Error },
    #[error("{}: the config has {size} bytes, at most {max} are read", file.display())]
    Large { file: PathBuf, size: u64, max: u64 },
    /// `place` is `:line:column` if known. `key` is like `services[0].port: `, or empty.
    #[error("{}{place}: {key}{message}", file.display())]
    Invalid { file: PathBuf, place: String, key: String, message: String, is_unknown_key: bool },
    /// An error that only shows once flags, environment and file are merged.
    #[error("{key}: {message}")]
    Setting { key: String, message: String },
    /// The config may be right, but a file that it names is missing. It may exist at the next
    /// start.
    #[error("{key}: {message}")]
    Missing { key: String, message: String },
    /// The config may be right, but the network is not up yet, as on a machine that boots.
    #[error("cluster.advertise: {0}")]
    Address(#[from] RouteError),
}

impl ConfigError {
    pub fn setting(key: impl Into<String>, message: impl ToString) -> ConfigError {
        ConfigError::Setting { key: key.into(), message: message.to_string() }
    }

    /// Returns where the error is, if its text may quote the config, which can hold credentials.
    pub fn summary(&self) -> Option<String> {
        match self {
            Self::Invalid { file, place, key, .. } => {
                Some(format!("{}{place}: {key}invalid", file.display()))
            }
            Self::Setting { key, .. } => Some(format!("{key}: invalid")),
            Self::Read { .. } | Self::Large { .. } | Self::Missing { .. } | Self::Address(_) => {
                None
            }
        }
    }

    /// Returns whether another start may succeed with the same config, because a file or the
    /// network was late.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Read { .. } | Self::Missing { .. } | Self::Address(_))
    }
}

/// Rejects a number that is not from 1 to `max`. `unit` is empty, or begins with a space.
pub(super) fn check_count(key: &str, count: usize, max: usize, unit: &str) -> Result<()> {
    if (1..=max).contains(&count) {
        return Ok(());
    }
    Err(ConfigError::setting(key, format!("from 1 to {max}{unit} are allowed")))
}

/// Rejects a listener beyond loopback, unless `insecure` is set. `allow` tells the user how to
/// permit it.
pub(super) fn check_exposure(
    key: &str,
    addr: SocketAddr,
    insecure: bool,
    allow: &str,
) -> Result<()> {
    if insecure || remora_net::is_loopback(addr) {
        return Ok(());
    }
    Err(ConfigError::setting(key, format!("{addr} is beyond loopback and not secured; {allow}")))
}
