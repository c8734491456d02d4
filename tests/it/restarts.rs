//! `remora run` when its inputs change or are unusable: restarts, the app's variables, and the
//! failures that it reports.

use std::fs;

use remora_testkit::{Agent, AgentSpec, Calls, eventually, paths, run};

use crate::run_command::{count_web, start_caller, start_web, wait_for_web};
use crate::run_process::{RunDir, RunProcess, TIMEOUT, test_concurrently};

/// An app that prints its variable `MODE`, and the signals that it gets.
const APP: [&str; 3] = [
    "sh",
    "-c",
    "trap 'echo stopped; exit' TERM; trap 'echo hup' HUP; echo $MODE; while :; do sleep 0.1; done",
];

fn put(server: &Agent, key: &str, value: &str) {
    assert_eq!(server.client().put(&format!("/v1/kv/{key}"), value).unwrap().status, 200, "{key}");
}

fn delete(server: &Agent, key: &str) {
    assert_eq!(server.client().delete(&format!("/v1/kv/{key}")).unwrap().status, 200, "{key}");
}

/// Waits until the output of `remora status` contains a text, or no longer does.
fn wait_for_status(app: &RunProcess, text: &str, is_expected: bool) {
    eventually(&format!("the status contains {text:?}: {is_expected}"), TIMEOUT, || {
        let status = run(paths::program(), &["status", "--http-addr", &app.http()]);
        let status = status.unwrap_or_else(|output| output);
        if status.contains(text) == is_expected { Ok(()) } else { Err(status) }
    });
}

