//! `remora run` as an init, side by side with Debian's tini: exit codes, signals, descriptors,
//! orphans and terminals.
//!
//! A scenario is a shell script in which `./init [-g] COMMAND...` is one or the other. What is
//! observed is its output, followed by its exit code.

use remora_testkit::{Agent, AgentSpec};

use crate::run_process::{RunDir, test_concurrently};
use crate::terminal::IN_TERMINAL;

const TINI: &str = r#"#!/bin/bash
if [ "$1" = -g ]; then group=-g; shift; fi
INIT_PID=$$ exec tini -s $group -- "$@"
"#;
const REMORA: &str = r#"#!/bin/bash
if [ "$1" = -g ]; then group=--signal-group; shift; fi
INIT_PID=$$ exec remora run -c remora.yaml $group -- "$@"
"#;

/// Precedes each scenario. The terminal's output is diagnostic: the dialog does the checking.
const PRELUDE: &str = r#"
chmod +x init
terminal() { python3 in_terminal.py "$@" >&2; }
shell='env PS1=prompt> HISTFILE= TERM=dumb bash --norc -i'
reader='echo ready; read -r word; echo "read $word"; exit 5'
export reader
"#;

/// A script, and what is observed under each init.
struct Scenario {
    script: &'static str,
    /// `None` if tini has no such feature.
    tini: Option<&'static str>,
    remora: &'static str,
}

fn same(script: &'static str, expected: &'static str) -> Scenario {
    Scenario { script, tini: Some(expected), remora: expected }
}

fn remora_only(script: &'static str, expected: &'static str) -> Scenario {
    Scenario { script, tini: None, remora: expected }
}

fn compare(scenarios: &[(&str, Scenario)]) {
    let server = Agent::start(AgentSpec::server("server"));
    test_concurrently(scenarios, |scenario| {
        let inits = [("tini", TINI, scenario.tini), ("remora", REMORA, Some(scenario.remora))];
        for (name, init, expected) in inits {
            let Some(expected) = expected else { continue };
            let script = format!("{PRELUDE}{}\necho exit $?", scenario.script);
            let mut shell = RunDir::new(&server, "")
                .with_file("init", init)
                .with_file("app.py", include_str!("like_tini/app.py"))
                .with_file("in_terminal.py", IN_TERMINAL)
                // The test itself may have inherited ignored signals.
                .spawn(&["env", "--default-signal", "sh", "-c", &script]);
            shell.code();
            let output = shell.read("out");
            let words: Vec<&str> = output.split_whitespace().collect();
            assert_eq!(words.join(" "), expected, "under {name}:\n{}", shell.read("log"));
        }
    });
}

#[test]
#[ignore = "needs tini"]
fn exit_codes_are_those_of_tini() {
    compare(&[
        ("success", same("./init true", "exit 0")),
        ("failure", same("./init sh -c 'exit 3'", "exit 3")),
        ("missing command", same("./init no-such-command", "exit 127")),
        ("not executable", same("touch app; ./init ./app", "exit 126")),
        ("directory", same("mkdir app; ./init ./app", "exit 126")),
        (
            "bad interpreter",
            same("echo '#!/missing' > app; chmod +x app; ./init ./app", "exit 127"),
        ),
        ("no shebang", same("echo 'exit 4' > app; chmod +x app; ./init ./app", "exit 4")),
        ("SIGKILL", same("./init sh -c 'kill -KILL $$'", "exit 137")),
        ("SIGPIPE", same("./init sh -c 'kill -PIPE $$'", "exit 141")),
        ("real-time signal", same("./init sh -c 'kill -37 $$'", "exit 165")),
    ]);
}

#[test]
#[ignore = "needs tini"]
fn signals_arrive_as_under_tini() {
    compare(&[
        (
            "forwarded",
            same(
                "./init python3 app.py forwarded HUP QUIT USR1 USR2 ALRM STKFLT CONT TSTP URG XCPU \
                 XFSZ VTALRM PROF WINCH IO PWR RTMIN 37 63",
                "HUP QUIT USR1 USR2 ALRM STKFLT CONT TSTP URG XCPU \
                 XFSZ VTALRM PROF WINCH IO PWR RTMIN 37 63 exit 0",
            ),
        ),
        ("fatal", same("./init sh -c 'kill -ALRM $INIT_PID; exec sleep 60'", "exit 142")),
        ("to the app alone", same("./init python3 app.py group", "app exit 0")),
        ("to the group", same("./init -g python3 app.py group", "app child exit 0")),
        ("SIGTERM", same("./init python3 app.py stopped_by TERM", "SIGTERM exit 0")),
        (
            "difference: SIGINT starts the orderly stop",
            Scenario {
                script: "./init python3 app.py stopped_by INT",
                tini: Some("SIGINT exit 0"),
                remora: "SIGTERM exit 0",
            },
        ),
        (
            "difference: the agent's own SIGPIPE is not the app's, and servers use TTIN and TTOU",
            Scenario {
                script: "./init python3 app.py forwarded PIPE TTIN TTOU",
                tini: Some("PIPE exit 0"),
                remora: "TTIN TTOU exit 0",
            },
        ),
    ]);
}

