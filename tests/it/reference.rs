//! Compares the pages in docs/reference with the program.
//! `REMORA_GENERATE=1 scripts/cargo test --test it reference` rewrites their generated parts.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use regex::Regex;

use remora_testkit::generated::assert_current;
use remora_testkit::{Agent, AgentSpec, dig, eventually, paths, run};

/// The line that separates the handwritten part of a page from the generated one.
const GENERATED: &str =
    "<!-- generated: REMORA_GENERATE=1 scripts/cargo test --test it reference -->\n";

fn page(name: &str) -> String {
    let path = paths::workspace().join("docs/reference").join(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn is_up_to_date(name: &str, fresh: &str) {
    let known = page(name);
    let (by_hand, _) = known.split_once(GENERATED).expect("a page with a generated part");
    let fresh = format!("{by_hand}{GENERATED}\n{}\n", fresh.trim());
    assert_current(&paths::workspace().join("docs/reference").join(name), &fresh);
}

/// Returns the rows of all tables whose first column title begins with `title`, as trimmed cells.
fn rows(page: &str, title: &str) -> Vec<Vec<String>> {
    let tables = page.split("\n\n").filter(|part| part.starts_with(&format!("| {title}")));
    let lines = tables.flat_map(|table| table.lines().skip(2));
    let cells =
        |line: &str| line.trim_matches('|').split('|').map(str::trim).map(str::to_owned).collect();
    lines.map(cells).collect()
}

/// Returns the texts between single backquotes.
fn quoted(cell: &str) -> Vec<&str> {
    cell.split('`').skip(1).step_by(2).collect()
}

fn assert_no_errors(complaints: &[String]) {
    assert!(complaints.is_empty(), "\n{}", complaints.join("\n"));
}

// cli.md

/// The output of `--help` for one command.
#[derive(Default)]
struct Help {
    about: String,
    usage: Vec<String>,
    examples: Vec<String>,
    /// Names and descriptions below each title.
    lists: Vec<(String, Vec<Row>)>,
}

/// The name of a command or an argument, and its description.
type Row = (String, String);

impl Help {
    fn of(command: &[String]) -> Help {
        let mut remora = Command::new(paths::program());
        // clap adds the values of set variables to the help text.
        remora.args(command).arg("--help").env_remove("REMORA_LOG");
        let output = remora.output().unwrap();
        assert!(output.status.success(), "{command:?}: {output:?}");
        Help::read(&String::from_utf8(output.stdout).unwrap())
    }

    fn read(text: &str) -> Help {
        let mut help = Help::default();
        let mut title = String::new();
        for line in text.lines().filter(|line| !line.is_empty()) {
            let item = line.trim_start();
            let indent = line.len() - item.len();
            if let Some(usage) = line.strip_prefix("Usage: ") {
                title = "Usage".to_owned();
                help.usage.push(usage.to_owned());
            } else if indent == 0 && line.ends_with(':') {
                title = line.trim_end_matches(':').to_owned();
                help.lists.push((title.clone(), Vec::new()));
            } else if title.is_empty() {
                // clap prints each paragraph as one line, the first without its period.
                let period = if help.about.is_empty() { "" } else { ". " };
                help.about += &format!("{period}{}", item.trim_end_matches('.'));
            } else if title == "Usage" {
                help.usage.push(item.to_owned());
            } else if title == "Examples" {
                help.examples.push(item.to_owned());
            } else {
                let (_, list) = help.lists.last_mut().unwrap();
                let (name, text) = item.split_once("  ").unwrap_or((item, ""));
                match list.last_mut() {
                    // A line that is indented further than any name continues the description.
                    Some((_, begun)) if indent > 6 => *begun = format!("{begun} {item}"),
                    _ => list.push((name.to_owned(), text.trim().to_owned())),
                }
            }
        }
        help
    }

    fn list(&self, title: &str) -> &[(String, String)] {
        self.lists.iter().find(|list| list.0 == title).map_or(&[], |list| &list.1)
    }
}

/// Removes `[name: value]` from a description. Returns the value.
fn note(text: &mut String, name: &str) -> Option<String> {
    let begin = text.find(&format!("[{name}: "))?;
    let end = begin + text[begin..].find(']')?;
    let value = text[begin + name.len() + 3..end].trim_end_matches('=').to_owned();
    text.replace_range(begin..=end, "");
    Some(value)
}

fn options(rows: &[(String, String)]) -> String {
    let mut table = "| argument | meaning | default |\n|---|---|---|\n".to_owned();
    for (name, text) in rows {
        let mut text = text.clone();
        let notes = ["default", "env", "possible values"].map(|name| note(&mut text, name));
        let [default, environment, values] = notes;
        let mut meaning = text.trim().to_owned();
        for (name, value) in [("one of", values), ("environment:", environment)] {
            let value = value.map(|value| format!(" ({name} {value})"));
            meaning += &value.unwrap_or_default();
        }
        let row = format!(
            "| `{name}` | {meaning} | {} |",
            default.unwrap_or_default().replace("\"\"", "")
        );
        writeln!(table, "{}", row.replace("  |", " |")).unwrap();
    }
    table
}

/// The sections of the commands, and what the page says about them all.
#[derive(Default)]
struct Sections {
    text: String,
    /// The arguments of each command so far.
    arguments: Vec<(String, Vec<Row>)>,
    without_connection: Vec<String>,
    without_json: Vec<String>,
}

/// Minimum number of arguments for which a section refers to an earlier one that has the same.
const MIN_SHARED_ARGUMENTS: usize = 4;

impl Sections {
    /// Adds the section of a command and those of its subcommands.
    fn add(&mut self, path: &[String]) {
        let help = Help::of(path);
        let name = path.join(" ");
        let level = "#".repeat(path.len() + 1);
        write!(self.text, "{level} remora {name}\n\n{}.", help.about).unwrap();
        let subcommands = help.list("Commands").iter().filter(|(name, _)| name != "help");
        let subcommands: Vec<&String> = subcommands.map(|(name, _)| name).collect();
        if help.usage.iter().any(|usage| !usage.ends_with(" <COMMAND>")) {
            self.add_details(&name, &help, &subcommands);
        } else {
            self.text += "\n\n";
        }
        for subcommand in subcommands {
            self.add(&[path, std::slice::from_ref(subcommand)].concat());
        }
    }

    fn add_details(&mut self, name: &str, help: &Help, subcommands: &[&String]) {
        let all = help.lists.iter();
        let all = all.filter(|(title, _)| title != "Commands" && title != "Connection options");
        let all = all.flat_map(|(_, rows)| rows);
        let mut rows: Vec<Row> = all.filter(|row| row.0 != "-h, --help").cloned().collect();
        if rows.extract_if(.., |row| row.0 == "--json").count() == 0 {
            self.without_json.push(format!("`{name}`"));
        }
        if help.list("Connection options").is_empty() {
            self.without_connection.push(format!("`{name}`"));
        }
        let shared = self.arguments.iter().find(|(_, earlier)| {
            earlier.len() >= MIN_SHARED_ARGUMENTS && earlier.iter().all(|row| rows.contains(row))
        });
        if let Some((other, earlier)) = shared {
            let anchor = other.replace(' ', "-");
            write!(self.text, " Also takes the options of [`{other}`](#remora-{anchor}).").unwrap();
            rows.retain(|row| !earlier.contains(row));
        }
        let is_borrowed = |example: &str| {
            subcommands.iter().any(|below| example.starts_with(&format!("remora {name} {below}")))
        };
        let own = help.examples.iter().filter(|example| !is_borrowed(example));
        let examples: String = own.map(|example| format!("{example}\n")).collect();
        write!(self.text, "\n\n```text\n{examples}```\n\n").unwrap();
        if !rows.is_empty() {
            writeln!(self.text, "{}", options(&rows)).unwrap();
        }
        self.arguments.push((name.to_owned(), rows));
    }
}

#[test]
fn the_documented_commands_match_the_program() {
    let mut text = "| group | commands |\n|---|---|\n".to_owned();
    let mut sections = Sections::default();
    for (title, commands) in Help::of(&[]).lists {
        let Some(group) = title.strip_suffix(" commands") else { continue };
        let links = commands.iter().map(|(name, _)| format!("[`{name}`](#remora-{name})"));
        writeln!(text, "| {group} | {} |", links.collect::<Vec<_>>().join(", ")).unwrap();
        for (name, _) in commands {
            sections.add(&[name]);
        }
    }
    let connection = options(Help::of(&["status".to_owned()]).list("Connection options"));
    write!(
        text,
        "\n## Common options\n\nEvery command takes `--json`, except {}.\n\nEvery command takes \
         the following connection options, except {}.\n\n{connection}\n{}",
        sections.without_json.join(", "),
        sections.without_connection.join(", "),
        sections.text
    )
    .unwrap();
    is_up_to_date("cli.md", &text);
}

// metrics.md

/// Metrics that have no value until the feature that they measure is used.
const USED: [&str; 12] = [
    "remora_http_response_seconds",
    "remora_link_error",
    "remora_proxy_aggregated_instances",
    "remora_proxy_ejections_total",
    "remora_proxy_instance_errors_total",
    "remora_proxy_instance_refusals_total",
    "remora_proxy_response_seconds",
    "remora_proxy_grpc_calls_total",
    "remora_http_tls_handshakes_total",
    "remora_http_tls_reloads_total",
    "remora_dns_queries_total",
    "etcd_network_peer_round_trip_time_seconds",
];

/// Starts a server with every kind of listener and file, another server, and an edge.
fn start_full_cluster() -> [Agent; 3] {
    let mut spec = AgentSpec::server("measured");
    let ip = spec.loopback.0;
    spec.http = format!(
        "listen: [\"{ip}:8500\", \"https://{ip}:8501\"], tls: {{ cert: s.crt, key: s.key }}, \
         audit_log: audit.log"
    );
    spec.before = "cd \"$(dirname \"$4\")\"".to_owned();
    let spec = spec.with(&format!(
        "services: [{{ name: web, port: 80, checks: [{{ ttl: 60s, initial: passing }}] }}]\n\
         upstreams: [{{ service: web, protocol: http, listen: \"{ip}:9000\" }}, \
         {{ service: stats, protocol: udp, listen: \"{ip}:8125\" }}]\n\
         templates: [{{ contents: a, destination: out/a, reload: [\"true\"] }}]\n\
         files: [{{ prefix: conf/, directory: out/conf }}]\n\
         datacenters: {{ dc2: {{ http: \"http://{ip}:1\" }} }}\n\
         traces: {{ endpoint: \"http://{ip}:4318\" }}"
    ));
    let server = Agent::launch_on(spec, |dir| {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        fs::write(dir.join("s.crt"), made.cert.pem()).unwrap();
        let key = dir.join("s.key");
        fs::write(&key, made.signing_key.serialize_pem()).unwrap();
        run("chmod", &["600", key.to_str().unwrap()]).unwrap();
    });
    server.wait_ready();
    let join = vec![server.spec.loopback.peer()];
    let other = Agent::start(AgentSpec::server("other").joining(join.clone()));
    let edge = Agent::start(AgentSpec::edge("edge", join));
    [server, other, edge]
}

/// Returns name, type, labels and help of every metric, or an error if one has no value yet.
fn metrics(text: &str) -> Result<Vec<[String; 4]>, String> {
    let mut found = Vec::new();
    let lines: Vec<&str> = text.lines().collect();
    let label = Regex::new("([A-Za-z_]+)=\"").unwrap();
    for (at, line) in lines.iter().enumerate() {
        let Some((family, kind)) = line.strip_prefix("# TYPE ").and_then(|l| l.split_once(' '))
        else {
            continue;
        };
        let help = lines[at - 1].strip_prefix(&format!("# HELP {family} ")).ok_or(*line)?;
        let sample = lines.get(at + 1).filter(|next| !next.starts_with('#'));
        let sample = sample.ok_or_else(|| format!("{family} has no value"))?;
        let labels = label.captures_iter(sample).map(|label| label[1].to_owned());
        let labels: Vec<_> = labels.filter(|l| l != "le").map(|l| format!("`{l}`")).collect();
        let name = if kind == "counter" { format!("{family}_total") } else { family.to_owned() };
        let help = help.trim_end_matches('.').to_owned();
        found.push([name, kind.to_owned(), labels.join(", "), help]);
    }
    Ok(found)
}

#[test]
#[ignore = "needs curl and dig"]
fn the_documented_metrics_match_an_agent() {
    let agents = start_full_cluster();
    let server = &agents[0];
    // Changes the file but not the certificate, so that the agent reloads it.
    let cert = server.path("s.crt");
    fs::write(&cert, format!("{}\n", fs::read_to_string(&cert).unwrap())).unwrap();
    assert_eq!(server.client().post("/admin/snapshot/saved", "").unwrap().status, 200);
    let found = eventually("a value of every metric", Duration::from_secs(60), || {
        run(
            "curl",
            &["-sSk", &format!("https://{}:8501/v1/status/leader", server.spec.loopback.0)],
        )?;
        let call = ["-sS", "--http2-prior-knowledge", "-H", "content-type: application/grpc"];
        run("curl", &[&call[..], &[&format!("http://{}:9000/", server.spec.loopback.0)]].concat())?;
        dig(server.spec.loopback.0, "web.service.consul", "A");
        let mut found = BTreeSet::new();
        for agent in &agents {
            found.extend(metrics(&agent.client().get("/metrics")?.text())?);
        }
        let is_there = |name: &&&str| found.iter().any(|[there, ..]| there == **name);
        let missing: Vec<_> = USED.iter().filter(|name| !is_there(name)).collect();
        if missing.is_empty() { Ok(found) } else { Err(format!("{missing:?}")) }
    });
    let (own, etcds): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|[name, ..]| name.starts_with("remora_"));
    let mut text = String::new();
    for (title, metrics) in [("Remora's metrics", own), ("Metrics with etcd's names", etcds)] {
        write!(text, "## {title}\n\n| metric | type | labels | meaning |\n|---|---|---|---|\n")
            .unwrap();
        for [name, kind, labels, help] in metrics {
            let row = format!("| `{name}` | {kind} | {labels} | {help} |");
            writeln!(text, "{}", row.replace("|  |", "| |")).unwrap();
        }
        text.push('\n');
    }
    is_up_to_date("metrics.md", &text);
}

// config.md

/// An unknown key. It resembles no valid one, so the error lists all valid keys.
const NO_KEY: &str = "zzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzzz";

/// The possible contents of a key: a block, a list of blocks, or a map of blocks with custom names.
const BLOCKS: [(&[&str], &str); 3] = [(&[], ""), (&["[]"], "[]"), (&["<name>"], ".<name>")];

/// Finds all config keys: `check-config` lists the valid ones if a key is unknown.
struct Keys<'a> {
    documented: &'a BTreeSet<String>,
    file: PathBuf,
    found: BTreeSet<String>,
}

