//! Entries of `cluster.join` that run a command, which prints the addresses of agents.
//!
//! Such an entry is resolved like a host name, so everything that uses `cluster.join` supports it.
//! Only the commands of the config run: clients of the API can have names resolved too.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use remora_lifecycle::{Backoff, DETAIL_HINT, Detail, Level, Repeats, TaskContext, process};
use remora_model::{DEFAULT_PEER_PORT, limits};
use remora_net::{BindError, Connection, PeerListener, PeerNetwork, ResolveError};
use remora_text::errors::os_error_text;

/// Marks an entry of `cluster.join` as a command, as in Nomad's `retry_join`.
pub const JOIN_COMMAND_PREFIX: &str = "exec=";
/// How long a result is reused. It doubles while the command is needed all the time, as during an
/// outage of the servers: the APIs of clouds limit the rate of all hosts together.
const REUSE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));
/// A command with one of these characters needs a shell. Others also run in an image without one.
const SHELL_SYNTAX: &[char] = &['|', '&', ';', '<', '>', '$', '`', '\\', '"', '\'', '\n'];

/// Why a command has produced no address. The message omits its output, which may have credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum CommandError {
    #[error("it cannot be started: {0}")]
    Start(String),
    #[error("it has not finished within {:?}", limits::JOIN_COMMAND)]
    TimedOut,
    #[error("it has failed ({status})")]
    Failed { status: String, errors: String },
    #[error("it has printed more than {} bytes", limits::JOIN_COMMAND_OUTPUT)]
    TooLong,
    #[error("it has printed no address")]
    Empty,
    #[error("it has printed a word that is neither HOST nor HOST:PORT")]
    Malformed(String),
    #[error("it is still running")]
    Running,
}

impl CommandError {
    /// Returns the output of the command that explains the error.
    fn detail(&self) -> Option<&str> {
        match self {
            Self::Failed { errors, .. } if !errors.is_empty() => Some(errors.as_str()),
            Self::Malformed(word) => Some(word.as_str()),
            _ => None,
        }
    }
}

/// The `host:port` names that a command has printed.
type Output = Result<Vec<String>, CommandError>;

struct JoinCommand {
    /// Names the entry in messages. Its arguments may have credentials.
    label: String,
    /// The last result, and whether it may still be reused.
    result: watch::Sender<(Output, bool)>,
    needed: Notify,
}

/// A network that also resolves the commands in `cluster.join`.
struct JoinCommands {
    network: Arc<dyn PeerNetwork>,
    commands: BTreeMap<String, Arc<JoinCommand>>,
}

/// Returns `network`, extended by the commands among the entries of `join`.
pub fn with_join_commands(
    network: Arc<dyn PeerNetwork>,
    join: &[String],
    context: &TaskContext,
) -> Arc<dyn PeerNetwork> {
    let mut commands = BTreeMap::new();
    for (position, entry) in join.iter().enumerate() {
        let Some(line) = entry.strip_prefix(JOIN_COMMAND_PREFIX) else { continue };
        let command = Arc::new(JoinCommand {
            label: format!("{JOIN_COMMAND_PREFIX}{}", program(line)),
            result: watch::Sender::new((Err(CommandError::Running), false)),
            needed: Notify::new(),
        });
        let subject = format!("cluster/join/{position}");
        let task = command.clone().serve(split(line), subject, context.clone());
        context.spawn_until_shutdown("join command", task);
        commands.insert(entry.clone(), command);
    }
    if commands.is_empty() { network } else { Arc::new(JoinCommands { network, commands }) }
}

impl JoinCommand {
    /// Runs the command when it is needed. A failed one is repeated in any case, so that its warning
    /// lasts no longer than its cause.
    async fn serve(self: Arc<Self>, argv: Vec<String>, subject: String, context: TaskContext) {
        let mut reuse = Backoff::new(REUSE.0, REUSE.1);
        let mut repeats = Repeats::default();
        loop {
            let output = run(&argv).await;
            let has_failed = output.is_err();
            match &output {
                Ok(_) => context.status_board.clear(&subject),
                Err(error) => {
                    let mut text = format!("`{}` in cluster.join: {error}", self.label);
                    let detail = error.detail().map(|output| format!("{text}: {output}"));
                    let detail = detail.map(|text| Arc::new(Detail::of_all_keys(text)));
                    if detail.is_some() {
                        text = format!("{text} {DETAIL_HINT}");
                    }
                    if repeats.is_new(&text) {
                        tracing::warn!("{text}");
                    }
                    context.status_board.set_with_detail(&subject, Level::Warning, text, detail);
                }
            }
            self.result.send_modify(|result| *result = (output, true));
            sleep(reuse.next_delay()).await;
            // Those who have asked during the run have got its result.
            self.needed.notified().now_or_never();
            self.result.send_modify(|(_, is_fresh)| *is_fresh = false);
            if !has_failed {
                let idle_since = Instant::now();
                self.needed.notified().await;
                if idle_since.elapsed() > REUSE.1 {
                    reuse.reset();
                }
            }
        }
    }

    /// Returns a fresh result, or else the last one: a slow command must not hold up the other
    /// entries for longer than a slow name server would.
    async fn output(&self) -> Output {
        let mut result = self.result.subscribe();
        if !result.borrow().1 {
            self.needed.notify_one();
        }
        let _ = timeout(limits::RESOLVE, result.wait_for(|(_, is_fresh)| *is_fresh)).await;
        result.borrow().0.clone()
    }
}

/// Runs the command of an entry of `cluster.join` once, and returns the `host:port` names that it
/// has printed. It blocks, and must be called outside of a runtime. A failure yields no name: the
/// agent reports it when it runs the command itself.
pub fn run_join_command(line: &str) -> Vec<String> {
    process::save_inherited();
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return Vec::new();
    };
    runtime.block_on(run(&split(line))).unwrap_or_default()
}