#[test]
#[ignore = "needs tini"]
fn an_app_starts_as_under_tini() {
    compare(&[
        (
            "default signals",
            same("./init bash -c 'exec env --list-signal-handling true 2>&1'", "exit 0"),
        ),
        (
            "inherited signals",
            same(
                "env --ignore-signal=HUP --block-signal=USR1 ./init \
                 bash -c 'exec env --list-signal-handling true 2>&1'",
                "HUP ( 1): IGNORE USR1 (10): BLOCK exit 0",
            ),
        ),
        ("standard input", same("echo piped | ./init cat", "piped exit 0")),
        (
            "inherited descriptor",
            same("echo kept > file; ./init sh -c 'cat <&3' 3< file", "kept exit 0"),
        ),
        (
            "no other descriptor",
            same("ls /proc/self/fd > own; ./init ls /proc/self/fd | diff own -", "exit 0"),
        ),
        ("own process group", same("./init sh -c 'kill -0 -$$'", "exit 0")),
        ("orphan", same("./init python3 app.py orphan", "adopted reaped exit 0")),
        (
            "difference: nothing outlives the app",
            Scenario {
                script:
                    "./init sh -c 'exec 9> lock; flock 9; while [ -e lock ]; do sleep 1; done &'
                         flock --nonblock lock echo ended",
                tini: Some("exit 1"),
                remora: "ended exit 0",
            },
        ),
    ]);
}

#[test]
#[ignore = "needs tini"]
fn a_terminal_works_as_under_tini() {
    compare(&[
        ("read", same(r#"terminal ready 'a\n' 'read a' '' -- ./init sh -c "$reader""#, "exit 5")),
        (
            "read with a group",
            same(r#"terminal ready 'a\n' 'read a' '' -- ./init -g sh -c "$reader""#, "exit 5"),
        ),
        (
            "Ctrl-C",
            same(r"terminal ready '\x03' -- ./init sh -c 'echo ready; exec cat'", "exit 130"),
        ),
        (
            "Ctrl-C in a console",
            same(
                r"terminal ready '\x03' interrupted 'a\n' 'read a, further signals: []' '' \
                  -- ./init python3 app.py console",
                "exit 0",
            ),
        ),
        (
            "window size",
            same("terminal '123 columns' '' -- ./init python3 app.py resized", "exit 0"),
        ),
        (
            "a shell with job control as the app",
            same(
                r#"terminal 'prompt>' 'sh -c "$reader"\n' ready '\x1a' Stopped '' \
                   'prompt>' 'fg\n' reader 'a\n' 'read a' '' 'prompt>' 'exit 6\n' \
                   -- ./init -g $shell"#,
                "exit 6",
            ),
        ),
    ]);
}

/// tini takes the terminal for its child, and neither notices a stop nor gives the terminal back.
#[test]
fn the_terminal_is_shared_with_the_calling_shell() {
    compare(&[
        (
            "Ctrl-Z and fg",
            remora_only(
                r#"terminal 'prompt>' './init sh -c "$reader"\n' ready '\x1a' Stopped '' \
                   'prompt>' 'fg\n' reader 'a\n' 'read a' '' 'prompt>' 'exit $?\n' -- $shell"#,
                "exit 5",
            ),
        ),
        (
            "a background job leaves the terminal to the shell",
            remora_only(
                r#"app='echo ready; until [ -e end ]; do sleep 0.1; done; exit 5'; export app
                   terminal 'prompt>' './init sh -c "$app" &\n' ready 'echo $((6 * 7))x\n' \
                   42x 'touch end; wait $!; exit $?\n' -- $shell"#,
                "exit 5",
            ),
        ),
        (
            "a step, the app and the calling script read in turn",
            remora_only(
                r#"terminal step 'a\n' ready 'b\n' 'read b' '' ready 'c\n' 'read c' '' -- sh -c '
                   remora run -c remora.yaml --log error --before "echo step; read _" \
                   -- sh -c "$reader"; eval "$reader"'"#,
                "exit 5",
            ),
        ),
    ]);
}