#[test]
fn a_restart_under_load_fails_no_request() {
    let server = Agent::start(AgentSpec::server("server"));
    let (caller, url) = start_caller(&server);
    let prelude = "echo $MODE; until [ $MODE = old -o -e listen ]; do sleep 0.1; done";
    let apps = ["a/", "b/"].map(|prefix| {
        put(&server, &format!("{prefix}mode"), "old");
        (
            prefix,
            start_web(
                &server,
                &["--env", prefix, "--on-change", "restart", "--grace", "1m"],
                prelude,
            ),
        )
    });
    wait_for_web(&caller, 2);
    let calls = Calls::start(&url, 8);
    // The second restart leaves all requests to the instance that was restarted first.
    for (prefix, app) in &apps {
        calls.wait_for_answers(100);
        put(&server, &format!("{prefix}mode"), "new");
        app.wait_for_output("new\n");
        assert_eq!(app.read("out"), "old\nserves\nlate: 0\nnew\n", "{}", app.read("log"));
        for _ in 0..20 {
            assert_eq!(count_web(&caller), 1, "the new app does not listen yet");
            calls.wait_for_answers(20);
        }
        fs::write(app.path("listen"), "").unwrap();
        wait_for_web(&caller, 2);
    }
    let (_, failed) = calls.stop();
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
fn the_old_app_stays_while_its_variables_or_files_cannot_be_built() {
    let server = Agent::start(AgentSpec::server("server"));
    let template = |text: &str| format!("templates: [{{ contents: {text:?}, destination: file }}]");
    let failing = template("{{ key_or('json/limits', '1') | from_json }}");
    let waiting = template("{{ key('required/name') }}");
    let reloaded = "templates: [{ contents: \"{{ key_or('reload/n', 'ok') }}\", destination: file, \
                    reload: [sh, -c, 'grep -q ok file || ! printf reload/%s n'] }]";
    let oversized = "x".repeat(140_000);
    // The config, a key, and its value before and after the fault.
    let faults = [
        ("", "big/blob", None, Some(oversized.as_str())),
        ("", "nul/text", None, Some("a\0b")),
        ("", "twins/db-host", None, Some("b")),
        (failing.as_str(), "json/limits", None, Some("{")),
        (reloaded, "reload/n", None, Some("bad")),
        (waiting.as_str(), "required/name", Some("shop"), None),
    ];
    let set = |key: &str, value: Option<&str>| match value {
        Some(value) => put(&server, key, value),
        None => delete(&server, key),
    };
    put(&server, "twins/db/host", "a");
    put(&server, "common/mode", "one");
    let options = ["--env", "common/", "--on-change", "restart"];
    let control = RunProcess::start(&server, "", &options, &APP);
    let apps = faults.map(|(config, key, good, _)| {
        set(key, good);
        // The keys of templates are not variables.
        let prefix = if config.is_empty() { key.split('/').next().unwrap() } else { "common/" };
        RunProcess::start(&server, config, &[&options[..], &["--env", prefix]].concat(), &APP)
    });
    for app in apps.iter().chain([&control]) {
        app.wait_for_output("one\n");
    }

    for (_, key, _, bad) in faults {
        set(key, bad);
    }
    // An app without a fault restarts twice, so the others have had time for a restart.
    for mode in ["two", "three"] {
        put(&server, "common/mode", mode);
        control.wait_for_output(mode);
    }
    for (app, (config, key, good, _)) in apps.iter().zip(faults) {
        assert_eq!(app.read("out"), "one\n", "{key}: {}", app.read("log"));
        // Of a template or a command, only the status has the details.
        app.wait_for_text("log", if config.is_empty() { key } else { "is not restarted: " });
        wait_for_status(app, key, true);
        set(key, good);
    }

    for (app, (_, key, _, _)) in apps.iter().zip(faults) {
        app.wait_for_output("three\n");
        assert_eq!(app.read("out"), "one\nstopped\nthree\n", "{key}: {}", app.read("log"));
        wait_for_status(app, key, false);
    }
}

#[test]
fn continuous_changes_do_not_postpone_the_action_for_ever() {
    let server = Agent::start(AgentSpec::server("server"));
    put(&server, "common/mode", "started");
    let file = "templates: [{ contents: \"{{ key_or('busy/n', '') }}\", destination: file, \
                wait: { min: 0s, max: 0s } }]";
    let cases = [
        (file, "common/", "hup", "hup"),
        (file, "common/", "restart", "stopped"),
        ("", "busy/", "hup", "hup"),
        ("", "busy/", "restart", "stopped"),
    ];
    let apps = cases.map(|(config, prefix, action, expected)| {
        let options = ["--env", "common/", "--env", prefix, "--on-change", action];
        (RunProcess::start(&server, config, &options, &APP), expected)
    });
    for (app, _) in &apps {
        app.wait_for_output("started\n");
    }
    let mut changes = 0;
    eventually("every app gets its signal", TIMEOUT, || {
        changes += 1;
        put(&server, "busy/n", &changes.to_string());
        match apps.iter().position(|(app, expected)| !app.read("out").contains(expected)) {
            Some(index) => Err(format!("{:?}", cases[index])),
            None => Ok(()),
        }
    });
}

#[test]
fn a_failed_command_is_reported_in_the_exit_code() {
    let server = Agent::start(AgentSpec::server("server"));
    let once = |setting: &str| {
        // Only the failure can end the run in time.
        format!(
            "run: {{ once: true, wait_timeout: 0s }}\n\
             templates: [{{ contents: text, destination: file, {setting} }}]"
        )
    };
    let step = |list: &str, program: &str| {
        format!("run: {{ command: ['true'], {list}: [{{ command: [{program}] }}] }}")
    };
    // The config, the exit code if it is specified, and a part of the log.
    let cases = [
        ("reload", (once("reload: [sh, -c, 'echo refused; exit 3']"), None, "exit status: 3")),
        ("missing reload", (once("reload: [no-such-command]"), None, "no-such-command")),
        (
            "slow reload",
            (
                once("reload: { command: [sleep, '600'], timeout: 100ms }"),
                None,
                "sleep was stopped after",
            ),
        ),
        ("check", (once("check: [sh, -c, 'echo refused; exit 3']"), None, "exit status: 3")),
        ("missing step before", (step("before", "no-such-command"), Some(127), "no-such-command")),
        ("missing step after", (step("after", "no-such-command"), Some(127), "no-such-command")),
        ("step is not executable", (step("before", "./remora.yaml"), Some(126), "./remora.yaml")),
    ];
    test_concurrently(&cases, |(config, expected, message)| {
        let mut job = RunProcess::launch(&[paths::program(), "run"], &server, config, &[]);
        let code = job.code().unwrap();
        let log = job.read("log");
        assert!(code != 0 && expected.is_none_or(|expected| code == expected), "{code}: {log}");
        assert!(log.contains(message), "{log}");
    });
}

#[test]
fn the_app_and_its_steps_get_the_configured_variables() {
    let server = Agent::start(AgentSpec::server("server"));
    put(&server, "app/no_proxy", "key");
    put(&server, "app/spring.profiles", "key");
    let inherited =
        ["env", "CONSUL_HTTP_TOKEN=own", "REMORA_TOKEN=own", "PLAIN=own", paths::program(), "run"];
    // The settings, the flags, and the variables with one of the values above.
    let cases: [(_, (_, &[&str], _)); 7] = [
        ("default", ("", &[], "NO_PROXY=key PLAIN=own SPRING_PROFILES=key")),
        ("keep", ("", &["--env-names", "keep"], "PLAIN=own no_proxy=key spring.profiles=key")),
        ("upcase", ("env_names: upcase", &[], "NO_PROXY=key PLAIN=own SPRING.PROFILES=key")),
        ("sanitize", ("env_names: sanitize", &[], "PLAIN=own no_proxy=key spring_profiles=key")),
        (
            "--pass-env",
            (
                "",
                &["--pass-env", "CONSUL_HTTP_TOKEN"],
                "CONSUL_HTTP_TOKEN=own NO_PROXY=key PLAIN=own SPRING_PROFILES=key",
            ),
        ),
        (
            "pass_env with clean_env",
            (
                "clean_env: true, pass_env: [REMORA_TOKEN]",
                &[],
                "NO_PROXY=key REMORA_TOKEN=own SPRING_PROFILES=key",
            ),
        ),
        (
            "set_env",
            (
                "set_env: { NEW: set, NO_PROXY: set, PLAIN: set }",
                &[],
                "NEW=set NO_PROXY=set PLAIN=set SPRING_PROFILES=key",
            ),
        ),
    ];
    test_concurrently(&cases, |(settings, flags, expected)| {
        let config = format!(
            "run: {{ env: app/, before: [{{ command: [env] }}, {{ command: [echo, next] }}], \
             command: [env], {settings} }}"
        );
        let mut job = RunProcess::launch(&inherited, &server, &config, flags);
        assert_eq!(job.code(), Some(0), "{}", job.read("log"));
        let output = job.read("out");
        let (step, app) = output.split_once("\nnext\n").unwrap();
        for environment in [step, app] {
            let is_ours = |line: &&str| ["=key", "=own", "=set"].iter().any(|v| line.ends_with(v));
            let mut variables: Vec<&str> = environment.lines().filter(is_ours).collect();
            variables.sort_unstable();
            assert_eq!(variables.join(" "), *expected);
        }
        // With `clean_env`, the user has asked for variables to be withheld.
        if !settings.contains("clean_env") {
            let log = job.read("log");
            for token in ["CONSUL_HTTP_TOKEN", "REMORA_TOKEN"] {
                assert_eq!(log.contains(token), !expected.contains(token), "{token}: {log}");
            }
        }
    });
}

#[test]
fn only_an_app_that_asks_for_the_password_gets_it() {
    let server = Agent::start(AgentSpec::server("server"));
    let inherited = ["env", "REMORA_PASSWORD=own", paths::program(), "run"];
    for flags in [&[][..], &["--pass-env", "REMORA_PASSWORD"][..]] {
        let mut job = RunProcess::launch(&inherited, &server, "run: { command: [env] }", flags);
        assert_eq!(job.code(), Some(0), "{}", job.read("log"));
        assert_eq!(job.read("out").contains("REMORA_PASSWORD=own"), !flags.is_empty());
    }
    assert_eq!(
        remora_testkit::run_ok(
            &server,
            "REMORA_PASSWORD=own remora lock job -- printenv REMORA_PASSWORD"
        ),
        "own\n"
    );
}

#[test]
fn the_template_flag_takes_a_reload_command() {
    let server = Agent::start(AgentSpec::server("server"));
    put(&server, "name", "shop");
    let flag = "source.j2:file:echo \"reloaded: $(cat file)\" > seen";
    let mut job = RunDir::new(&server, "").with_file("source.j2", "{{ key('name') }}").spawn(&[
        paths::program(),
        "run",
        "-c",
        "remora.yaml",
        "--once",
        "--template",
        flag,
    ]);
    assert_eq!(job.code(), Some(0), "{}", job.read("log"));
    assert_eq!(job.read("seen"), "reloaded: shop\n");
}

#[test]
fn a_second_run_under_the_same_name_waits_for_the_first() {
    let server = Agent::start(AgentSpec::server("server"));
    let options = ["--node", "host", "--drain", "0s"];
    let mut first = start_web(&server, &options, "");
    wait_for_web(&server, 1);
    let listed = || server.client().get("/v1/health/service/web?passing").unwrap().json();
    let before = listed();
    let mut second = RunProcess::start(&server, "", &options, &["echo", "job"]);
    second.wait_for_text("log", "name conflict");
    assert_eq!(listed(), before, "not even an index has changed");
    assert_eq!(second.read("out"), "");
    first.signal("-TERM");
    assert_eq!(first.code(), Some(4), "{}", first.read("log"));
    assert_eq!(second.code(), Some(0), "{}", second.read("log"));
    assert_eq!(second.read("out"), "job\n");
}

/// Starts two replicas of `web`, whose app exits if `MODE` is `bad`.
fn start_replicas(server: &Agent, options: &[&str]) -> [RunProcess; 2] {
    put(server, "app/mode", "good");
    let options = [&["--env", "app/", "--on-change", "restart"], options].concat();
    let prelude = "echo started $MODE; [ $MODE != bad ] || exit 1";
    let replicas = [(); 2].map(|()| start_web(server, &options, prelude));
    wait_for_web(server, 2);
    replicas
}

#[test]
fn a_change_that_reaches_all_replicas_fails_no_request() {
    let server = Agent::start(AgentSpec::server("server"));
    let replicas = start_replicas(&server, &[]);
    let (caller, url) = start_caller(&server);
    wait_for_web(&caller, 2);
    let calls = Calls::start(&url, 4);
    put(&server, "app/mode", "better");
    for replica in &replicas {
        replica.wait_for_output("started better\n");
    }
    wait_for_web(&caller, 2);
    let (_, failed) = calls.stop();
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
fn the_last_replica_outlasts_a_value_that_crashes_the_other() {
    let server = Agent::start(AgentSpec::server("server"));
    let mut replicas = start_replicas(&server, &["--wait-timeout", "10m"]);
    put(&server, "app/mode", "bad");
    let crashed = eventually("a replica gets the value", TIMEOUT, || {
        let crashed = replicas.iter().position(|it| it.read("out").contains("started bad"));
        crashed.ok_or_else(|| replicas[0].read("log"))
    });
    assert_eq!(replicas[crashed].code(), Some(1));
    let last = &replicas[1 - crashed];
    last.wait_for_text("log", "the restart waits until another instance is healthy");

    put(&server, "app/mode", "good");
    let _successor = start_web(&server, &[], "");
    wait_for_web(&server, 2);
    wait_for_status(last, "being restarted", false);
    assert_eq!(last.read("out").matches("started").count(), 1, "{}", last.read("log"));
}

#[test]
fn the_restart_of_an_instance_does_not_restart_the_apps_that_list_it() {
    let server = Agent::start(AgentSpec::server("server"));
    put(&server, "web/mode", "old");
    put(&server, "client/mode", "one");
    let prelude = "echo $MODE; until [ $MODE = old -o -e listen ]; do sleep 0.1; done";
    let web = start_web(&server, &["--env", "web/", "--on-change", "restart"], prelude);
    wait_for_web(&server, 1);
    let file = "templates: [{ contents: \"{{ service('web') | length }}\", destination: file }]";
    let options = ["--env", "client/", "--on-change", "restart", "--wait-timeout", "10m"];
    let client = RunProcess::start(&server, file, &options, &APP);
    client.wait_for_output("one\n");

    put(&server, "web/mode", "new");
    client.wait_for_text("file", "0");
    web.wait_for_output("new\n");
    fs::write(web.path("listen"), "").unwrap();
    client.wait_for_text("file", "1");
    put(&server, "client/mode", "two");
    client.wait_for_output("two\n");
    assert_eq!(client.read("out"), "one\nstopped\ntwo\n", "{}", client.read("log"));
}

#[test]
fn a_key_that_hides_the_program_does_not_stop_the_app() {
    let server = Agent::start(AgentSpec::server("server"));
    put(&server, "app/mode", "one");
    let app = RunProcess::start(&server, "", &["--env", "app/", "--on-change", "restart"], &APP);
    app.wait_for_output("one\n");
    put(&server, "app/path", "/api/v1");
    app.wait_for_text("log", "the PATH that the key \"app/path\" sets");
    assert_eq!(app.read("out"), "one\n");
}

#[test]
fn a_signal_waits_until_the_app_is_healthy() {
    let server = Agent::start(AgentSpec::server("server"));
    put(&server, "app/mode", "one");
    let options = ["--env", "app/", "--on-change", "hup", "--wait-timeout", "10m"];
    let check = "services: [{ name: slow, checks: [{ exec: [ls, ready], interval: 200ms }] }]";
    let [slow, control] = [check, ""].map(|it| RunProcess::start(&server, it, &options, &APP));
    slow.wait_for_output("one\n");
    control.wait_for_output("one\n");
    // An app without a check gets two signals, so the other has had time for one.
    for (mode, signals) in [("two", "hup\n"), ("three", "hup\nhup\n")] {
        put(&server, "app/mode", mode);
        control.wait_for_output(signals);
    }
    assert_eq!(slow.read("out"), "one\n");
    fs::write(slow.path("ready"), "").unwrap();
    slow.wait_for_output("hup\n");
}

#[test]
fn a_signal_waits_until_an_app_without_a_check_has_a_handler() {
    let server = Agent::start(AgentSpec::server("server"));
    put(&server, "app/mode", "one");
    let options = ["--env", "app/", "--on-change", "hup"];
    let script = format!("echo starting; until [ -e ready ]; do sleep 0.1; done; {}", APP[2]);
    let control = RunProcess::start(&server, "", &options, &APP);
    control.wait_for_output("one\n");
    let slow = RunProcess::start(&server, "", &options, &["sh", "-c", &script]);
    slow.wait_for_output("starting\n");
    // An app with a handler gets two signals, so the other has had time for one.
    for (mode, signals) in [("two", "hup\n"), ("three", "hup\nhup\n")] {
        put(&server, "app/mode", mode);
        control.wait_for_output(signals);
    }
    fs::write(slow.path("ready"), "").unwrap();
    slow.wait_for_output("hup\n");
}

#[test]
fn the_command_of_a_watch_is_stopped_when_the_watch_is_killed() {
    let server = Agent::start(AgentSpec::server("server"));
    let address = server.spec.loopback.http().to_string();
    let watch =
        [paths::program(), "watch", "service", "web", "--http-addr", &address, "--", "sh", "-c"];
    let script = "trap 'echo stopped; exit' TERM; echo started; while :; do sleep 0.1; done";
    let watch = RunDir::new(&server, "").spawn(&[&watch[..], &[script]].concat());
    watch.wait_for_output("started\n");
    watch.signal("-KILL");
    watch.wait_for_output("stopped\n");
}

#[test]
fn the_app_waits_for_the_checks_and_reloads_of_its_files() {
    let server = Agent::start(AgentSpec::server("server"));
    put(&server, "app/mode", "one");
    let options = ["--env", "app/", "--on-change", "restart", "--wait-timeout", "10m"];
    let held = "[sh, -c, 'while [ -e hold ]; do sleep 0.1; done']";
    let apps = [format!("check: {held}"), format!("reload: {held}"), "backup: false".to_owned()];
    let [checked, reloaded, control] = apps.map(|setting| {
        let contents = "\"{{ key('app/mode') }}\"";
        let config =
            format!("templates: [{{ contents: {contents}, destination: file, {setting} }}]");
        let app = RunProcess::start(&server, &config, &options, &APP);
        app.wait_for_output("one\n");
        fs::write(app.path("hold"), "").unwrap();
        app
    });
    // An app without either restarts twice, so the others have had time for a restart.
    for mode in ["two", "three"] {
        put(&server, "app/mode", mode);
        control.wait_for_output(mode);
    }
    for app in [checked, reloaded] {
        assert_eq!(app.read("out"), "one\n", "{}", app.read("log"));
        fs::remove_file(app.path("hold")).unwrap();
        app.wait_for_output("three\n");
    }
}
