//! Every documented setting of the three tools, with its default and its special values.

use super::{Output, directory, migrate, translate};

/// A row has three columns, separated by ` => `:
///
/// 1. The settings. ` ++ ` begins the next file.
/// 2. Lines that the config must have, separated by `; `. `no KEY` must not be in it.
/// 3. The settings that have notes: exactly these. The column may be missing.
///
/// A line that begins with `#` gives the text around the settings of the following rows, with `%`
/// in their place.
const HCL: &str = r#"
# template { contents = "x" destination = "/a" % }
 => engine: consul-template; wait: { min: "0s", max: "0s" }; no reload; no mode; no owner; no run
backup = true => backup: true
backup = false => no backup
backup = "maybe" => no backup => template.backup
BACKUP = true => backup: true
backup = null => no backup
backup = false backup = true => backup: true => template.backup
create_dest_dirs = true => no create_dirs
create_dest_dirs = false => create_dirs: false
error_on_missing_key = true => strict: true
error_on_missing_key = false => no strict
error_fatal = true => contents: x => template.error_fatal
error_fatal = false => contents: x
function_denylist = [] sandbox_path = "" source = "" => contents: x
source = "a.ctmpl" => no templates => template
retries = 3 => contents: x => template.retries
left_delimiter = "[[" right_delimiter = "]]" => left_delimiter: "[["; right_delimiter: "]]"
left_delimiter = "" => no left_delimiter
perms = 0600 => mode: "0600"
perms = "600" => mode: "0600"
perms = 384 => mode: "0600"
perms = 0x180 => mode: "0600"
perms = 0 => no mode
perms = "0000" => no mode
perms = 644 => mode: "0204" => template.perms
perms = 04755 => mode: "0755" => template.perms
perms = -1 => no mode => template.perms
perms = "rw" => no mode => template.perms
user = "www" group = "web" => owner: www; group: web
uid = 0 gid = 33 => owner: "0"; group: "33"
uid = -1 group = "" => no owner; no group
user = "www" uid = 5 => owner: www => template.uid
user = "" uid = 5 => no owner => template.uid
user = "a:b" gid = -2 => no owner; no group => template.user template.gid
command = "a" => reload: { command: ["a"], timeout: "30s" }
command = "a b" => reload: { command: ["/bin/sh", "-c", "a b"], timeout: "30s" }
command = ["a b"] => reload: { command: ["/bin/sh", "-c", "a b"], timeout: "30s" }
command = ["a", "$b c"] => reload: { command: ["a", "$b c"], timeout: "30s" }
command = "exit 0" => reload: { command: ["/bin/sh", "-c", "exit 0"], timeout: "30s" }
command = ":" => reload: { command: ["/bin/sh", "-c", ":"], timeout: "30s" }
command = "a b,c" => reload: { command: ["/bin/sh", "-c", "a b,c"], timeout: "30s" } => template.command
command = "" => no reload
command = [] => no reload
command = ["", "a"] => no reload
command = [["a"]] => no reload => template.command
command = "a" command_timeout = "1.5m" => reload: { command: ["a"], timeout: "1m 30s" }
command = "a" command_timeout = ".5s" => reload: { command: ["a"], timeout: "500ms" }
command = "a" command_timeout = 0 => reload: { command: ["a"], timeout: "365d" } => template.command_timeout
command = "a" command_timeout = "0s" => reload: { command: ["a"], timeout: "365d" } => template.command_timeout
command = "a" command_timeout = 60 => reload: { command: ["a"], timeout: "60ns" } => template.command_timeout
command = "a" command_timeout = "-1s" => reload: { command: ["a"], timeout: "30s" } => template.command_timeout
command = "a" command_timeout = "" => reload: { command: ["a"], timeout: "30s" } => template.command_timeout
command = "a" command_timeout = "5s" exec { command = "b" } => reload: { command: ["b"], timeout: "5s" }
command = "a" command_timeout = "5s" exec { timeout = "7s" } => reload: { command: ["a"], timeout: "7s" }
command = "a" exec { command = "" } => no reload
exec { command = "a" timeout = "0" } => reload: { command: ["a"], timeout: "365d" } => template.exec.timeout
exec { command = "a" enabled = false } => reload: { command: ["a"], timeout: "30s" } => template.exec.enabled
exec { command = "a" } exec { timeout = "5s" } => no reload => template.exec
exec { env { pristine = true } splay = "1s" } => no reload => template.exec.env template.exec.splay
exec { kill_signal = "" kill_timeout = "1s" } => no reload => template.exec.kill_signal template.exec.kill_timeout
exec { command = "a" env { custom = ["A=1"] denylist = [] } } => contents: x => template.exec.env
exec { reload_signal = "SIGHUP" } => no reload => template.exec.reload_signal
wait { min = "2s" max = "3s" } => wait: { min: "2s", max: "3s" } => template.wait
wait { min = "2s" } => wait: { min: "2s", max: "8s" } => template.wait
wait { min = "2s" max = "0s" } => wait: { min: "2s", max: "2s" } => template.wait
wait { max = "2s" } => wait: { min: "0s", max: "0s" }
wait { min = "-2s" } => wait: { min: "0s", max: "0s" } => template.wait.min
wait { min = "2s" enabled = false } => wait: { min: "0s", max: "0s" }
wait = "5s:10s" => wait: { min: "5s", max: "10s" } => template.wait
wait = "5s" => wait: { min: "5s", max: "20s" } => template.wait
wait = "0s" => wait: { min: "0s", max: "0s" }
wait = "" => wait: { min: "0s", max: "0s" } => template.wait
wait = 5 => wait: { min: "0s", max: "0s" } => template.wait

