//! The loop of a running agent: stop, leave, and reload of the config.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::time::timeout;

use remora_cluster::OwnToken;
use remora_config::{Advertise, ConfigError, File, Flags, Origin, Resolved};
use remora_lifecycle::{
    ControlRequest, DETAIL_HINT, Detail, Gate, Level, Signal, StatusBoard, TaskContext, subject,
};
use remora_registration::TlsTable;

use super::Agent;
use super::config_watch::ConfigWatch;
use super::reload_result::Reply;
use super::signals::Signals;

const APP_PORT: &str = "config/app_port";

/// The config that the agent was started with, and where it came from. The default is for an agent
/// whose reload does nothing.
#[derive(Default)]
pub struct ConfigSource {
    origin: Option<Origin>,
    file: File,
    /// Flags take precedence over the file, after a reload too.
    flags: Flags,
    /// Set for a sidecar.
    watch: Option<ConfigWatch>,
}

fn log_warnings(file: &File) {
    for warning in &file.warnings {
        tracing::warn!("{warning}");
    }
}

/// Returns the warning of a sidecar that has taken its app's port.
pub(super) fn app_port_warning(config: &Resolved) -> Option<String> {
    let error = remora_config::check_app_ports(config).err().filter(|_| config.sidecar)?;
    Some(format!("a check passes without its app: {error}"))
}

pub(super) fn report_app_port(board: &StatusBoard, warning: Option<String>) {
    match warning {
        Some(text) => board.set(APP_PORT, Level::Warning, text),
        None => board.clear(APP_PORT),
    }
}

impl ConfigSource {
    /// Loads the config. Returns it with its source.
    pub fn load(origin: Origin, flags: Flags) -> Result<(ConfigSource, File), ConfigError> {
        let watch = flags.sidecar.then(|| ConfigWatch::new(&origin, &flags));
        let file = origin.load()?;
        log_warnings(&file);
        Ok((ConfigSource { origin: Some(origin), file: file.clone(), flags, watch }, file))
    }

    /// Returns whether a restart of this process can read the config again.
    pub(super) fn is_repeatable(&self) -> bool {
        self.flags.token_file.as_deref() != Some(Path::new("-"))
    }

    /// Returns the keys that have changed since the start, and need a restart to take effect.
    fn changed(&self, new: &File) -> Vec<&'static str> {
        let mut old = self.file.clone();
        // A reload reads the token files that the new config names, even at another path.
        for (was, is) in [
            (&mut old.acl.token_file, &new.acl.token_file),
            (&mut old.dns.token_file, &new.dns.token_file),
        ] {
            if is.is_some() {
                was.clone_from(is);
            }
        }
        keys_changed(&old, new)
    }
}

/// Why an agent that works has to stop.
pub enum Stop {
    Signal,
    Left,
}

impl Agent {
    /// Runs until the agent has to stop. Returns an error if it cannot go on.
    pub async fn run(&mut self, source: &ConfigSource, signals: &mut Signals) -> Result<Stop> {
        let core = self.core.clone();
        let mut watch = source.watch.clone();
        loop {
            tokio::select! {
                signal = signals.next() => {
                    if signal != Signal::HUP {
                        tracing::info!("stopping");
                        return Ok(Stop::Signal);
                    }
                    self.unit_state.reloading();
                    if signals.or(self.reload_for_signal(source)).await.is_none() {
                        return Ok(Stop::Signal);
                    }
                    self.unit_state.reloaded();
                }
                () = files_changed(watch.as_mut()) => {
                    if signals.or(self.reload(source)).await.is_none() {
                        return Ok(Stop::Signal);
                    }
                }
                why = failed(&core) => return Err(anyhow::Error::msg(why)),
                Some(pending) = self.control_requests.recv() => match pending.request {
                    ControlRequest::Reload => match signals.or(self.reload(source)).await {
                        Some(done) => pending.respond(done.map_err(|error| error.to_string())),
                        None => return Ok(Stop::Signal),
                    },
                    ControlRequest::Leave => {
                        let left = self.leave().await;
                        let leaves = left.is_ok();
                        pending.respond(left.map_err(|error| error.to_string()));
                        if leaves {
                            return Ok(Stop::Left);
                        }
                    }
                },
            }
        }
    }

