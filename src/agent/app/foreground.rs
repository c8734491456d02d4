//! The one command that runs at a time, the app or a step, and the signals that go to it.

use std::future::pending;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use futures::future::BoxFuture;

use remora_lifecycle::Signal;
use remora_lifecycle::process::{self, Command, Stop, Tree};

use super::command::{self, StartError};
use super::forwarded_signals::{ForwardedSignals, JOB_CONTROL};

/// Why supervision of a command has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Termination {
    /// It has exited by itself, with this exit code.
    Exited(u8),
    /// A signal or a control request asks it to stop.
    StopRequested,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    App,
    /// A step gets only the signals of job control: SIGHUP for the app must not end a migration.
    Step,
}

/// The current command. Signals are forwarded while any of its methods is awaited.
pub(super) struct Foreground {
    pub(super) signals: ForwardedSignals,
    /// How the app is stopped.
    stop: Stop,
    starting: Option<(BoxFuture<'static, Result<Tree, StartError>>, Role)>,
    running: Option<(Tree, Role)>,
}

impl Foreground {
    pub(super) fn new(signals: ForwardedSignals, stop: Stop) -> Foreground {
        Foreground { signals, stop, starting: None, running: None }
    }

    pub(super) async fn start(&mut self, command: Command, role: Role) -> Result<(), StartError> {
        self.starting = Some((Box::pin(command::start(command)), role));
        self.finish_start().await.map(drop)
    }

    /// Completes a start, also a cancelled one, whose command may already run. Returns whether it
    /// was that of the app.
    pub(super) async fn finish_start(&mut self) -> Result<bool, StartError> {
        let Some((start, role)) = &mut self.starting else { return Ok(false) };
        let (started, role) = (start.await, *role);
        self.starting = None;
        self.running = Some((started?, role));
        Ok(role == Role::App)
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Returns whether the command has exited and left other processes running.
    pub(super) fn has_leftovers(&self) -> bool {
        self.running.as_ref().is_some_and(|(tree, _)| tree.has_leftovers())
    }

    /// Returns whether the command neither handles nor ignores a signal. Returns false if `/proc` does
    /// not say.
    pub(super) fn lacks_handler(&self, signal: Signal) -> bool {
        let Some((tree, _)) = &self.running else { return false };
        let status = std::fs::read_to_string(format!("/proc/{}/status", tree.pid()));
        status.is_ok_and(|status| shows_no_handler(&status, signal.number()))
    }

    pub(super) fn send_signal(&self, signal: Signal) {
        if let Some((tree, role)) = &self.running
            && (*role == Role::App || JOB_CONTROL.contains(&signal))
        {
            tree.send_signal(signal, self.stop.scope);
        }
    }

    /// Returns the result of `work`, unless the command exits or the app's stop signal comes first.
    pub(super) async fn during<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> Result<T, Termination> {
        let mut work = pin!(work);
        loop {
            let exited = async {
                match &mut self.running {
                    Some((tree, _)) => tree.exited().await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                // First, because a signal to the whole process group also ends the command.
                signal = self.signals.next() => {
                    if signal == self.stop.signal {
                        return Err(Termination::StopRequested);
                    }
                    self.send_signal(signal);
                }
                status = exited => return Err(Termination::Exited(process::exit_code(status))),
                result = &mut work => return Ok(result),
            }
        }
    }

    /// Waits until the command exits, or the app's stop signal comes.
    pub(super) async fn wait(&mut self) -> Termination {
        let Err(termination) = self.during(pending::<!>()).await;
        termination
    }

    /// Stops the command's tree, and returns its exit status. Returns `None` at once if no command
    /// runs, or if the app's stop signal comes first. The stop then goes on.
    pub(super) async fn stop_unless_requested(&mut self) -> Option<ExitStatus> {
        self.running.as_ref()?.0.begin_stop();
        loop {
            let (tree, _) = self.running.as_mut()?;
            tokio::select! {
                status = tree.ended() => {
                    self.running = None;
                    return Some(status);
                }
                signal = self.signals.next() => {
                    if signal == self.stop.signal {
                        return None;
                    }
                    self.send_signal(signal);
                }
            }
        }
    }

    /// Kills the command's tree, and returns its exit status.
    pub(super) async fn kill(&mut self) -> Option<ExitStatus> {
        let (mut tree, _) = self.running.take()?;
        tree.kill_after(Duration::ZERO);
        Some(tree.ended().await)
    }
}

/// `status` is the text of `/proc/PID/status`. A blocked signal is no sign of a handler: a shell blocks
/// all signals for a moment whenever it runs a command, and then dies of a pending one.
fn shows_no_handler(status: &str, signal: i32) -> bool {
    let masks = status.lines().filter_map(|line| match line.split_once(':')? {
        ("SigCgt" | "SigIgn", mask) => u128::from_str_radix(mask.trim(), 16).ok(),
        _ => None,
    });
    masks.reduce(|all, mask| all | mask).is_some_and(|all| (all >> (signal - 1)) & 1 == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_signal_has_no_handler() {
        for (status, expected) in [
            ("SigBlk:\t00\nSigIgn:\t00\nSigCgt:\t02", true),
            ("SigBlk:\tff\nSigIgn:\t00\nSigCgt:\t02", true),
            ("SigBlk:\t00\nSigIgn:\t01\nSigCgt:\t02", false),
            ("SigBlk:\t00\nSigIgn:\t00\nSigCgt:\t03", false),
            ("Name:\tsh", false),
        ] {
            assert_eq!(shows_no_handler(status, 1), expected, "{status}");
        }
    }
}
