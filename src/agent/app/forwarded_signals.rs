//! Signals that the agent forwards to the app.

use anyhow::{Context as _, Result};
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

/// The signals that are forwarded to the app. Of these, the agent itself handles only SIGHUP.
const FORWARDED: [Signal; 5] =
    [Signal::HUP, Signal::USR1, Signal::USR2, Signal::QUIT, Signal::WINCH];

/// Listener for the signals that are forwarded to the app.
pub(super) struct ForwardedSignals(Vec<(tokio::signal::unix::Signal, Signal)>);

impl ForwardedSignals {
    pub(super) fn listen() -> Result<ForwardedSignals> {
        let listen = |wanted: Signal| -> Result<_> {
            let kind = SignalKind::from_raw(wanted.as_raw());
            Ok((signal(kind).context("cannot listen for signals")?, wanted))
        };
        Ok(ForwardedSignals(FORWARDED.into_iter().map(listen).collect::<Result<_>>()?))
    }

    /// Returns the next signal. Cancel safe.
    pub(super) async fn next(&mut self) -> Signal {
        std::future::poll_fn(|context| {
            for (stream, signal) in &mut self.0 {
                if stream.poll_recv(context).is_ready() {
                    return std::task::Poll::Ready(*signal);
                }
            }
            std::task::Poll::Pending
        })
        .await
    }
}
