//! Compares renderings with the recorded output of consul-template and confd, byte for byte.
#![allow(clippy::disallowed_methods, reason = "the recordings are files")]

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;

use remora_model::{Index, Weights};

use super::*;
use crate::{Delimiters, Engine, HostAddress, OWN_NODE, Syntax};

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/templates")
}

/// The machine of the recordings.
struct Recorder;

impl Host for Recorder {
    fn read_file(&self, path: &str) -> Result<Vec<u8>, String> {
        fs::read(fixtures().join(path)).map_err(|error| error.to_string())
    }

    fn exists(&self, path: &str) -> bool {
        fixtures().join(path).exists()
    }

    fn now(&self) -> Duration {
        Duration::from_secs(1_785_000_000)
    }

    fn addresses(&self) -> Result<Vec<HostAddress>, String> {
        let address = |interface: &str, ip: [u8; 4], prefix_len, is_default| HostAddress {
            interface: interface.to_owned(),
            ip: IpAddr::from(ip),
            prefix_len,
            is_default,
        };
        Ok(vec![
            address("lo", [127, 0, 0, 1], 8, false),
            address("eth0", [10, 0, 0, 7], 24, true),
            address("eth1", [100, 0, 0, 7], 24, false),
        ])
    }

    fn run(&self, argv: &[String]) -> Result<Vec<u8>, String> {
        match argv {
            [program, words @ ..] if program == "echo" => Ok((words.join(" ") + "\n").into()),
            _ => Err("there is no such program".to_owned()),
        }
    }

    fn lookup(&self, _: &str) -> Result<Vec<IpAddr>, String> {
        Ok(vec![Ipv4Addr::LOCALHOST.into()])
    }
}