# template { % }
source = "missing.ctmpl" destination = "out" => source: missing.ctmpl; destination: out
source = "~/missing.ctmpl" destination = "~/a" => source: "./~/missing.ctmpl"; destination: "./~/a"
contents = "x" => no templates => template
contents = "" destination = "/a" => no templates => template
contents = "x" destination = "/" => no templates => template
contents = "{{ secret `a` }}" destination = "/a" => no templates => template

# template { contents = "x" destination = "/a" } %
template { contents = "y" destination = "//a" } => destination: //a => template
template "label" { contents = "y" } => contents: x => template.label
wait = "1s:2s" => wait: { min: "1s", max: "2s" } => wait
wait { min = "1s" } ++ wait { max = "9s" } => wait: { min: "1s", max: "9s" } => wait
wait { min = "1s" } ++ wait { min = "0s" } => wait: { min: "0s", max: "0s" }
wait = "1s" ++ wait { min = "2s" } => wait: { min: "2s", max: "4s" } => wait
wait { min = "1s" } wait { max = "9s" } => wait: { min: "0s", max: "0s" } => wait
default_delimiters { left = "<" } ++ default_delimiters { right = ">" } => left_delimiter: "<"; right_delimiter: ">"
default_delimiters { left = "<" } ++ default_delimiters { left = "" } => no left_delimiter
default_left_delimiter = "<" => left_delimiter: "<"
once = true => once: true; wait_timeout: "365d" => once
once = true ++ once = false => no run
once = true exec { command = "app" } => on_change: nothing; no once => once
exec { kill_signal = "SIGTERM" } => no run => exec
exec { command = "app" } ++ exec { command = "" } => no run => exec
consul { address = "a:1" retry { attempts = 0 } } => no run => consul
consul = "a:1" vault {} nomad {} => no run => consul vault nomad
deduplicate { enabled = true } max_stale = 0 block_query_wait = "1s" => no run => deduplicate max_stale block_query_wait
log_level = "warn" syslog {} log_file {} => no run => log_level syslog log_file
reload_signal = "" kill_signal = "" pid_file = "/p" => no run => reload_signal kill_signal pid_file
template_error_fatal = true err_on_failed_lookup = true => no run => template_error_fatal err_on_failed_lookup
template_error_fatal = false err_on_failed_lookup = false pid_file = "" => no run

# wait = "1s:2s" template { contents = "x" destination = "/a" % }
wait { min = "3s" } => wait: { min: "3s", max: "12s" } => template.wait
wait { min = "0s" } => wait: { min: "1s", max: "2s" } => wait

