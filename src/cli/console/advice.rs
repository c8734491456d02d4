//! Makes an advised command reach the agent that the running command has reached.

use remora_text::shell;

use crate::cli::connection::ApiArgs;

/// The flags that select an agent, quoted, each after a space.
#[derive(Default)]
pub(in crate::cli) struct AgentFlags(String);

impl AgentFlags {
    /// Leaves out `--token`, so that no secret is printed.
    pub(in crate::cli) fn of(args: &ApiArgs) -> AgentFlags {
        let mut flags = String::new();
        for [flag, value] in args.arguments().as_chunks::<2>().0 {
            let flag = flag.to_string_lossy();
            let value = value.to_string_lossy();
            if flag != "--token" {
                let separator = if value.starts_with('-') { '=' } else { ' ' };
                flags.push_str(&format!(" {flag}{separator}{}", shell::quote(&value)));
            }
        }
        AgentFlags(flags)
    }

    /// Adds the flags to a quoted command, before the `--` that ends its flags.
    pub(in crate::cli) fn add_to(&self, command: &str) -> String {
        let unquoted = command.split('\'').next().unwrap_or_default();
        let (flags, operands) = command.split_at(unquoted.find(" -- ").unwrap_or(command.len()));
        format!("{flags}{}{operands}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use remora_text::shell::remora_command;

    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        api: ApiArgs,
    }

    #[test]
    fn the_agent_is_carried_over_and_the_token_is_not() {
        let line = Line::parse_from(["remora", "--http-addr", "unix:/a b", "--token", "secret"]);
        let advise = |name| AgentFlags::of(&line.api).add_to(&remora_command(&["checks"], name));
        assert_eq!(advise("web"), "remora checks web --http-addr 'unix:/a b'");
        assert_eq!(advise("-x"), "remora checks --http-addr 'unix:/a b' -- -x");
        assert_eq!(advise("a -- b"), "remora checks 'a -- b' --http-addr 'unix:/a b'");
    }
}
