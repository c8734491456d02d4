//! The examples in docs/reference/templates.md, and whether it names everything.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use regex::Regex;

use remora_model::Health;

use super::World;
use crate::{Host, HostAddress, OWN_NODE, Template};

const PAGE: &str = include_str!("../../../../docs/reference/templates.md");

/// The files that add functions, filters and tests to the engine.
const SOURCES: [&str; 5] = [
    include_str!("../collections.rs"),
    include_str!("../filters.rs"),
    include_str!("../formats.rs"),
    include_str!("../functions.rs"),
    include_str!("../host_functions.rs"),
];

/// The machine of the page's examples.
struct ExampleHost;

impl Host for ExampleHost {
    fn read_file(&self, path: &str) -> Result<Vec<u8>, String> {
        match path {
            "/run/secrets/db" => Ok("s3cret".into()),
            "header.conf" => Ok("# written by {{ 'Remora' }}".into()),
            _ => Err(format!("cannot read {path}")),
        }
    }

    fn exists(&self, path: &str) -> bool {
        self.read_file(path).is_ok()
    }

    fn now(&self) -> Duration {
        Duration::from_secs(1_798_137_000)
    }

    fn time_zone(&self, name: &str) -> Result<Vec<u8>, String> {
        assert_eq!(name, "Europe/Berlin");
        // One type without transitions, and then the rule (RFC 8536).
        let counts = [0, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
        let part = [b"TZif2".to_vec(), vec![0; 15], counts, vec![0; 6], b"UTC\0".to_vec()].concat();
        Ok([&part, &part, &b"\nCET-1CEST,M3.5.0,M10.5.0/3\n"[..]].concat())
    }

    fn addresses(&self) -> Result<Vec<HostAddress>, String> {
        let address = |interface: &str, ip: &str, is_default| HostAddress {
            interface: interface.to_owned(),
            ip: ip.parse().unwrap(),
            prefix_len: 24,
            is_default,
        };
        Ok(vec![
            address("lo", "127.0.0.1", false),
            address("eth0", "10.0.0.11", true),
            address("eth1", "fe80::1", false),
            address("eth1", "192.168.7.2", false),
        ])
    }

    fn run(&self, argv: &[String]) -> Result<Vec<u8>, String> {
        assert_eq!(argv, ["echo", "a b"]);
        Ok("a b".into())
    }

    fn lookup(&self, _: &str) -> Result<Vec<IpAddr>, String> {
        Ok(["10.0.0.51", "10.0.0.50"].map(|ip| ip.parse().unwrap()).to_vec())
    }
}

/// Returns the text of a named block.
fn block(name: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(&format!("```json {name}\n")).expect(name);
    rest.split("```").next().unwrap()
}

fn world() -> World {
    let mut world = World::new();
    world.host = Arc::new(ExampleHost);
    world.environment.insert("HOME".to_owned(), "/root".to_owned());
    world.environment.insert(OWN_NODE.to_owned(), "n1".to_owned());
    let keys: BTreeMap<String, String> = serde_json::from_str(block("keys.json")).unwrap();
    for (key, value) in keys {
        world.put(&key, value);
    }
    world.node("n1", "10.0.0.1");
    let instances: Vec<serde_json::Value> = serde_json::from_str(block("web.json")).unwrap();
    for given in instances {
        world.instance("n1", given["id"].as_str().unwrap(), Health::Passing, |def| {
            def.address = given["address"].as_str().unwrap().into();
            def.port = serde_json::from_value(given["port"].clone()).unwrap();
            def.tags = serde_json::from_value(given["tags"].clone()).unwrap();
            def.meta = serde_json::from_value(given["meta"].clone()).unwrap();
        });
    }
    world
}

/// Returns the texts between backquotes in a cell.
fn quoted(cell: &str) -> Vec<&str> {
    cell.split('`').skip(1).step_by(2).collect()
}

/// Returns the examples with what they give. Several examples in a cell are rendered with `, `
/// between them, and several results are lines.
fn examples() -> Vec<(String, String)> {
    let page = PAGE.replace("\\|", "\u{0}");
    let tables = page.split("\n\n").filter(|table| table.starts_with("| example | gives |"));
    let rows = tables.flat_map(|table| table.lines().skip(2));
    let example = |row: &str| {
        let cells: Vec<&str> = row.split('|').collect();
        let source = quoted(cells[1]).join(", ").replace('\u{0}', "|");
        (source, quoted(cells[2]).join("\n"))
    };
    rows.map(example).collect()
}

#[test]
fn the_examples_give_what_the_page_says() {
    let world = world();
    let examples = examples();
    assert!(examples.len() > 40, "{} examples", examples.len());
    let mut wrong = Vec::new();
    for (source, expected) in examples {
        let outcome = world.render(&source).outcome;
        if outcome != crate::Outcome::Text(expected.clone().into()) {
            wrong.push(format!("{source}\n  is {outcome:?}\n not {expected:?}"));
        }
        let template = Template::compile("t", &source).unwrap();
        template.check(&world.host).expect("check-config knows the names");
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_function_and_filter_has_an_example() {
    let added = Regex::new(r#"add_(?:function|filter|test)\(\s*"(\w+)""#).unwrap();
    let examples: String = examples().into_iter().map(|(source, _)| source + "\n").collect();
    let names: Vec<&str> = SOURCES
        .iter()
        .flat_map(|source| added.captures_iter(source))
        .map(|name| name.get(1).unwrap().as_str())
        .collect();
    assert!(names.len() > 40, "{names:?}");
    let is_missing =
        |name: &&&str| !Regex::new(&format!(r"\b{name}\b")).unwrap().is_match(&examples);
    let missing: Vec<_> = names.iter().filter(is_missing).collect();
    assert!(missing.is_empty(), "docs/reference/templates.md has no example of {missing:?}");
}
