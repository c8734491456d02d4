//! Rewrites a command line in Consul's syntax into Remora's, before clap parses it.
//!
//! Aliases in clap would not do: Consul has other paths to the same commands, and Go's flags have
//! one dash, so that clap would read `-http-addr` as `-h`. Only the names of commands and flags are
//! rewritten. Values and the arguments of a child command are copied as they are.

mod table;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use clap::{Arg, Command};

use remora_go::strconv::parse_bool;

use table::{COMMANDS, FLAGS, Rewrite, UNSUPPORTED_COMMANDS};

/// A command or flag of Consul that Remora does not have, and what to use instead.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("Consul's `{typed}` is not supported: {advice}")]
pub(super) struct Unsupported {
    typed: String,
    advice: &'static str,
}

/// Returns the command line in Remora's syntax. Both begin with the name of the program.
pub(super) fn translate(root: &Command, line: Vec<OsString>) -> Result<Vec<OsString>, Unsupported> {
    let (line, operand_flag) = rename_command(root, line)?;
    let mut input = VecDeque::from(line);
    let mut output = Vec::from_iter(input.pop_front());
    let mut command = root;
    let mut path = Vec::new();
    while let Some(subcommand) = input.front().and_then(|word| command.find_subcommand(word)) {
        command = subcommand;
        path.push(command.get_name());
        output.extend(input.pop_front());
    }
    Arguments { command, path: path.join(" "), operand_flag, input, output }.translate()
}

/// Replaces Consul's name of a command. Also returns the flag that takes its operands, if any.
fn rename_command(
    root: &Command,
    mut line: Vec<OsString>,
) -> Result<(Vec<OsString>, Option<&'static str>), Unsupported> {
    let begins_with = |name: &str| {
        name.split(' ').zip(1..).all(|(word, at)| line.get(at).is_some_and(|typed| typed == word))
    };
    if let Some((consul, remora, operand_flag)) = COMMANDS.iter().find(|row| begins_with(row.0)) {
        // `services register` alone lists the instances of a service with that name.
        if root.clone().try_get_matches_from(&line).is_ok() {
            return Ok((line, None));
        }
        line.splice(1..=consul.split(' ').count(), remora.split(' ').map(OsString::from));
        return Ok((line, *operand_flag));
    }
    match UNSUPPORTED_COMMANDS.iter().find(|row| begins_with(row.0)) {
        Some((typed, advice)) => Err(Unsupported { typed: (*typed).to_owned(), advice }),
        None => Ok((line, None)),
    }
}

/// A word of the form `-name`, `--name`, `-name=value` or `--name=value`.
struct Flag<'a> {
    name: &'a str,
    value: Option<&'a OsStr>,
    has_one_dash: bool,
}

impl Flag<'_> {
    fn parse(word: &OsStr) -> Option<Flag<'_>> {
        let rest = word.as_bytes().strip_prefix(b"-")?;
        let long = rest.strip_prefix(b"-");
        let mut parts = long.unwrap_or(rest).splitn(2, |byte| *byte == b'=');
        let name = std::str::from_utf8(parts.next()?).ok()?;
        let value = parts.next().map(OsStr::from_bytes);
        let flag = Flag { name, value, has_one_dash: long.is_none() };
        name.starts_with(|first: char| first.is_ascii_alphabetic()).then_some(flag)
    }

    /// Reads the flag as one of Go's booleans. Returns none for any other value.
    fn is_on(&self) -> Option<bool> {
        parse_bool(self.value.map_or(Some("true"), OsStr::to_str)?).ok()
    }
}

/// The arguments after the name of a command, on their way from `input` to `output`.
struct Arguments<'a> {
    command: &'a Command,
    /// The command's name below `remora`, such as `kv put`.
    path: String,
    operand_flag: Option<&'static str>,
    input: VecDeque<OsString>,
    output: Vec<OsString>,
}

impl<'a> Arguments<'a> {
    fn translate(mut self) -> Result<Vec<OsString>, Unsupported> {
        let mut operands = self.command.get_positionals().peekable();
        while let Some(word) = self.input.pop_front() {
            if word == "--" {
                self.output.push(word);
                break;
            }
            // The value of `kv put KEY -recurse` is `-recurse`.
            let takes_dashes = operands.peek().is_some_and(|arg| arg.is_allow_hyphen_values_set());
            let is_value = |flag: &Flag<'_>| flag.has_one_dash || self.long(flag.name).is_none();
            if let Some(flag) = Flag::parse(&word).filter(|flag| !(takes_dashes && is_value(flag)))
            {
                self.flag(&flag, &word)?;
            } else if let Some(name) = self.operand_flag {
                self.push_flag(name, Some(&word));
            } else if operands.next().is_some_and(Arg::is_last_set) {
                self.begin_child(word);
                break;
            } else {
                self.output.push(word);
            }
        }
        self.output.extend(self.input);
        Ok(self.output)
    }