impl Keys<'_> {
    /// Returns the keys of the block at a path, or `None` if the path takes a plain value.
    fn below(&self, path: &[&str]) -> Option<Vec<String>> {
        let mut yaml = format!("{{ {NO_KEY}: 1 }}");
        for step in path.iter().rev() {
            yaml =
                if *step == "[]" { format!("[{yaml}]") } else { format!("{{ {step}: {yaml} }}") };
        }
        fs::write(&self.file, yaml).unwrap();
        let error =
            run(paths::program(), &["check-config", self.file.to_str().unwrap()]).unwrap_err();
        let (_, known) = error.trim().split_once(&format!("`{NO_KEY}`: there are "))?;
        Some(known.split(", ").map(str::to_owned).collect())
    }

    fn walk(&mut self, path: &[&str], name: &str) {
        if self.documented.contains(name) {
            self.found.insert(name.to_owned());
            return;
        }
        for (more, suffix) in BLOCKS {
            let path = [path, more].concat();
            let Some(keys) = self.below(&path) else { continue };
            for key in keys {
                let name = format!("{name}{suffix}.{key}");
                self.walk(&[&path[..], &[&*key]].concat(), name.trim_start_matches('.'));
            }
            return;
        }
        self.found.insert(name.to_owned());
    }
}