    /// Runs on for `delay`, or until another signal, while `/readyz` fails. A load balancer moves
    /// established UDP flows only from a backend that fails its probe.
    pub(super) async fn run_unready(
        &mut self,
        delay: Duration,
        source: &ConfigSource,
        signals: &mut Signals,
    ) -> Result<()> {
        tracing::info!("stopping in {delay:?}: /readyz fails, and requests are still served");
        self.unit_state.stopping();
        self.delayed_shutdown.begin();
        timeout(delay, self.run(source, signals)).await.map_or(Ok(()), |result| result.map(drop))
    }

    /// Leaves the cluster. A server resigns if other servers have the log; the last one only stops.
    /// Any other agent removes its node from the catalog.
    async fn leave(&mut self) -> Result<()> {
        tracing::info!("leaving the cluster");
        self.core.readiness_gates.open(Gate::Withdrawing);
        let left = self.resign_or_deregister().await;
        if left.is_err() {
            self.core.readiness_gates.close(Gate::Withdrawing);
        }
        left
    }

    async fn resign_or_deregister(&mut self) -> Result<()> {
        // Resigning removes the server's node too.
        let resigned = self.cluster.resign().await?;
        let follows = self.cluster.cluster_status().role.follows();
        if follows {
            self.registration.leave().await?;
        }
        self.withdraws = !resigned && !follows;
        Ok(())
    }

    async fn reload_for_signal(&mut self, source: &ConfigSource) {
        let reply = Reply::open();
        // An error is logged, and is on the status board, as are the keys that need a restart.
        let _ = self.reload(source).await;
        if let Some(reply) = reply {
            // Whoever may signal the agent may also read its config.
            let entry = self.core.status_board.get(subject::CONFIG);
            reply.send(entry.map(|it| it.detail.map_or(it.text, |detail| detail.text.clone())));
        }
    }

    /// Applies the settings that a running agent can change. After an error the old ones stay in
    /// use. The error is logged as well as returned, because a client may have sent the request.
    async fn reload(&mut self, source: &ConfigSource) -> Result<()> {
        let Some(path) = &source.origin else { return Ok(()) };
        let applied = self.apply_config(path, source).await;
        match &applied {
            Ok(needs_restart) if needs_restart.is_empty() => {
                self.core.status_board.clear(subject::CONFIG)
            }
            Ok(needs_restart) => {
                let text = format!("{needs_restart}: changed, but needs a restart to take effect");
                tracing::warn!(%path, "{text}");
                let board = &self.core.status_board;
                board.set_with_advice(subject::CONFIG, Level::Warning, text, "Restart the agent.");
            }
            Err(error) => {
                const FAILED: &str = "the last reload failed, and the old config stays in use";
                let summary = error.downcast_ref::<ConfigError>().and_then(ConfigError::summary);
                // No rule covers the credentials in a config, so they count as any key's value.
                let detail = summary.is_some().then(|| format!("{FAILED}: {error}"));
                let detail = detail.map(|text| Arc::new(Detail::of_all_keys(text)));
                let error =
                    summary.map_or_else(|| error.to_string(), |it| format!("{it} {DETAIL_HINT}"));
                tracing::error!(%path, %error, "cannot reload the config: the old one stays in use");
                let text = format!("{FAILED}: {error}");
                self.core.status_board.set_with_detail(
                    subject::CONFIG,
                    Level::Warning,
                    text,
                    detail,
                );
            }
        }
        applied.map(drop)
    }