# %
exec { command = "app" } => command: ["app"]; on_change: restart; stop_signal: SIGINT; grace: "30s"; wait_timeout: "365d"
exec { command = ["app", "a b"] } => command: ["app", "a b"]; no signal_group; pass_env: ["CONSUL_HTTP_TOKEN"]; no clean_env
exec { command = "app -x" } => command: ["/bin/sh", "-c", "app -x"]; signal_group: true
exec { command = "a" splay = "1s" kill_timeout = "2s" } ++ exec { splay = "5s" } => command: ["a"]; splay: "5s"; grace: "2s"
exec { command = "a" splay = "1s" } exec { command = "b" } => command: ["b"]; no splay => exec
exec { command = "a" env { custom = ["A=1", "B=1"] } } ++ exec { env { custom = ["B=2"] } } => set_env: { "A": "1", "B": "2" }
exec { command = "a" env { pristine = true } } ++ exec { env { pristine = false } } => no clean_env
{"exec": {"command": ["app"], "env": {"custom": ["A=1"]}, "splay": null}} => set_env: { "A": "1" }; no splay
{"exec": [{"command": "app"}], "wait": null} => command: ["app"]
{"template": {"contents": "x", "destination": "/a", "perms": 420, "wait": {"min": "1s"}}} => mode: "0644" => template.wait

# exec { command = "app" % }
enabled = true timeout = "0" => command: ["app"]
enabled = false => command: ["app"] => exec.enabled
timeout = "5s" => grace: "30s" => exec.timeout
reload_signal = "sigusr1" => on_change: SIGUSR1
reload_signal = "" => on_change: nothing => exec.reload_signal
reload_signal = "SIGNULL" => on_change: nothing => exec.reload_signal
reload_signal = "SIGNONE" => on_change: restart => exec.reload_signal
kill_signal = "SIGQUIT" => stop_signal: SIGQUIT
kill_signal = "" => stop_signal: SIGINT => exec.kill_signal
kill_signal = 15 => stop_signal: SIGINT => exec.kill_signal
kill_timeout = "0s" splay = 0 => grace: "0s"; splay: "0s"
kill_timeout = "-1s" splay = "-1s" => grace: "30s"; no splay => exec.kill_timeout exec.splay
env { pristine = true } => clean_env: true; no pass_env => exec.env.pristine
env { pristine = true allowlist = ["A"] } => clean_env: true; no pass_env => exec.env.pristine
env { pristine = false custom = [] allowlist = [] denylist = "" } => no clean_env; no set_env
env { custom = ["A=b=c $D", "E="] } => set_env: { "A": "b=c $D", "E": "" }; command: ["app"]
env { custom = "A=1,B=2" } => set_env: { "A": "1", "B": "2" }
env { custom = ["A"] } => no set_env => exec.env.custom
env { custom = ["PATH=$PATH:/a"] } => set_env: { "PATH": "$PATH:/a" } => exec.env.custom
env { allowlist = ["PATH", "A"] whitelist = ["B"] } => clean_env: true; pass_env: ["PATH", "A", "B"]
env { allowlist = ["A"] } => clean_env: true; pass_env: ["A"] => exec.env.allowlist
env { allowlist = ["PATH", "A_*"] } => pass_env: ["PATH"] => exec.env.allowlist
env { allowlist = ["PATH", "A", "AB"] denylist = ["A"] } => pass_env: ["PATH", "AB"]
env { allowlist = ["PATH", "A", "AB"] blacklist = ["*B"] } => pass_env: ["PATH", "A"] => exec.env.blacklist
env { denylist = ["VAULT_*"] } => pass_env: ["CONSUL_HTTP_TOKEN"]; clean_env: true => exec.env.denylist exec.env.denylist
env { blacklist = ["CONSUL_[A-Z]*", "A"] } => no pass_env; clean_env: true => exec.env.blacklist exec.env.blacklist

# exec { command = "app" } prefix { % }
path = "a/b" => env: ["a/b/"]; env_names: keep; on_change: restart; stop_signal: SIGINT; grace: "30s"
path = "/a/" no_prefix = true format = "" => env: ["a/"]
path = "a//b//" => env: ["a//b//"]
path = "/" => env: [""]
path = "" => env: [] => prefix.path
path = "a/{{ env `B` }}" => env: [] => prefix.path
path = "a@dc1" => env: ["a/"] => prefix.path
path = "a?ns=b" => env: ["a/"] => prefix.path
path = "a" no_prefix = false => env: ["a/"] => prefix.no_prefix
path = "a" format = "x_{{ key }}" => env: ["a/"] => prefix.format
path = "a" key { name = "b" } => env: ["a/"] => prefix.key