    /// Inserts the `--` that `consul lock` does not need. Consul passes the child to a shell; here
    /// that happens only to a whole command in one word, so that arguments are never split again.
    fn begin_child(&mut self, program: OsString) {
        // With a `--` further on, this word is more likely a mistake, which clap reports.
        if self.path == "lock" && !self.input.iter().any(|word| word == "--") {
            self.output.push("--".into());
            if self.input.is_empty() && program.as_bytes().contains(&b' ') {
                self.output.extend(["sh".into(), "-c".into()]);
            }
        }
        self.output.push(program);
    }

    fn flag(&mut self, flag: &Flag<'_>, word: &OsStr) -> Result<(), Unsupported> {
        let own = self.long(flag.name);
        let rewrite = self.rewrite_of(flag.name).filter(|_| flag.has_one_dash || own.is_none());
        if let Some(rewrite) = rewrite {
            return self.rewrite(flag, rewrite);
        }
        if let Some(arg) = own {
            self.own_flag(flag, arg);
        } else if let Some(arg) = self.short(flag) {
            self.output.push(word.to_owned());
            if word.len() == "-c".len() && needs_value(arg) {
                self.output.extend(self.input.pop_front());
            }
        } else if flag.name.len() == 1 {
            self.output.push(word.to_owned());
        } else {
            // With two dashes, clap reports the whole name and suggests a similar one.
            self.push_flag(flag.name, flag.value);
        }
        Ok(())
    }

    fn own_flag(&mut self, flag: &Flag<'_>, arg: &Arg) {
        match flag.is_on().filter(|_| !arg.get_action().takes_values()) {
            Some(true) => self.push_flag(flag.name, None),
            Some(false) => {}
            None if flag.has_one_dash && needs_value(arg) => {
                let value = self.value(flag);
                self.push_flag(flag.name, value.as_deref());
            }
            None => {
                self.push_flag(flag.name, flag.value);
                if flag.value.is_none() && needs_value(arg) {
                    self.output.extend(self.input.pop_front());
                }
            }
        }
    }

    fn rewrite(&mut self, flag: &Flag<'_>, rewrite: Rewrite) -> Result<(), Unsupported> {
        let unsupported = |advice| Err(Unsupported { typed: format!("-{}", flag.name), advice });
        match rewrite {
            Rewrite::Rename(name) => {
                let value = self.value(flag);
                self.push_flag(name, value.as_deref());
            }
            Rewrite::Switch(replacement) => match flag.is_on() {
                Some(true) => self.output.extend(replacement.map(OsString::from)),
                Some(false) => {}
                None => return unsupported("it takes no value other than true or false"),
            },
            Rewrite::Format => match self.value(flag).as_deref().and_then(OsStr::to_str) {
                Some("json") => self.push_flag("json", None),
                Some("pretty") => {}
                _ => return unsupported("the formats are pretty and json"),
            },
            Rewrite::LockTimeout => {
                let value = self.value(flag);
                let time = value.as_deref().and_then(OsStr::to_str).map(super::flags::duration);
                // In Consul, zero means no timeout.
                if !matches!(time, Some(Ok(time)) if time.is_zero()) {
                    self.push_flag("timeout", value.as_deref());
                }
            }
            Rewrite::CheckAndSet => {
                let mut others = self.input.iter().filter_map(|word| Flag::parse(word));
                let has_index = others.any(|other| other.name == "modify-index")
                    || self.output.iter().any(|word| word.as_bytes().starts_with(b"--cas="));
                if !has_index || flag.is_on() != Some(true) {
                    return unsupported("add -modify-index=N, or use `--cas N` instead of both");
                }
            }
            Rewrite::Unsupported(advice) => return unsupported(advice),
        }
        Ok(())
    }

    fn rewrite_of(&self, name: &str) -> Option<Rewrite> {
        let applies = |path: &str| match path {
            table::CLIENTS => self.long("http-addr").is_some(),
            table::WITH_JSON => self.long("json").is_some(),
            path => path == self.path,
        };
        let mut rows = FLAGS.iter().filter(|(path, ..)| applies(path));
        rows.find(|(_, names, _)| names.contains(&name)).map(|(.., rewrite)| *rewrite)
    }

    fn long(&self, name: &str) -> Option<&'a Arg> {
        self.command.get_arguments().find(|arg| arg.get_long() == Some(name))
    }

    /// Returns the short flag that the word is, or that it begins with as in `-cremora.yaml`.
    fn short(&self, flag: &Flag<'_>) -> Option<&'a Arg> {
        let letter = flag.name.chars().next().filter(|_| flag.has_one_dash)?;
        let arg = self.command.get_arguments().find(|arg| arg.get_short() == Some(letter))?;
        (flag.name.len() == 1 || needs_value(arg)).then_some(arg)
    }

    /// Takes a flag's value: what follows its `=`, or else the next word.
    fn value(&mut self, flag: &Flag<'_>) -> Option<OsString> {
        flag.value.map(OsStr::to_owned).or_else(|| self.input.pop_front())
    }

    fn push_flag(&mut self, name: &str, value: Option<&OsStr>) {
        let mut word = OsString::from(format!("--{name}"));
        if let Some(value) = value {
            word.push("=");
            word.push(value);
        }
        self.output.push(word);
    }
}

fn needs_value(arg: &Arg) -> bool {
    arg.get_action().takes_values() && arg.get_num_args().is_none_or(|n| n.min_values() > 0)
}