#[derive(Deserialize)]
struct Recorded {
    kv: serde_json::Map<String, serde_json::Value>,
    catalog: Vec<Entry>,
    env: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    node: String,
    address: String,
    #[serde(default)]
    node_meta: BTreeMap<String, String>,
    #[serde(default)]
    tagged_addresses: BTreeMap<String, Arc<str>>,
    service: Service,
    checks: Vec<Check>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Service {
    #[serde(rename = "ID")]
    id: String,
    service: String,
    #[serde(default)]
    address: String,
    port: i32,
    #[serde(default)]
    tags: Vec<String>,
    #[serde(default)]
    meta: BTreeMap<String, String>,
    weights: Option<WeightPair>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct WeightPair {
    passing: u16,
    warning: u16,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Check {
    #[serde(rename = "CheckID")]
    id: String,
    name: String,
    status: String,
    #[serde(default)]
    output: String,
}

/// The index that the first entry of the catalog had.
const FIRST_ENTRY: Index = 30;

pub(super) fn recorded_world() -> World {
    let text = fs::read_to_string(fixtures().join("state.json")).expect("the state");
    let recorded: Recorded = serde_json::from_str(&text).expect("the state");
    let mut world = World::new();
    world.environment = recorded.env;
    world.environment.insert(OWN_NODE.to_owned(), "here".to_owned());
    world.register("here", "127.0.0.1", |def| {
        *def = ServiceDef { port: 17400, ..ServiceDef::new("consul", "consul") };
    });
    for (key, value) in &recorded.kv {
        world.put(key, value.as_str().expect("a text"));
    }
    while world.state.applied().index < FIRST_ENTRY - 1 {
        world.put("text/lines", "one\ntwo\n");
    }
    for entry in recorded.catalog {
        world.enter(entry);
    }
    world
}

impl World {
    fn register(&mut self, node: &str, address: &str, change: impl Fn(&mut ServiceDef)) {
        let mut def = ServiceDef::new("", "");
        change(&mut def);
        let node_def = NodeDef { address: address.into(), ..node_def(node) };
        let node = Folded::new(node);
        self.run(Command::Catalog(vec![
            CatalogOp::PutNode(node_def),
            CatalogOp::PutInstance { node, def, source: Source::Catalog },
        ]));
    }

    fn enter(&mut self, entry: Entry) {
        let node_def = NodeDef {
            address: entry.address.as_str().into(),
            meta: entry.node_meta.into(),
            tagged_addresses: entry.tagged_addresses.into(),
            ..node_def(&entry.node)
        };
        let node = Folded::new(&entry.node);
        let service = entry.service;
        let mut def = ServiceDef::new(&service.id, &service.service);
        def.address = service.address.as_str().into();
        def.port = service.port;
        def.tags = service.tags.iter().map(|tag| tag.as_str().into()).collect();
        def.meta = service.meta.into();
        if let Some(WeightPair { passing, warning }) = service.weights {
            def.weights = Weights { passing, warning };
        }
        let mut ops = vec![
            CatalogOp::PutNode(node_def),
            CatalogOp::PutInstance { node: node.clone(), def, source: Source::Catalog },
        ];
        for check in entry.checks {
            let mut def = CheckDef::new(&check.id, &check.name, CheckKind::Static);
            def.service_id = Some(service.id.as_str().into());
            let status = check.status.parse().expect("a status");
            let (node, output, source) = (node.clone(), check.output, Source::Catalog);
            ops.push(CatalogOp::PutCheck { node, def, status, output, source });
        }
        self.run(Command::Catalog(ops));
    }

    pub(super) fn render_as(&self, source: &str, syntax: &Syntax) -> Outcome {
        let template = match Template::compile_as("t.ctmpl", source.as_bytes(), syntax) {
            Ok(template) => template,
            Err(error) => return Outcome::Failed(error),
        };
        let host: Arc<dyn Host> = Arc::new(Recorder);
        let state = Arc::new(self.state.clone());
        template.render(&state, &Arc::new(self.environment.clone()), &host).outcome
    }
}

fn node_def(name: &str) -> NodeDef {
    NodeDef {
        name: name.into(),
        agent: None,
        uuid: Box::default(),
        address: "".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::from_secs(10),
    }
}

fn consul_template() -> Syntax {
    Syntax { engine: Engine::ConsulTemplate, ..Syntax::default() }
}

#[derive(Deserialize)]
struct Line {
    template: String,
    out: Option<String>,
}

/// Compares the outcomes with the recordings, and names all that differ.
fn replay(world: &World, file: &Path) {
    let text = fs::read_to_string(file).expect("recordings");
    let mut wrong = Vec::new();
    for line in text.lines() {
        let line: Line = serde_json::from_str(line).expect("a recording");
        let outcome = world.render_as(&line.template, &consul_template());
        let is_right = match (&outcome, &line.out) {
            (Outcome::Text(text), Some(out)) => text == out.as_bytes(),
            (Outcome::Failed(_), None) => true,
            _ => false,
        };
        if !is_right {
            wrong.push(format!("{}\n  {:?}\n  {outcome:?}", line.template, line.out));
        }
    }
    assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn expressions_give_what_consul_template_gives() {
    replay(&recorded_world(), &fixtures().join("consul-template/expressions.jsonl"));
}

#[test]
fn the_language_is_that_of_go() {
    for name in ["language", "functions", "sprig"] {
        replay(&recorded_world(), &fixtures().join(format!("go/{name}.jsonl")));
    }
}

/// By the documentation of go-sockaddr, for the addresses above.
#[test]
fn addresses_of_the_machine_are_found() {
    let world = recorded_world();
    for (expression, expected) in [
        ("GetPrivateIP", "10.0.0.7"),
        ("GetPublicIP", "100.0.0.7"),
        (r#"GetInterfaceIP \"eth1\""#, "100.0.0.7"),
        (r#"GetAllInterfaces | include \"type\" \"ipv4\" | join \"name\" \",\""#, "lo,eth0,eth1"),
        (
            r#"GetAllInterfaces | exclude \"name\" \"lo\" | sort \"-name\" | attr \"address\""#,
            "100.0.0.7",
        ),
        (
            r#"GetAllInterfaces | include \"network\" \"10.0.0.0/8\" | attr \"string\""#,
            "10.0.0.7/24",
        ),
    ] {
        let outcome =
            world.render_as(&format!("{{{{ sockaddr \"{expression}\" }}}}"), &consul_template());
        assert_eq!(outcome, Outcome::Text(expected.into()), "{expression}");
    }
}

#[test]
fn whole_files_are_what_consul_template_writes() {
    let world = recorded_world();
    let mut count = 0;
    for entry in fs::read_dir(fixtures().join("consul-template/whole")).expect("files") {
        let path = entry.expect("a file").path();
        if path.extension().is_none_or(|extension| extension != "ctmpl") {
            continue;
        }
        let mut syntax = consul_template();
        if path.ends_with("delimiters.ctmpl") {
            syntax.delimiters = Delimiters { left: "[[".to_owned(), right: "]]".to_owned() };
        }
        let source = fs::read_to_string(&path).expect("a template");
        let written = fs::read_to_string(path.with_extension("")).expect("its output");
        assert_eq!(world.render_as(&source, &syntax), Outcome::Text(written.into()), "{path:?}");
        count += 1;
    }
    assert_eq!(count, 12);
}

#[test]
fn confds_templates_give_what_confd_writes() {
    let world = recorded_world();
    for (name, prefix, out) in [
        ("app.conf", "/app", "app.conf"),
        ("functions", "", "functions"),
        ("sites.conf", "", "sites.conf"),
    ] {
        let folder = fixtures().join("confd");
        let source = fs::read_to_string(folder.join(format!("templates/{name}.tmpl")));
        let written = fs::read_to_string(folder.join("out").join(out)).expect("its output");
        let engine = Engine::Confd { prefix: prefix.to_owned() };
        let syntax = Syntax { engine, ..Syntax::default() };
        let outcome = world.render_as(&source.expect("a template"), &syntax);
        assert_eq!(outcome, Outcome::Text(written.into()), "{name}");
    }
}