# exec { command = "app" } prefix { path = "a" } %
prefix { path = "c" } ++ prefix { path = "b" } => env: ["a/", "c/", "b/"]
upcase = true => env_names: upcase
sanitize = true => env_names: sanitize
upcase = true ++ sanitize = true => env_names: shell
upcase = true ++ upcase = false => env_names: keep
pristine = true => clean_env: true; no pass_env => pristine
pristine = true ++ pristine = false => no clean_env; pass_env: ["CONSUL_HTTP_TOKEN"]
splay = "2s" timeout = "3s" => splay: "2s"; grace: "3s"
wait = "5s:10s" => on_change: restart => wait
wait { min = "0s" } => on_change: restart
secret { path = "s" } service { query = "db" } vault {} => env: ["a/"] => secret service vault
consul {} auth {} ssl {} token = "t" retry = "1s" path = "p" => env: ["a/"] => consul auth ssl token retry path
kill_signal = "" reload_signal = "" pid_file = "/p" => env: ["a/"] => kill_signal reload_signal pid_file
log_level = "warn" syslog {} max_stale = "1s" => env: ["a/"] => log_level syslog max_stale
template { contents = "x" destination = "/a" } => no templates => template

# prefix { path = "a" } %
 => on_change: restart; stop_signal: SIGINT; grace: "30s"; no signal_group => exec.command
exec { kill_signal = "SIGTERM" } => stop_signal: SIGTERM => exec.command
exec { command = "app -x" } => signal_group: true
exec { command = "app" reload_signal = "SIGHUP" } => on_change: restart => exec.reload_signal

# upcase = true %
exec { command = "app" env { allowlist = ["PATH"] } } => pass_env: ["PATH"] => exec.env.allowlist
exec { command = "app" env { pristine = true } } => clean_env: true => exec.env.pristine exec.env.pristine
"#;

/// As `HCL`. The first file is a resource, the second `confd.toml`. `, ` separates their lines.
const TOML: &str = r#"
# src = "a.tmpl", dest = "/a", keys = ["/"], %
 => source: templates/a.tmpl; engine: confd; create_dirs: false; no prefix; no mode; no owner; no check; no reload
prefix = "app" => prefix: /app
prefix = "", mode = "" => no prefix; no mode
mode = "0640" => mode: "0640"
mode = "0o640" => mode: "0640"
mode = "416" => mode: "0640"
mode = 0o640 => mode: "0640"
mode = "0" => mode: "0000"
mode = "644" => mode: "0204" => template.mode
mode = "u+x" => no mode => template.mode
uid = 0, Gid = 33 => owner: "0"; group: "33"
uid = -1, gid = -1 => no owner; no group
owner = "www", group = "web" => owner: www; group: web => template.owner template.group
reload_cmd = "true" => reload: { command: ["/bin/sh", "-c", "true"], timeout: "365d" }
reload_cmd = "a {{.src}}" => reload: { command: ["/bin/sh", "-c", "a {{.src}}"], timeout: "365d" }
reload_cmd = "", check_cmd = " " => no reload; no check
check_cmd = "a {{.src}} {{ .src }}" => check: ["/bin/sh", "-c", "a {staged} {staged}"] => template.check_cmd
check_cmd = "a -c= {{- .src -}} .x" => check: ["/bin/sh", "-c", "a -c={staged}.x"] => template.check_cmd
check_cmd = "a {{.dest}}" => check: ["/bin/sh", "-c", "a {{.dest}}"] => template.check_cmd template.check_cmd
check_cmd = "a {staged}" => check: ["/bin/sh", "-c", "a {staged}"] => template.check_cmd template.check_cmd
retries = 3 => engine: confd => template.retries
prefix = "/own" ++ prefix = "/all" => prefix: /all => template.prefix
prefix = "/own" ++ prefix = "/" => prefix: / => template.prefix
prefix = "/own" ++ prefix = "" => prefix: /own
check_cmd = "a", reload_cmd = "b" ++ sync-only = true => no check; no reload => template.check_cmd template.reload_cmd
reload_cmd = "b" ++ sync-only = false => reload: { command: ["/bin/sh", "-c", "b"], timeout: "365d" }

