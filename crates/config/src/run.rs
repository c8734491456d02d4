//! The section `run`: the app beside the agent.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;

use remora_lifecycle::Signal;
use remora_lifecycle::process::{Scope, Stop};
use remora_model::validate_service_name;

use super::app::{AppSpec, Dependency, OnChange, ServiceWatch, Step};
use super::env_names::EnvNames;
use super::error::{ConfigError, Result};
use super::value_types::{Argv, HttpListen, Span, given, texts};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Default of `run.drain`. With `GRACE`, it fits into the 10 s that `docker stop` allows.
const DRAIN: Duration = Duration::from_secs(1);
const GRACE: Duration = Duration::from_secs(8);

/// The section as written. Flags of `remora run` have the same shape and take precedence.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RunSection {
    pub command: Option<Argv>,
    pub once: Option<bool>,
    #[serde(deserialize_with = "texts")]
    pub env: Vec<String>,
    pub env_names: Option<EnvNames>,
    pub clean_env: Option<bool>,
    #[serde(deserialize_with = "texts")]
    pub pass_env: Vec<String>,
    #[serde(deserialize_with = "given")]
    pub set_env: BTreeMap<String, String>,
    #[serde(deserialize_with = "texts")]
    pub wait_for: Vec<String>,
    pub wait_timeout: Option<Span>,
    pub on_change: Option<OnChange>,
    pub splay: Option<Span>,
    pub drain: Option<Span>,
    pub stop_signal: Option<Signal>,
    pub signal_group: Option<bool>,
    pub grace: Option<Span>,
    #[serde(deserialize_with = "given")]
    pub before: Vec<Step>,
    #[serde(deserialize_with = "given")]
    pub after: Vec<Step>,
    #[serde(deserialize_with = "given")]
    pub watch: Vec<ServiceWatch>,
}

impl RunSection {
    /// Overrides the settings that `flags` sets.
    fn overridden_by(self, flags: RunSection) -> RunSection {
        let list = |flags: Vec<String>, file| if flags.is_empty() { file } else { flags };
        let steps = |flags: Vec<Step>, file| if flags.is_empty() { file } else { flags };
        RunSection {
            command: flags.command.or(self.command),
            once: flags.once.or(self.once),
            env: list(flags.env, self.env),
            env_names: flags.env_names.or(self.env_names),
            clean_env: flags.clean_env.or(self.clean_env),
            pass_env: list(flags.pass_env, self.pass_env),
            set_env: self.set_env,
            wait_for: list(flags.wait_for, self.wait_for),
            wait_timeout: flags.wait_timeout.or(self.wait_timeout),
            on_change: flags.on_change.or(self.on_change),
            splay: flags.splay.or(self.splay),
            drain: flags.drain.or(self.drain),
            stop_signal: flags.stop_signal.or(self.stop_signal),
            signal_group: flags.signal_group.or(self.signal_group),
            grace: flags.grace.or(self.grace),
            before: steps(flags.before, self.before),
            after: steps(flags.after, self.after),
            watch: self.watch,
        }
    }
}

/// Returns the spec of the app. Returns `None` if neither the file nor the flags configure one.
pub(super) fn app(
    file: Option<RunSection>,
    flags: Option<RunSection>,
    http: &[HttpListen],
) -> Result<Option<AppSpec>> {
    let merged = file.into_iter().chain(flags).reduce(RunSection::overridden_by);
    let Some(section) = merged else { return Ok(None) };
    let time = |span: Option<Span>, default| span.map_or(default, |span| span.0);
    let once = section.once.unwrap_or_default();
    let command = section.command.map(|command| command.0).unwrap_or_default();
    if command.is_empty() && !once && section.watch.is_empty() {
        let why = "specifies no command: set it as run.command, or after `remora run --`";
        return Err(ConfigError::setting("run", why));
    }
    if !command.is_empty() && once {
        let why =
            "cannot be combined with a command: the agent already exits when the command does";
        return Err(ConfigError::setting("run.once", why));
    }
    check_variables(&section.pass_env, &section.set_env)?;
    let spec = AppSpec {
        command,
        once,
        env: section.env,
        env_names: section.env_names.unwrap_or_default(),
        clean_env: section.clean_env.unwrap_or_default(),
        pass_env: section.pass_env,
        set_env: section.set_env,
        wait_for: dependencies(&section.wait_for)?,
        wait_timeout: section.wait_timeout.map_or(WAIT_TIMEOUT, Span::as_timeout),
        on_change: section.on_change.unwrap_or_default(),
        splay: time(section.splay, Duration::ZERO),
        drain: time(section.drain, DRAIN),
        stop: Stop {
            signal: section.stop_signal.unwrap_or(Signal::TERM),
            scope: if section.signal_group == Some(true) { Scope::Tree } else { Scope::Command },
            grace: time(section.grace, GRACE),
        },
        before: section.before,
        after: section.after,
        watch: section.watch,
        api: own_api(http),
    };
    check_steps("before", &spec.before)?;
    check_steps("after", &spec.after)?;
    check_watches(&spec.watch)?;
    let steps = spec.before.iter().chain(&spec.after);
    if spec.api.is_none() && (!spec.watch.is_empty() || steps.clone().any(|s| s.lock.is_some())) {
        let why = "needs a listener without TLS in http.listen, for locks and watches";
        return Err(ConfigError::setting("run", why));
    }
    Ok(Some(spec))
}

