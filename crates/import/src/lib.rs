//! Copies the data of etcd or Consul into a cluster, and compares both sides.
//!
//! An import neither prints nor handles signals: it talks to its user through a [`Console`].

pub mod consul;
pub mod etcd;
mod report;

use tokio::sync::watch;

use remora_text::errors::error_message;
use remora_text::units::{Unit, count};

pub use report::{Report, Tally};

/// Gets the amount of each step of progress. The work has ended when it is dropped.
pub type OnProgress = Box<dyn Fn(usize) + Send>;

pub trait Console {
    fn note(&self, text: &str);
    /// Announces work, such as `copying`, with its total if that is known.
    fn progress(&self, verb: &'static str, unit: Unit, total: Option<u64>) -> OnProgress;
    /// Returns a flag that is set when the user wants following to end.
    fn listen_for_stop(&self) -> std::io::Result<watch::Receiver<bool>>;
}

/// The user's settings are wrong, so repeating the import is useless.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UsageError(String);

fn usage(message: impl ToString) -> anyhow::Error {
    UsageError(message.to_string()).into()
}

fn with_hint(error: anyhow::Error, hint: &str) -> anyhow::Error {
    anyhow::anyhow!("{}; {hint}", error_message(&error))
}

/// Keeps a rollback from destroying what Remora has never had. `unseen` are the keys that it would
/// overwrite or delete, and whose current version no import has copied.
fn check_rollback(
    peer: &str,
    mut unseen: impl Iterator<Item = String>,
    force: bool,
) -> anyhow::Result<()> {
    let Some(example) = unseen.next().filter(|_| !force) else { return Ok(()) };
    Err(usage(format!(
        "nothing was changed: {peer} has later writes to {}, such as {example:?}; --force discards them",
        count(unseen.count() + 1, "key")
    )))
}