#[test]
fn the_documented_keys_match_the_config() {
    let rows = rows(&page("config.md"), "key");
    let is_key = Regex::new(r"^[a-z0-9_]+(\[\])?(\.([a-z0-9_]+(\[\])?|<name>))*$").unwrap();
    let named = rows.iter().flat_map(|row| quoted(&row[0])).filter(|name| is_key.is_match(name));
    let documented: BTreeSet<String> = named.map(str::to_owned).collect();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("remora.yaml");
    let mut keys = Keys { documented: &documented, file, found: BTreeSet::new() };
    keys.walk(&[], "");
    assert!(keys.found.len() > 100, "{:?}", keys.found);
    let missing = keys.found.difference(&documented).map(|key| format!("{key} is not documented"));
    let nonexistent = documented.difference(&keys.found).map(|key| format!("{key} does not exist"));
    assert_no_errors(&missing.chain(nonexistent).collect::<Vec<_>>());
}

// http.md

/// Sends a request without a body. Returns the status, the `Allow` header and the body.
fn request(agent: &Agent, method: &str, path: &str) -> (u16, String, String) {
    let url = format!("http://{}{path}", agent.spec.loopback.http());
    let form = "\n%{http_code} %header{allow}";
    let output = run("curl", &["-sS", "-m", "5", "--path-as-is", "-X", method, "-w", form, &url]);
    let output = output.unwrap();
    let (body, end) = output.rsplit_once('\n').unwrap();
    let (status, allow) = end.split_once(' ').unwrap();
    (status.parse().unwrap(), allow.to_owned(), body.to_owned())
}

