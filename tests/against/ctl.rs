//! Runs tables of etcdctl commands against a real etcd and an agent, and compares output and exit
//! codes.
//!
//! The tables are in `ctl/`. A row is a mark and etcdctl's arguments, split as in a shell:
//!
//! | mark | the row |
//! |---|---|
//! | `$` | runs until it ends |
//! | `=` | runs until it ends, and once more with `-w json` |
//! | `~` | words with digits count as equal (sizes, versions, addresses), as do borders of tables |
//! | `j` | runs with `-w json` only |
//! | `?` | reports on three checks, whose results are not compared |
//! | `L` | grants a lease, which is `$L` in the rows below |
//! | `@` | is repeated until etcd and the agent print the same |
//! | `&` | runs in the background; `%` and a number awaits this many lines of it, then ends it |
//! | `>` | is a line for the standard input of the row above |
//! | `#` | is a comment |

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

use remora_testkit::{Agent, kill_at_exit, send_signal};

use crate::etcd::Etcd;
use crate::in_memory;

const DEADLINE: Duration = Duration::from_secs(60);
/// Fields of `-w json` that differ between any two servers.
const VARYING: [&str; 21] = [
    "cluster_id",
    "member_id",
    "memberID",
    "raft_term",
    "raftTerm",
    "raftIndex",
    "raftAppliedIndex",
    "leader",
    "version",
    "dbSize",
    "dbSizeInUse",
    "ID",
    "lease",
    "id",
    "name",
    "peerURLs",
    "clientURLs",
    "Endpoint",
    "hash",
    "TTL",
    "ttl",
];

/// One server, and the state that its rows have created.
struct Side {
    endpoint: String,
    dir: TempDir,
    lease: String,
    background: Vec<(Child, mpsc::Receiver<String>)>,
}

/// A command's output and exit code.
#[derive(Debug, Clone, PartialEq, Eq)]
struct CommandOutput {
    code: Option<i32>,
    out: String,
    error: String,
}

impl Side {
    fn new(endpoint: String) -> Side {
        let dir = tempfile::tempdir().unwrap();
        Side { endpoint, dir, lease: String::new(), background: Vec::new() }
    }

    fn command(&self, args: &[String]) -> Command {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").current_dir(self.dir.path());
        command.arg(format!("--endpoints={}", self.endpoint));
        command.args(["--dial-timeout=60s", "--command-timeout=60s"]);
        let substitute =
            |arg: &String| arg.replace("$L", &self.lease).replace("$ENDPOINT", &self.endpoint);
        command.args(args.iter().map(substitute));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        kill_at_exit(&mut command);
        command
    }

    fn run(&self, args: &[String], input: &str) -> CommandOutput {
        self.wait_for_output(self.begin(args, input))
    }

    fn begin(&self, args: &[String], input: &str) -> Child {
        let mut child = self.command(args).spawn().unwrap();
        // A command that doesn't read all of its input reports the reason itself.
        let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
        child
    }

    fn wait_for_output(&self, child: Child) -> CommandOutput {
        let output = child.wait_with_output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        // Besides the error, etcdctl logs its attempts with the time.
        let error = error.lines().filter(|line| line.starts_with("Error: "));
        CommandOutput {
            code: output.status.code(),
            out: self.mask_own_values(&String::from_utf8_lossy(&output.stdout)),
            error: error.collect::<Vec<_>>().join("\n"),
        }
    }

    /// Replaces this server's endpoint and lease id by placeholders.
    fn mask_own_values(&self, text: &str) -> String {
        let text = text.replace(&self.endpoint, "$ENDPOINT");
        if self.lease.is_empty() { text } else { text.replace(&self.lease, "$L") }
    }

    fn start(&mut self, args: &[String]) {
        let mut child = self.command(args).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let (out, output) = mpsc::channel();
        std::thread::spawn(move || {
            lines.map_while(Result::ok).take_while(|line| out.send(line.clone()).is_ok()).count();
        });
        self.background.push((child, output));
    }

