//! Reacts to changes while the app runs: signals it, or restarts it.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use anyhow::Result;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Fuse, FusedFuture as _};
use tokio::time::{Instant, timeout};

use remora_config::OnChange;
use remora_lifecycle::{Gate, Level, Repeats, Signal};

use super::changes::{Changes, Event};
use super::command;
use super::foreground::Termination;
use super::inputs::Inputs;
use super::supervisor::Supervisor;

/// The maximum of each wait for another replica or for the app's health, however large
/// `wait_timeout` is. An app that never becomes healthy must not block changes for ever.
const MAX_WAIT: Duration = Duration::from_secs(600);

/// How long after its start an app may take to install a signal handler. Some never show one: an
/// init such as tini uses `sigwait` or `signalfd`, and other apps are meant to exit.
const MAX_HANDLER_WAIT: Duration = Duration::from_secs(30);

type Resuming = Fuse<BoxFuture<'static, ()>>;

/// The supervisor's reaction to changes.
pub(super) struct Reaction<'a, 's> {
    app: &'a mut Supervisor<'s>,
    changes: Changes,
    max_wait: Duration,
    started: Instant,
    /// Puts a restarted app back in service.
    resuming: Resuming,
    /// The app's services that had other instances when the change came. Those may have crashed on
    /// it and left since.
    replicated: BTreeSet<String>,
    /// Since when a restart waits for the restarts of services that the files list.
    postponed_since: Option<Instant>,
    /// Such a restart was in progress when the reaction was last due.
    was_peer_restarting: bool,
    refusals: Repeats,
}

impl<'a, 's> Reaction<'a, 's> {
    pub(super) fn new(app: &'a mut Supervisor<'s>, changes: Changes) -> Self {
        Reaction {
            max_wait: app.spec.wait_timeout.min(MAX_WAIT),
            app,
            changes,
            started: Instant::now(),
            resuming: Fuse::terminated(),
            replicated: BTreeSet::new(),
            postponed_since: None,
            was_peer_restarting: false,
            refusals: Repeats::default(),
        }
    }

    /// Runs until the app exits, or has to be stopped.
    pub(super) async fn run(mut self) -> Result<Termination> {
        loop {
            let next = resume_during(&mut self.resuming, self.changes.next());
            match self.app.foreground.during(next).await {
                Err(termination) => return Ok(termination),
                Ok(Event::Began) => self.replicated = self.app.listing.replicated_services(),
                Ok(Event::Due) => {
                    if let Some(termination) = self.react().await? {
                        return Ok(termination);
                    }
                }
            }
        }
    }

    /// Returns why the app has to end, if that happens meanwhile.
    async fn react(&mut self) -> Result<Option<Termination>> {
        let spec = self.app.spec;
        self.changes.follow(&self.app.source.cluster, self.app.source.key_topics(spec));
        if spec.on_change == OnChange::Restart && self.waits_for_peers() {
            self.changes.postpone();
            return Ok(None);
        }
        // A check may yet refuse the change, and a reload may make what the app reads.
        let settled = timeout(self.max_wait, self.app.source.settled());
        match self.app.foreground.during(resume_during(&mut self.resuming, settled)).await {
            Err(termination) => return Ok(Some(termination)),
            Ok(Err(_)) => tracing::warn!("not all files and reloads have followed the change"),
            Ok(Ok(())) => {}
        }
        let OnChange::Signal(signal) = spec.on_change else { return self.restart().await };
        self.signal(signal);
        Ok(None)
    }

    fn signal(&mut self, signal: Signal) {
        // An app that is still starting has no handler yet, and the signal would end it.
        // Health alone does not show that: an app may have no check, or its predecessor's result.
        let age = self.started.elapsed();
        let is_starting = !self.app.listing.is_healthy()
            || (age < MAX_HANDLER_WAIT && self.app.foreground.lacks_handler(signal));
        if is_starting && age < self.max_wait {
            return self.changes.postpone();
        }
        // Variables that cannot be built do not hold back the signal for a file.
        let app = &mut *self.app;
        let current = app.source.read(app.spec);
        let current = current.unwrap_or_else(|_| app.source.with_variables_of(app.inputs.clone()));
        if current.differs_from(&app.inputs) {
            app.take_inputs(current);
            app.foreground.send_signal(signal);
        } else {
            app.source.report_taken(app.spec, &current);
        }
    }