/// Returns whether the command begins with `NAME=VALUE`, which only a shell understands.
fn begins_with_assignment(line: &str) -> bool {
    let name = line.trim_start().split_once('=').map(|(name, _)| name);
    name.is_some_and(|name| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'))
}

/// Returns the name of the command for messages. Only a shell knows where an assigned value ends.
fn program(line: &str) -> &str {
    if begins_with_assignment(line) {
        return "sh";
    }
    let mut words = line.trim_start().split(|c: char| c.is_whitespace() || c == '=');
    words.next().unwrap_or_default()
}

fn split(line: &str) -> Vec<String> {
    if line.contains(SHELL_SYNTAX) || begins_with_assignment(line) {
        return ["sh", "-c", line].map(str::to_owned).into();
    }
    line.split_whitespace().map(str::to_owned).collect()
}

async fn run(argv: &[String]) -> Output {
    let ran = process::output_and_errors(argv, limits::JOIN_COMMAND, limits::JOIN_COMMAND_OUTPUT);
    let (ended, errors) = ran.await.map_err(|error| CommandError::Start(os_error_text(&error)))?;
    let status = ended.status.ok_or(CommandError::TimedOut)?;
    if !status.success() {
        let errors = errors.into_text().trim().to_owned();
        return Err(CommandError::Failed { status: status.to_string(), errors });
    }
    if ended.said.is_cut() {
        return Err(CommandError::TooLong);
    }
    parse(&ended.said.into_text())
}

fn parse(output: &str) -> Output {
    let names = output.split_whitespace().map(with_port).collect::<Result<Vec<_>, _>>()?;
    if names.is_empty() { Err(CommandError::Empty) } else { Ok(names) }
}

fn with_port(word: &str) -> Result<String, CommandError> {
    if let Ok(ip) = word.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, DEFAULT_PEER_PORT).to_string());
    }
    if word.parse::<SocketAddr>().is_ok() {
        return Ok(word.to_owned());
    }
    let (host, port) = match word.split_once(':') {
        Some((host, port)) => (host, port.parse().ok()),
        None => (word, Some(DEFAULT_PEER_PORT)),
    };
    let is_host = !host.is_empty()
        && host.chars().all(|it| it.is_ascii_alphanumeric() || matches!(it, '-' | '.' | '_'));
    match port.filter(|_| is_host) {
        Some(port) => Ok(format!("{host}:{port}")),
        None => Err(CommandError::Malformed(word.chars().take(64).collect())),
    }
}

impl PeerNetwork for JoinCommands {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'static, io::Result<Connection>> {
        self.network.connect(to)
    }

    fn listen(&self, setting: &str, at: SocketAddr) -> Result<Box<dyn PeerListener>, BindError> {
        self.network.listen(setting, at)
    }

    fn resolve(&self, name: &str) -> BoxFuture<'static, Result<Vec<SocketAddr>, ResolveError>> {
        let Some(command) = self.commands.get(name).cloned() else {
            return self.network.resolve(name);
        };
        let network = self.network.clone();
        Box::pin(async move {
            let names = command.output().await;
            let names = names.map_err(|error| ResolveError {
                name: command.label.clone(),
                why: error.to_string(),
            })?;
            let results = join_all(names.iter().map(|name| network.resolve(name))).await;
            let addrs: Vec<_> = results.iter().flatten().flatten().copied().collect();
            // A host that is gone must not hide the others.
            let error = results.into_iter().find_map(Result::err).filter(|_| addrs.is_empty());
            error.map_or(Ok(addrs), Err)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_separated_by_white_space_and_get_the_default_port() {
        let malformed = |word: &str| Err(CommandError::Malformed(word.to_owned()));
        for (output, expected) in [
            ("10.0.0.1\t10.0.0.2:9\n", Ok("10.0.0.1:8300 10.0.0.2:9")),
            ("fd00::1 [fd00::2] [fd00::3]:9", Ok("[fd00::1]:8300 [fd00::2]:8300 [fd00::3]:9")),
            ("s1.example s2:9", Ok("s1.example:8300 s2:9")),
            (" \n", Err(CommandError::Empty)),
            ("10.0.0.1 s1:port", malformed("s1:port")),
            (r#"["10.0.0.1"]"#, malformed(r#"["10.0.0.1"]"#)),
        ] {
            assert_eq!(parse(output).map(|names| names.join(" ")), expected.map(str::to_owned));
        }
    }

    #[test]
    fn only_a_command_with_shell_syntax_runs_in_a_shell() {
        assert_eq!(split(" aws  --query R[].I[*].Ip"), ["aws", "--query", "R[].I[*].Ip"]);
        assert_eq!(split("cat a | head"), ["sh", "-c", "cat a | head"]);
        assert_eq!(split("KEY=1 aws"), ["sh", "-c", "KEY=1 aws"]);
        assert_eq!(split("aws --tag=a"), ["aws", "--tag=a"]);
    }

    #[test]
    fn messages_have_neither_variables_nor_output() {
        for (line, expected) in [
            (" /bin/aws --key=s3cret", "/bin/aws"),
            ("KEY=s3cret aws", "sh"),
            ("KEY='a s3cret' aws", "sh"),
            ("true;KEY=s3cret aws", "true;KEY"),
        ] {
            assert_eq!(program(line), expected);
        }
        let failed = CommandError::Failed { status: "1".into(), errors: "s3cret".into() };
        for error in [failed, CommandError::Malformed("s3cret".into())] {
            assert!(!error.to_string().contains("s3cret"), "{error}");
            assert_eq!(error.detail(), Some("s3cret"));
        }
    }
}