    /// Loads and applies the config. Returns the changed keys that need a restart.
    async fn apply_config(&mut self, origin: &Origin, source: &ConfigSource) -> Result<String> {
        let file = origin.load()?;
        log_warnings(&file);
        let flags = Flags {
            // Standard input was read at the start. The address stays, even if the host's has
            // changed.
            token_file: source.flags.token_file.clone().filter(|path| path != Path::new("-")),
            advertise: Some(Advertise::Addr(self.listeners.peer)),
            ..source.flags.clone()
        };
        let resolved = remora_config::resolve(file.clone(), &flags)?;
        // The steps that can fail without having changed anything come first.
        remora_files::check(&resolved.files)?;
        let port_warning = app_port_warning(&resolved);
        let upstreams = self.upstreams.bind(resolved.proxy)?;
        let remora_registration::Config { services, checks, check_tls, .. } = resolved.registration;
        // First, because a new check is probed at once.
        let check_tls = TlsTable::load(&check_tls)?;
        let former_tls = self.registration.check_tls().replace(&check_tls);
        if let Err(error) = self.registration.configure(services, checks).await {
            self.registration.check_tls().replace(&former_tls);
            return Err(error.into());
        }
        self.links.configure(resolved.links);
        self.upstreams.apply(upstreams);
        self.listeners.publish(&self.upstreams);
        report_app_port(&self.core.status_board, port_warning);
        self.files.update(&resolved.files).await?;
        for kind in [OwnToken::Default, OwnToken::Dns] {
            if let Some(token) = resolved.cluster.own.get(kind) {
                self.cluster.set_own_token(kind, &token);
            }
        }
        tracing::info!(path = %origin, "config reloaded");
        let mut changed: Vec<&str> = source.changed(&file);
        // These include fingerprints of keys, whose files can change while the config stays the same.
        for (key, value) in &resolved.cluster.shared_settings {
            let section = key.split('.').next().unwrap_or_default();
            if self.cluster.shared_settings.get(key) != Some(value) && !changed.contains(&section) {
                changed.push(key);
            }
        }
        Ok(changed.join(", "))
    }
}

async fn files_changed(watch: Option<&mut ConfigWatch>) {
    match watch {
        Some(watch) => watch.changed().await,
        None => std::future::pending().await,
    }
}

/// Returns the reason once the agent cannot go on.
async fn failed(core: &TaskContext) -> String {
    core.shutdown.begun().await;
    let entries = core.status_board.entries();
    let failed = entries.into_iter().find(|(_, entry)| entry.level == Level::Failed);
    failed.map_or("the agent's tasks have stopped".to_owned(), |(_, entry)| entry.text)
}

/// Returns the changed keys among those that are only read at startup.
fn keys_changed(old: &File, new: &File) -> Vec<&'static str> {
    macro_rules! compare {
        ($($key:ident),+; reloaded: $($reloaded:ident),+) => {{
            // Does not compile if a key of the config is in neither list.
            let File { $($key,)+ $($reloaded: _),+ } = old;
            [$((stringify!($key), format!("{:?}", $key) != format!("{:?}", new.$key))),+]
        }};
    }
    let keys = compare!(
        node, node_id, data_dir, datacenter, meta, locality, role, cluster, limits, sessions, acl,
        etcd, http, dns, traces, exec_checks, shutdown_delay, kubernetes_sync, run;
        reloaded: services, checks, check_tls, service_dir, upstreams, templates, files, reloads,
        datacenters, translate_wan_addrs, warnings
    );
    keys.into_iter().filter(|(_, changed)| *changed).map(|(key, _)| key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> File {
        remora_config::parse(Path::new("remora.yaml"), text).unwrap()
    }

    fn source(file: File) -> ConfigSource {
        ConfigSource { file, ..ConfigSource::default() }
    }

    #[test]
    fn changed_keys_that_need_a_restart_are_listed() {
        let old = source(read("node: a\nservices: [{name: web}]\n"));
        let new = read("node: a\nexec_checks: true\nhttp: {hosts: [x]}\nservices: [{name: db}]\n");
        assert_eq!(old.changed(&new), ["http", "exec_checks"]);
        assert!(old.changed(&old.file).is_empty());
        let token = read("node: a\nacl: {token_file: /a}\ndns: {token_file: /b}\n");
        assert!(old.changed(&token).is_empty(), "token files are reloaded");
        assert_eq!(source(token).changed(&old.file), ["acl", "dns"]);
    }
}