    /// Waits for `count` lines of the oldest command in the background, and ends it.
    fn end(&mut self, count: usize) -> CommandOutput {
        let (mut child, output) = self.background.remove(0);
        let lines: Vec<String> =
            (0..count).map_while(|_| output.recv_timeout(DEADLINE).ok()).collect();
        send_signal("-TERM", child.id()).unwrap();
        child.wait().unwrap();
        let json = lines.first().is_some_and(|line| line.starts_with('{'));
        let output = self.mask_own_values(&lines.join("\n"));
        let out = if json { format!("{:?}", masked_json(&output)) } else { masked_ids(&output) };
        CommandOutput { code: None, out, error: String::new() }
    }
}

impl Drop for Side {
    fn drop(&mut self) {
        for (child, _) in &mut self.background {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Masks the lease ids at the end of queue keys, for leases that etcdctl granted itself.
fn masked_ids(text: &str) -> String {
    let masked = text.lines().map(|line| match line.rsplit_once('/') {
        Some((name, id)) if id.len() >= 11 && id.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
            format!("{name}/<lease>")
        }
        _ => line.to_owned(),
    });
    masked.collect::<Vec<_>>().join("\n")
}

/// Masks words with digits, and units.
fn masked_words(text: &str) -> String {
    let word = |word: &str| {
        let varies = word.contains(|c: char| c.is_ascii_digit())
            || matches!(word, "kB" | "MB" | "B")
            || word.bytes().all(|byte| matches!(byte, b'+' | b'-'));
        if varies { "_".to_owned() } else { word.to_owned() }
    };
    let line = |line: &str| {
        let words = line.split([' ', ',']).filter(|word| !word.is_empty());
        let words: Vec<String> = words.map(word).collect();
        let mut words: Vec<&str> = words.iter().map(String::as_str).collect();
        words.dedup();
        words.join(" ")
    };
    text.lines().map(line).collect::<Vec<_>>().join("\n")
}

fn masked_json(text: &str) -> Vec<Value> {
    let values = serde_json::Deserializer::from_str(text).into_iter::<Value>();
    values
        .map_while(Result::ok)
        .map(|mut value| {
            mask(&mut value);
            value
        })
        .collect()
}

fn mask(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                // A key's version is a number, which has to be equal.
                let key = name == "version" && value.is_number();
                if VARYING.contains(&name.as_str()) && !key {
                    *value = "_".into();
                }
                mask(value);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(mask),
        _ => {}
    }
}

/// Splits a line as a shell does. Only single quotes are supported.
fn split(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quoted, mut any) = (Vec::new(), String::new(), false, false);
    for c in line.chars() {
        match c {
            '\'' => (quoted, any) = (!quoted, true),
            ' ' if !quoted => {
                if any {
                    words.push(std::mem::take(&mut word));
                }
                any = false;
            }
            c => {
                word.push(c);
                any = true;
            }
        }
    }
    words.extend(any.then_some(word));
    words
}

struct Table {
    etcd: Side,
    remora: Side,
    rows: usize,
}

impl Table {
    fn assert_same(&mut self, row: &str, etcd: CommandOutput, remora: CommandOutput) {
        assert_eq!(remora, etcd, "\n{row}\n(left: Remora, right: etcd)");
        self.rows += 1;
    }

    fn assert_same_json(&mut self, row: &str, args: &[String], input: &str) {
        let json = [&["-w".to_owned(), "json".to_owned()], args].concat();
        let (etcd, remora) = self.both(&json, input);
        let [etcd, remora] = [etcd, remora].map(|output| masked_json(&output.out));
        assert!(!etcd.is_empty(), "{row}: no JSON");
        assert_eq!(remora, etcd, "\n{row} -w json\n(left: Remora, right: etcd)");
        self.rows += 1;
    }

    /// Runs a command against etcd and the agent concurrently.
    fn both(&self, args: &[String], input: &str) -> (CommandOutput, CommandOutput) {
        let (etcd, remora) = (self.etcd.begin(args, input), self.remora.begin(args, input));
        (self.etcd.wait_for_output(etcd), self.remora.wait_for_output(remora))
    }

