//! The app that `remora run` supervises: started once its dependencies are ready, and stopped
//! gracefully.

mod changes;
mod command;
mod dependencies;
mod environment;
mod foreground;
mod forwarded_signals;
mod inputs;
mod listing;
mod reaction;
mod steps;
mod stop;
mod supervisor;

pub use command::StartError;
pub use forwarded_signals::ForwardedSignals;
pub(super) use listing::Listing;

/// Entry on the status board.
const SUBJECT: &str = remora_lifecycle::subject::APP;