/// Returns the methods that an agent allows at a path, or `None` if the path doesn't exist.
fn allowed(agent: &Agent, path: &str) -> Option<BTreeSet<String>> {
    // The APIs report the allowed methods in different ways.
    let allow = if path.starts_with("/v3/") {
        let is_there = request(agent, "GET", path).0 == 501;
        is_there.then(|| "POST".to_owned())
    } else {
        let method = if path.starts_with("/v1/") { "OPTIONS" } else { "PATCH" };
        match request(agent, method, path) {
            (404 | 301, ..) => None,
            (_, allow, _) if allow.is_empty() => Some("GET".to_owned()),
            (_, allow, _) => Some(allow),
        }
    };
    let methods = |allow: String| allow.split(',').map(|method| method.trim().to_owned()).collect();
    let mut methods: BTreeSet<String> = allow.map(methods)?;
    methods.retain(|method| method != "OPTIONS" && method != "HEAD");
    Some(methods)
}

/// Fills in the placeholders of a path: `/v1/kv/<key>` becomes `/v1/kv/x`.
fn filled(path: &str) -> String {
    Regex::new("<[a-z-]+>").unwrap().replace_all(path, "x").into_owned()
}

/// Returns the strings in the sources that may be paths. Those of etcd's gateway lack the prefix
/// `/v3/` there.
fn possible_paths() -> BTreeSet<String> {
    let own = "/(?:v1/|admin/|livez|readyz|metrics|status|version|health)[a-z0-9/{}-]*";
    let text = Regex::new(&format!("\"({own}|[a-z]+(?:/[a-z-]+)+|watch)\"")).unwrap();
    let sources = ["src", "crates/consul/src", "crates/etcd/src"];
    let mut dirs = Vec::from(sources.map(|dir| paths::workspace().join(dir)));
    let mut found = BTreeSet::new();
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.file_stem().is_some_and(|name| name == "tests") {
                continue;
            } else if path.is_dir() {
                dirs.push(path);
            } else if let Ok(code) = fs::read_to_string(&path) {
                let code = code.split("#[cfg(test)]\nmod tests {").next().unwrap();
                found.extend(text.captures_iter(code).map(|quoted| match &quoted[1] {
                    path if path.starts_with('/') => path.replace('{', "<").replace('}', ">"),
                    path => format!("/v3/{path}"),
                }));
            }
        }
    }
    found
}