fn check_variables(passed: &[String], set: &BTreeMap<String, String>) -> Result<()> {
    let passed = passed.iter().map(|name| ("run.pass_env", name));
    for (key, name) in passed.chain(set.keys().map(|name| ("run.set_env", name))) {
        if name.is_empty() || name.contains(['=', '\0']) {
            return Err(ConfigError::setting(key, format!("{name:?} is not a variable's name")));
        }
    }
    match set.iter().find(|(_, value)| value.contains('\0')) {
        Some((name, _)) => {
            Err(ConfigError::setting(format!("run.set_env.{name}"), "contains a NUL byte"))
        }
        None => Ok(()),
    }
}

fn dependencies(names: &[String]) -> Result<Vec<Dependency>> {
    let parsed = names.iter().enumerate().map(|(i, name)| {
        name.parse().map_err(|why: String| ConfigError::setting(format!("run.wait_for[{i}]"), why))
    });
    parsed.collect()
}

fn check_steps(list: &str, steps: &[Step]) -> Result<()> {
    if let Some(i) = steps.iter().position(|step| step.lock.as_deref() == Some("")) {
        let key = format!("run.{list}[{i}].lock");
        return Err(ConfigError::setting(key, "a name must not be empty"));
    }
    Ok(())
}

fn check_watches(watches: &[ServiceWatch]) -> Result<()> {
    for (i, watch) in watches.iter().enumerate() {
        validate_service_name(&watch.service)
            .map_err(|error| ConfigError::setting(format!("run.watch[{i}].service"), error))?;
    }
    Ok(())
}

/// Returns the address at which commands on this host reach the agent without TLS.
fn own_api(http: &[HttpListen]) -> Option<String> {
    http.iter().find_map(|listen| match listen {
        HttpListen::Plain(addr) => {
            let mut addr = *addr;
            if addr.ip().is_unspecified() {
                // Many containers lack `::1`. `[::]` includes IPv4 unless that has a listener.
                let mut others = http.iter().filter_map(HttpListen::addr);
                let is_apart = others.any(|other| other.is_ipv4() && other.port() == addr.port());
                if addr.is_ipv6() && is_apart {
                    addr.set_ip(std::net::Ipv6Addr::LOCALHOST.into());
                } else {
                    addr.set_ip(std::net::Ipv4Addr::LOCALHOST.into());
                }
            }
            Some(addr.to_string())
        }
        HttpListen::Unix(path) => Some(format!("unix:{}", path.display())),
        HttpListen::Secure(_) => None,
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::load::parse;

    fn resolved(yaml: &str, flags: Option<RunSection>) -> Result<Option<AppSpec>> {
        let file = parse(Path::new("c.yaml"), yaml)?;
        let http = ["127.0.0.1:8500".parse().unwrap()];
        app(file.run, flags, &http)
    }

    #[test]
    fn flags_override_the_file() {
        let yaml = "run: { command: [a], env: [x/, y/], grace: 3s, on_change: SIGUSR1 }\n";
        let flags = RunSection {
            command: Some(Argv(vec!["b".into()])),
            env: vec!["z/".into()],
            ..RunSection::default()
        };
        let spec = resolved(yaml, Some(flags)).unwrap().unwrap();
        assert_eq!((&*spec.command, &*spec.env), (&["b".to_owned()][..], &["z/".to_owned()][..]));
        assert_eq!(spec.stop.grace, Duration::from_secs(3));
        assert_eq!(spec.on_change, OnChange::Signal(Signal::USR1));
        assert!(resolved("node: a\n", None).unwrap().is_none());
    }

    #[test]
    fn errors_name_the_key() {
        for (yaml, expected) in [
            ("run: { grace: 3s }\n", "run: specifies no command"),
            ("run: { command: [a], once: true }\n", "run.once: "),
            ("run: { command: [a], on_change: reload }\n", "run.on_change: \"reload\" is none of"),
            ("run: { command: [a], wait_for: 'db:x' }\n", "run.wait_for[0]: \"db:x\" is neither"),
            ("run: { command: [a], before: [{ command: [b], lock: '' }] }\n", "run.before[0].lock"),
            ("run: { command: [a], pass_env: A=1 }\n", "run.pass_env: \"A=1\" is not"),
            ("run: { command: [a], set_env: { A: \"\\0\" } }\n", "run.set_env.A: contains a NUL"),
            ("run: { command: a }\n", "run.command: "),
        ] {
            let error = resolved(yaml, None).expect_err(yaml).to_string();
            assert!(error.contains(expected), "{yaml:?}: {error}");
        }
    }

    #[test]
    fn commands_reach_a_dual_stack_listener_over_ipv4() {
        let api = |texts: &[&str]| {
            let http: Vec<HttpListen> = texts.iter().map(|text| text.parse().unwrap()).collect();
            own_api(&http).unwrap()
        };
        assert_eq!(api(&["[::]:1"]), "127.0.0.1:1");
        assert_eq!(api(&["[::]:1", "10.0.0.1:1"]), "[::1]:1");
    }
}
