//! Completes clap's tree of commands for `--help`: groups of commands, shared flags, examples.

use clap::{Command, CommandFactory as _};

use super::Cli;
use super::examples::{EXAMPLES, FIRST_STEPS};

/// The headings of `remora --help`, with their commands. clap has headings only for flags.
const GROUPS: [(&str, &[&str]); 9] = [
    ("Setup", &["init", "app", "install"]),
    ("Agent", &["dev", "agent", "run", "ready", "reload", "drain", "leave", "check-config"]),
    ("Monitoring", &["status", "top", "members", "checks", "upstreams", "files", "monitor"]),
    ("Service", &["services", "lookup", "watch", "register", "deregister", "maint"]),
    ("Key, lock and template", &["kv", "lock", "elect", "render"]),
    ("Cluster", &["servers", "force-leave", "snapshot", "recover", "kubernetes"]),
    ("Security", &["join-token", "acl", "ca", "agent-ca", "revoke"]),
    ("Migration", &["import", "etcd", "migrate"]),
    ("Other", &["completion", "version"]),
];

/// The flags that every command has which connects to an agent.
const CONNECTION_FLAGS: [&str; 7] =
    ["http-addr", "ca-file", "cert-file", "key-file", "token", "token-file", "datacenter"];

/// Maximum number of examples that a command borrows from its subcommands.
const MAX_BORROWED_EXAMPLES: usize = 3;

/// Returns all commands with their complete help.
pub(super) fn command_tree() -> Command {
    let root = Cli::command().mut_subcommands(|command| complete(command, "remora"));
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}Options:\n{{options}}{{after-help}}",
        command_groups(&root)
    );
    let closing = "`remora COMMAND --help` shows the options and examples of a command.";
    root.help_template(template).after_help(format!("{}\n\n{closing}", section(&FIRST_STEPS)))
}

fn command_groups(root: &Command) -> String {
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let line = |command: &Command| {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        format!("  {:width$}  {about}\n", command.get_name())
    };
    let group = |(heading, names): &(&str, &[&str])| {
        let lines: String =
            names.iter().filter_map(|name| root.find_subcommand(name)).map(line).collect();
        format!("{heading} commands:\n{lines}\n")
    };
    GROUPS.iter().map(group).collect()
}

/// Adds the examples and the heading of the connection flags to a command and its subcommands.
fn complete(command: Command, parent: &str) -> Command {
    let path = format!("{parent} {}", command.get_name());
    let examples = examples_of(&command, &path);
    let connects = command.get_arguments().any(|arg| arg.get_long() == Some("http-addr"));
    let command = command.mut_subcommands(|subcommand| complete(subcommand, &path));
    let command = command.mut_args(|arg| {
        if connects && arg.get_long().is_some_and(|name| CONNECTION_FLAGS.contains(&name)) {
            arg.help_heading("Connection options")
        } else {
            arg
        }
    });
    if examples.is_empty() { command } else { command.after_help(section(&examples)) }
}

/// Returns the command's own examples, then the first one of its first subcommands.
fn examples_of(command: &Command, path: &str) -> Vec<&'static str> {
    let below = |subcommand: &Command| format!("{path} {}", subcommand.get_name());
    let subcommands: Vec<String> = command.get_subcommands().map(below).collect();
    let own = EXAMPLES.iter().filter(|example| {
        runs(example, path) && !subcommands.iter().any(|subcommand| runs(example, subcommand))
    });
    let borrowed =
        subcommands.iter().filter_map(|path| EXAMPLES.iter().find(|example| runs(example, path)));
    own.chain(borrowed.take(MAX_BORROWED_EXAMPLES)).copied().collect()
}

/// Returns whether the example runs the command at `path`, or a subcommand of it.
fn runs(example: &str, path: &str) -> bool {
    example.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
}

fn section(examples: &[&str]) -> String {
    format!("Examples:\n  {}", examples.join("\n  "))
}

#[cfg(test)]
mod tests {
    use clap::Arg;

    use super::*;

    /// Returns the command and all that are below it, without the hidden ones.
    fn walk(command: &Command) -> Vec<&Command> {
        let below = command.get_subcommands().filter(|command| !command.is_hide_set());
        [command].into_iter().chain(below.flat_map(walk)).collect()
    }

    #[test]
    fn every_command_is_in_one_group() {
        let root = command_tree();
        let public = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut expected: Vec<&str> = public.map(Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        expected.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, expected);
    }

    #[test]
    fn every_command_has_an_example_and_every_example_parses() {
        let mut root = command_tree();
        for command in walk(&root) {
            assert!(command.get_after_help().is_some(), "{} has no example", command.get_name());
        }
        for example in EXAMPLES.iter().chain(&FIRST_STEPS) {
            let words = example.split(' ').take_while(|word| *word != ">");
            if let Err(error) = root.try_get_matches_from_mut(words) {
                panic!("{example}: {error}");
            }
        }
    }

    /// Returns the error of the flag's parser for a value.
    fn rejection(arg: &Arg, value: &str) -> Option<String> {
        let flag = Arg::new("flag").long("flag").value_parser(arg.get_value_parser().clone());
        let parsed = Command::new("test").arg(flag).try_get_matches_from(["test", "--flag", value]);
        parsed.err().map(|error| error.to_string())
    }

    #[test]
    fn every_size_and_duration_takes_the_forms_of_the_config_file() {
        let root = command_tree();
        let suggestive =
            ["ttl", "timeout", "interval", "wait", "grace", "quota", "size", "history"];
        for arg in walk(&root).into_iter().flat_map(Command::get_arguments) {
            let name = arg.get_long().unwrap_or_default();
            let placeholder = arg.get_value_names().and_then(<[_]>::first);
            let (forms, error): (&[&str], _) = match placeholder.map(|name| name.as_str()) {
                Some("TIME") => (&["90s", "1.5h", "1h 30m", " 2d ", "2500ms"], "not a duration"),
                Some("SIZE") => (&["3GiB", "1.5 gb", "512Mi", "2147483648"], "not a size"),
                other => {
                    let is_quantity = matches!(other, Some("DURATION" | "SECONDS" | "BYTES"))
                        || suggestive.iter().any(|word| name.ends_with(word));
                    assert!(!is_quantity, "--{name} needs the placeholder TIME or SIZE");
                    continue;
                }
            };
            for form in forms {
                assert_eq!(rejection(arg, form), None, "--{name} {form}");
            }
            assert!(rejection(arg, "5 apples").is_some_and(|why| why.contains(error)), "--{name}");
        }
    }
}