    fn row(&mut self, row: &str, input: &str) {
        let (mark, line) = row.split_at(1);
        let args = split(line);
        let both = |table: &Table| table.both(&args, input);
        match mark {
            "$" => {
                let (etcd, remora) = both(self);
                self.assert_same(row, etcd, remora);
            }
            "=" => {
                let (etcd, remora) = both(self);
                self.assert_same(row, etcd, remora);
                self.assert_same_json(row, &args, input);
            }
            "j" => self.assert_same_json(row, &args, input),
            "~" => {
                let (etcd, remora) = both(self);
                let words = |output: CommandOutput| CommandOutput {
                    out: masked_words(&output.out),
                    ..output
                };
                self.assert_same(row, words(etcd), words(remora));
            }
            "?" => {
                let (etcd, remora) = both(self);
                let check_results = |output: CommandOutput| CommandOutput {
                    code: None,
                    out: check_results(&output.out),
                    ..output
                };
                let (etcd, remora) = (check_results(etcd), check_results(remora));
                assert_eq!(etcd.out.lines().count(), 3, "{row}: {etcd:?}");
                self.assert_same(row, etcd, remora);
            }
            "L" => {
                for side in [&mut self.etcd, &mut self.remora] {
                    let output = side.run(&args, input);
                    side.lease = output.out.split(' ').nth(1).expect(&output.error).to_owned();
                }
            }
            "@" => {
                let until = Instant::now() + DEADLINE;
                let (mut etcd, mut remora) = both(self);
                while (etcd.out.is_empty() || etcd != remora) && Instant::now() < until {
                    (etcd, remora) = both(self);
                }
                assert!(!etcd.out.is_empty(), "{row}: nothing");
                self.assert_same(row, etcd, remora);
            }
            "&" => {
                self.etcd.start(&args);
                self.remora.start(&args);
            }
            "%" => {
                let count = args[0].parse().unwrap();
                let (etcd, remora) = (self.etcd.end(count), self.remora.end(count));
                let lines = etcd.out.lines().count();
                assert!(lines == count, "{row}: etcd's has {lines} lines: {}", etcd.out);
                self.assert_same(row, etcd, remora);
            }
            _ => panic!("{row}: unknown mark"),
        }
    }
}

/// Returns the names of the checks without their results. A report of slow or uneven requests has
/// no result, and counts as a check, too. The progress bar may stand on the same line.
fn check_results(text: &str) -> String {
    let verdicts = text.split(['\n', '\r']).filter_map(|line| {
        let result = ["PASS: ", "FAIL: "].iter().find_map(|mark| line.split_once(mark));
        let slow = ["Slowest ", "Stddev "].iter().any(|word| line.trim_start().starts_with(word));
        result.map(|(_, name)| name).or(slow.then_some(line.trim_start()))
    });
    let words: Vec<_> = verdicts.filter_map(|verdict| verdict.split(' ').next()).collect();
    words.join("\n")
}

fn compare(table: &str) {
    let etcd = Etcd::start();
    let mut spec = in_memory();
    let address = spec.loopback.http();
    spec.http = format!("listen: [\"{address}\"]");
    let _agent = Agent::start(spec);
    let mut sides =
        Table { etcd: Side::new(etcd.authority()), remora: Side::new(address), rows: 0 };
    let mut lines = table.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    let mut row = lines.next();
    while let Some(this) = row {
        let mut input = String::new();
        row = lines.next();
        while let Some(line) = row.and_then(|line| line.strip_prefix('>')) {
            input.push_str(line.strip_prefix(' ').unwrap_or(line));
            input.push('\n');
            row = lines.next();
        }
        sides.row(this, &input);
    }
    assert!(sides.rows > 0);
    println!("{} rows alike", sides.rows);
}

macro_rules! tables {
    ($($name:ident)*) => {$(
        #[test]
        #[ignore = "needs etcd and etcdctl"]
        fn $name() {
            compare(include_str!(concat!("ctl/", stringify!($name), ".txt")));
        }
    )*};
}

tables! { keys leases holds maintenance members perf users }