#[test]
#[ignore = "needs curl"]
fn the_documented_paths_match_an_agent() {
    let agent = Agent::start(AgentSpec::server("served"));
    let mut documented = BTreeSet::new();
    let mut complaints = Vec::new();
    for row in rows(&page("http.md"), "path") {
        for path in quoted(&row[0]) {
            let methods = Some(row[1].split(", ").map(str::to_owned).collect());
            let there = allowed(&agent, &filled(path));
            if there != methods {
                complaints.push(format!("{path}: {methods:?} on the page, {there:?} served"));
            }
            documented.insert(path.to_owned());
        }
    }
    // A documented path that ends with a placeholder covers all paths below it.
    let begin = |path: &str| path.split('<').next().unwrap_or_default().to_owned();
    let open: BTreeSet<String> =
        documented.iter().filter(|path| path.ends_with('>')).map(|path| begin(path)).collect();
    let is_named = |path: &String| {
        documented.contains(path)
            || open.contains(path)
            || (!path.ends_with('/') && open.iter().any(|open| path.starts_with(open)))
    };
    let missing = possible_paths().into_iter().filter(|path| !is_named(path));
    let served = missing.filter(|path| allowed(&agent, &filled(path)).is_some());
    complaints.extend(served.map(|path| format!("{path} is served, and not documented")));
    assert_no_errors(&complaints);
}

#[test]
#[ignore = "needs curl"]
fn the_documented_permissions_match_an_agent() {
    let agent = Agent::start(AgentSpec::server("closed").with("acl: { enabled: true }"));
    let lacks = Regex::new("lacks permission '([a-z]+:[a-z]+)'").unwrap();
    let (mut complaints, mut rejected) = (Vec::new(), 0);
    // etcd's API doesn't name the missing permission, and the stream is open to everyone.
    let names_permission =
        |row: &Vec<String>| !row[0].starts_with("`/v3/") && row[0] != "`/status/stream`";
    for row in rows(&page("http.md"), "path").into_iter().filter(names_permission) {
        for (path, method) in
            quoted(&row[0]).into_iter().flat_map(|path| row[1].split(", ").map(move |m| (path, m)))
        {
            let (_, _, body) = request(&agent, method, &filled(path));
            let Some(lack) = lacks.captures(&body) else { continue };
            rejected += 1;
            if !quoted(&row[2]).contains(&&lack[1]) {
                complaints.push(format!("{method} {path} takes {}", &lack[1]));
            }
        }
    }
    assert!(rejected > 50, "{rejected} requests were rejected");
    assert_no_errors(&complaints);
}
