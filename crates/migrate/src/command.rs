//! Translates commands. A command runs in a shell if it does in its tool.

use remora_access::hcl::Value;

use super::settings::{Block, strings};

/// Absolute, because the command's own `PATH` may be anything.
const SHELL: &str = "/bin/sh";

/// Commands of the shell that need no argument. They are not programs.
const BUILTINS: [&str; 21] = [
    ":", "alias", "break", "cd", "command", "continue", "eval", "exec", "exit", "export", "hash",
    "jobs", "readonly", "return", "set", "times", "trap", "ulimit", "umask", "unset", "wait",
];

pub(super) struct Command {
    pub(super) argv: Vec<String>,
    pub(super) uses_shell: bool,
}

pub(super) fn shell(line: &str) -> Vec<String> {
    [SHELL, "-c", line].map(str::to_owned).to_vec()
}

/// Reads the words of `command`. An empty command is not a missing one: it replaces an earlier one.
pub(super) fn words(block: &mut Block) -> Option<Vec<String>> {
    let words = match block.value("command")? {
        Value::Text(line) => {
            if line.contains(',') {
                let reason = "the tool splits a string at commas; it is now one command line";
                block.note("command", reason);
            }
            Some(vec![line])
        }
        Value::Other(word) => Some(vec![word]),
        value => strings(value),
    };
    if words.is_none() {
        block.note("command", "ignored: must be a string or a list of strings");
    }
    words
}

impl Command {
    /// Applies the rule of consul-template and envconsul: a single string of several words is a
    /// shell's command line. Returns `None` for an empty command.
    pub(super) fn from_words(words: Vec<String>) -> Option<Command> {
        let first = words.first().map(|word| word.trim()).filter(|word| !word.is_empty())?;
        let command = match words.as_slice() {
            [line] if first.contains(char::is_whitespace) || BUILTINS.contains(&first) => {
                Command { argv: shell(line), uses_shell: true }
            }
            [_] => Command { argv: vec![first.to_owned()], uses_shell: false },
            _ => Command { argv: words, uses_shell: false },
        };
        Some(command)
    }
}