    /// Returns whether the files may differ only because instances that they list are restarting.
    /// If each replica restarted for that, they would never stop.
    fn waits_for_peers(&mut self) -> bool {
        let is_restarting = self.app.source.lists_restarting_instance();
        // The files follow a moment after the last instance is back.
        let was_restarting = std::mem::replace(&mut self.was_peer_restarting, is_restarting);
        if self.changes.has_key_changed {
            // The change may be the fix that a restarted app needs to become healthy.
            self.app.core.readiness_gates.close(Gate::Restarting);
        } else if is_restarting || was_restarting {
            return self.postponed_since.get_or_insert_with(Instant::now).elapsed() < self.max_wait;
        }
        self.postponed_since = None;
        false
    }

    /// Returns the inputs of the next app. Returns `None` if they are those of the current one, or
    /// incomplete, which is reported.
    fn successor(&mut self) -> Option<Inputs> {
        let app = &*self.app;
        let position = app.source.cluster.template_position();
        let changed = app.source.read_complete(app.spec, &app.inputs).and_then(|inputs| {
            if !inputs.differs_from(&app.inputs) {
                app.source.report_taken(app.spec, &inputs);
                return Ok(None);
            }
            command::check_program(&app.app_command(&inputs)?, &inputs.keys)?;
            Ok(Some(inputs))
        });
        match changed {
            Ok(changed) => {
                self.refusals = Repeats::default();
                app.report_running();
                changed
            }
            Err(error) => {
                let text = format!("the command is not restarted: {error}");
                if self.refusals.is_new(&text) {
                    tracing::error!("{text}");
                }
                app.set_status(Level::Failed, &text);
                // The reason may have the names of keys, which not every reader of the files may see.
                let cause = "the app is not restarted: see `remora status` on its host".to_owned();
                app.source.renders.record_app_refusal(position, cause);
                None
            }
        }
    }

    /// Replaces the app, if its inputs have changed. Returns why not, if it has to end instead.
    async fn restart(&mut self) -> Result<Option<Termination>> {
        if self.successor().is_none() {
            // While a restart holds a file back, its key's change is yet to show.
            self.changes.has_key_changed &= !self.resuming.is_terminated();
            return Ok(None);
        }
        tracing::info!("restarting the command: its config has changed");
        self.app.set_status(Level::Warning, "the command is being restarted");
        let listing = self.app.listing.clone();
        let is_listed = !listing.is_empty() || !self.resuming.is_terminated();
        if is_listed {
            self.resuming = listing.clone().resume(self.max_wait).boxed().fuse();
            let turn = listing.wait_for_turn(&self.replicated, self.max_wait);
            if let Err(termination) = self.app.foreground.during(turn).await {
                return Ok(Some(termination));
            }
            // The change may have been reverted meanwhile, because it broke the other replicas.
            if self.successor().is_none() {
                return Ok(None);
            }
            self.app.core.readiness_gates.open(Gate::Restarting);
            let drain = listing.drain(self.app.spec.drain);
            if let Err(termination) = self.app.foreground.during(drain).await {
                return Ok(Some(termination));
            }
        }
        if self.app.foreground.stop_unless_requested().await.is_none() {
            return Ok(Some(Termination::StopRequested));
        }
        if is_listed {
            listing.reset_checks().await;
        }
        // If the inputs have changed back, or cannot be built any more, the old ones serve again.
        let inputs = self.successor().unwrap_or_else(|| self.app.inputs.clone());
        let command = self.app.app_command(&inputs)?;
        self.app.take_inputs(inputs);
        self.changes.has_key_changed = false;
        self.app.start(command).await?;
        Ok(None)
    }
}

/// Returns the result of `work`, and meanwhile goes on putting the app back in service.
async fn resume_during<T>(resuming: &mut Resuming, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    loop {
        tokio::select! {
            () = &mut *resuming, if !resuming.is_terminated() => {}
            result = &mut work => return result,
        }
    }
}