# src = "a.tmpl", dest = "/a", keys = ["/"] ++ %
watch = true, noop = false, keep_stage_file = false => engine: confd
watch = false, interval = 600 => engine: confd => watch interval
interval = 0, noop = true, log-level = "debug" => engine: confd => interval noop log-level
keep_stage_file = true, keep-stage-file = true => engine: confd => keep_stage_file keep-stage-file
backend = "env", nodes = [], scheme = "https" => engine: confd => backend nodes scheme
srv_domain = "a", srv_record = "a", basic_auth = true => engine: confd => srv_domain srv_record basic_auth
client_cakeys = "a", client_cert = "a", client_key = "a" => engine: confd => client_cakeys client_cert client_key
client_insecure = true, username = "a", password = "a" => engine: confd => client_insecure username password
auth_token = "a", auth_type = "a", app_id = "a", path = "a" => engine: confd => auth_token auth_type app_id path
user_id = "a", role_id = "a", secret_id = "a" => engine: confd => user_id role_id secret_id
table = "a", separator = "a", file = ["a"], filter = "*" => engine: confd => table separator file filter

# %
src = "/a.tmpl", dest = "a", keys = ["/a"] => source: templates/a.tmpl; destination: a => template.keys
src = "a.tmpl", dest = "/a" => engine: confd => template.keys
src = "", dest = "/a", keys = ["/"] => no templates => template
src = "a.tmpl", keys = ["/"] => no templates => template
"#;

/// The only settings in the tables that none of the tools has.
const UNKNOWN: [&str; 2] = ["template.retries", "template.label"];

fn migrate_hcl(files: &[&str]) -> Output {
    let names = ["d/1.hcl", "d/2.hcl"];
    let files: Vec<_> = names.into_iter().zip(files.iter().copied()).collect();
    migrate(&directory(&files), &["d"])
}

fn migrate_toml(files: &[&str]) -> Output {
    let resource = format!("[template]\n{}", files[0].replace(", ", "\n"));
    let settings = files.get(1).map(|text| text.replace(", ", "\n")).unwrap_or_default();
    let files =
        [("conf.d/a.toml", &*resource), ("confd.toml", &*settings), ("templates/a.tmpl", "x")];
    migrate(&directory(&files), &[""])
}

fn check_table(table: &str, migrate: fn(&[&str]) -> Output) {
    let mut frame = "";
    for row in table.lines().filter(|row| !row.is_empty()) {
        if let Some(text) = row.strip_prefix("# ") {
            frame = text;
            continue;
        }
        let columns: Vec<&str> = row.split(" => ").collect();
        let settings = frame.replace('%', columns[0]);
        let output = migrate(&settings.split(" ++ ").collect::<Vec<_>>());
        let context = format!("{settings}\n{:#?}\n{:#?}", output.lines, output.notes);
        for expected in columns[1].split("; ") {
            let holds = match expected.strip_prefix("no ") {
                Some(key) => !output.lines.iter().any(|line| line.split(':').next() == Some(key)),
                None => output.lines.iter().any(|line| line == expected),
            };
            assert!(holds, "expected {expected} from {context}");
        }
        let mut noted: Vec<&str> = columns.get(2).unwrap_or(&"").split_whitespace().collect();
        noted.sort_unstable();
        assert_eq!(output.noted, noted, "{context}");
        let is_unknown = noted.iter().any(|name| UNKNOWN.contains(name));
        assert_eq!(output.notes.concat().contains("unknown setting"), is_unknown, "{context}");
    }
}

#[test]
fn every_setting_is_translated_or_reported() {
    check_table(HCL, migrate_hcl);
    check_table(TOML, migrate_toml);
}

#[test]
fn a_restriction_that_would_be_lost_fails_the_migration() {
    let template = r#"template { contents = "x" destination = "/a" % }"#;
    let reload = &*template.replace('%', r#"command = "a" exec { env { % } }"#);
    let envconsul = r#"prefix { path = "a" } exec { command = "app" env { % } }"#;
    for (frame, name, value) in [
        (template, "function_denylist", r#"["plugin"]"#),
        (template, "function_blacklist", r#""plugin""#),
        (template, "sandbox_path", r#""/srv""#),
        (reload, "pristine", "true"),
        (reload, "denylist", r#"["A"]"#),
        (reload, "whitelist", r#"["A"]"#),
        (envconsul, "pristine", "true"),
        (envconsul, "allowlist", r#"["A"]"#),
        (envconsul, "blacklist", r#"["A"]"#),
    ] {
        let settings = frame.replace('%', &format!("{name} = {value}"));
        let dir = directory(&[("a.hcl", &*settings)]);
        let Err(error) = translate(&[dir.path().join("a.hcl")]) else { panic!("{settings}") };
        assert!(error.to_string().contains(&format!(".{name}: ")), "{settings}: {error}");
    }
}
