//! Go templates: their dependencies, missing keys, limits and errors.

use std::collections::BTreeSet;
use std::path::Path;

use remora_model::limits;

use super::*;
use crate::{Dependency, Engine, Error, Syntax};

fn syntax() -> Syntax {
    Syntax { engine: Engine::ConsulTemplate, ..Syntax::default() }
}

pub(super) fn rendered(world: &World, source: &str, syntax: &Syntax) -> Rendering {
    let template =
        Template::compile_as("app.ctmpl", source.as_bytes(), syntax).expect("it compiles");
    let state = Arc::new(world.state.clone());
    template.render(&state, &Arc::new(world.environment.clone()), &no_host())
}

fn error(source: &str) -> String {
    match Template::compile_as("app.ctmpl", source.as_bytes(), &syntax()) {
        Err(error) => error.to_string(),
        Ok(_) => match rendered(&World::new(), source, &syntax()).outcome {
            Outcome::Failed(error) => error.to_string(),
            other => panic!("no error: {other:?}"),
        },
    }
}

#[test]
fn all_reads_are_recorded() {
    let source = r#"{{ keyOrDefault "/a" "" }}{{ keyExists "b" }}{{ range ls "c" }}{{ end }}
        {{ range tree "d/" }}{{ end }}{{ range service "v1.Web|any" }}{{ end }}
        {{ services | len }}{{ nodes | len }}"#;
    let reads = rendered(&World::new(), source, &syntax()).reads;
    let expected = BTreeSet::from([
        Dependency::Key("/a".to_owned()),
        Dependency::Key("a".to_owned()),
        Dependency::Key("b".to_owned()),
        Dependency::Prefix("c/".to_owned()),
        Dependency::Prefix("d/".to_owned()),
        Dependency::Service(Folded::new("web")),
        Dependency::Services,
        Dependency::Nodes,
    ]);
    assert_eq!(reads, expected);
}

#[test]
fn a_template_waits_for_all_missing_keys_at_once() {
    let mut world = World::new();
    let source =
        r#"{{ key "a" | parseJSON }}{{ key "b" | parseInt }}{{ range safeLs "c" }}{{ end }}"#;
    let missing = ["a", "b", "c/"].map(str::to_owned);
    assert_eq!(rendered(&world, source, &syntax()).outcome, Outcome::Waiting(missing.into()));
    world.put("a", "[1]");
    world.put("b", "2");
    world.put("c/d", "");
    assert_eq!(rendered(&world, source, &syntax()).outcome, Outcome::Text("[1]2".into()));
}

#[test]
fn confds_keys_have_the_prefix_and_are_waited_for() {
    let mut world = World::new();
    let engine = Engine::Confd { prefix: "/prod".to_owned() };
    let syntax = Syntax { engine, ..syntax() };
    let source = r#"{{ getv "/db/host" }} {{ range gets "/db/*" }}{{ .Key }}{{ end }}"#;
    let waiting = Outcome::Waiting(["prod/db/host".to_owned()].into());
    assert_eq!(rendered(&world, source, &syntax).outcome, waiting);
    world.put("prod/db/host", "h1");
    world.put("db/other", "no");
    let text = Outcome::Text("h1 /db/host".into());
    assert_eq!(rendered(&world, source, &syntax).outcome, text);
}

#[test]
fn errors_name_file_line_and_cause() {
    for (source, expected) in [
        ("a\n{{ nosuch 1 }}", "app.ctmpl:2: there is no function \"nosuch\" in `{{ nosuch 1 }}`"),
        ("{{ if true }}\nx", "app.ctmpl:1: the block of this `if` has no `end` in `{{ if true }}`"),
        ("\n\n{{ 1 | parseInt }}", "app.ctmpl:3: parseInt: int was given where string is needed"),
        ("{{ $x }}", "the variable $x is not declared"),
        ("{{ \"x\" | parseInt }}", "parseInt: \"x\" is not an integer"),
        ("{{ add 1 }}", "add takes 2 arguments, not 1"),
        ("{{ with secret \"a\" }}{{ end }}", "secret is not available: Vault is not supported"),
        ("{{ sprig_uuidv4 }}", "uuidv4 is not available: its result is random"),
        ("{{ key \"a@dc2\" }}", "only the keys of their own datacenter, \"dc1\""),
        ("{{ range service \"web|bad\" }}{{ end }}", "there is no status \"bad\""),
        ("{{ range service \".web\" }}{{ end }}", "\".web\" does not specify a service"),
    ] {
        let error = error(source);
        assert!(error.contains(expected), "{source}: {error}");
    }
}

#[test]
fn no_template_runs_or_grows_without_end() {
    let recursion = r#"{{ define "r" }}{{ template "r" . }}{{ end }}{{ template "r" 1 }}"#;
    assert!(error(recursion).contains("more than 200 nested blocks and templates"));
    let nested = format!("{{{{ {}1{} }}}}", "(".repeat(100_000), ")".repeat(100_000));
    assert!(error(&nested).contains("more than 200 nested parentheses"));
    let world = World::new();
    let outcome = |source: &str| rendered(&world, source, &syntax()).outcome;
    for endless in ["{{ range 100000000000 }}{{ end }}", "{{ sprig_repeat 2000000000 \"a\" }}"] {
        let outcome = outcome(endless);
        assert!(matches!(outcome, Outcome::Failed(Error::Endless { .. })), "{outcome:?}");
    }
    let doubled = "{{ $x := \"ab\" }}{{ range loop 60 }}{{ $x = print $x $x }}{{ end }}{{ $x }}";
    let max = limits::RENDERED_FILE;
    let too_large = Error::TooLarge { template: "app.ctmpl".to_owned(), max };
    assert_eq!(outcome(doubled), Outcome::Failed(too_large));
    // A map may contain itself, and a list may be deeper than the stack.
    let own = "{{ $d := sprig_dict }}{{ $_ := sprig_set $d \"d\" $d }}{{ toJSON $d }}";
    assert!(error(own).contains("more than 200 nested lists and maps"));
    let deep = "{{ $x := 1 }}{{ range loop 200000 }}{{ $x = sprig_list $x }}{{ end }}{{ len $x }}";
    assert_eq!(outcome(deep), Outcome::Text("1".into()));
}

#[test]
fn a_file_of_the_first_release_that_is_jinja_stays_jinja() {
    let syntax = Syntax { engine: Engine::of_file(Path::new("a.conf.tmpl")), ..Syntax::default() };
    for (source, expected) in [
        ("{{ \"a\" | toUpper }}", "A"),
        ("{{ \"a\" | upper }}{% if true %}b{% endif %}", "Ab"),
        ("{% if true %}b{% endif %}", "b"),
        ("{{ key_or(\"a\", \"c\") }}", "c"),
    ] {
        let outcome = rendered(&World::new(), source, &syntax).outcome;
        assert_eq!(outcome, Outcome::Text(expected.into()), "{source}");
    }
}

#[test]
fn to_yaml_writes_every_key_of_a_map_of_hexadecimal_ids() {
    let ids = (1..=500_u64).map(|n| format!("i-{:016x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
    let lines: BTreeSet<String> = ids.map(|id| format!("{id}: 1")).collect();
    let document = lines.iter().map(String::as_str).collect::<Vec<_>>().join("\n");
    let source = format!("{{{{ `{document}` | parseYAML | toYAML }}}}");
    let Outcome::Text(text) = rendered(&World::new(), &source, &syntax()).outcome else {
        panic!("the template renders no text");
    };
    let text = String::from_utf8(text).unwrap();
    assert_eq!(text.lines().map(str::to_owned).collect::<BTreeSet<_>>(), lines);
}

#[test]
fn parse_yaml_keeps_the_text_of_a_wide_hexadecimal_integer() {
    const KEY: &str = "0xdeadbeefdeadbeefdeadbeefdeadbeef";
    let document = format!("\u{feff}- ü\n- &a {KEY} # {KEY}\n- [*a, '{KEY}', {KEY}]\n- 0xff");
    let source = format!("{{{{ parseYAML `{document}` }}}}");
    let expected = format!("[ü {KEY} [{KEY} {KEY} {KEY}] 255]");
    let outcome = rendered(&World::new(), &source, &syntax()).outcome;
    assert_eq!(outcome, Outcome::Text(expected.into()));
}

#[test]
fn parse_yaml_infers_the_types_of_leading_zeros_and_short_tags() {
    for (scalar, expected) in [
        ("089", "float64 89"),
        ("-09", "float64 -9"),
        ("017", "int 15"),
        ("81e4567", "string 81e4567"),
        ("1e3", "float64 1000"),
        ("'089'", "string 089"),
        ("089 a", "string 089 a"),
        ("!str 089", "string 089"),
        ("! 089", "string 089"),
        ("!int '7'", "int 7"),
        ("!own 7", "int 7"),
    ] {
        let source =
            format!(r#"{{{{ $v := parseYAML `{scalar}` }}}}{{{{ printf "%T %v" $v $v }}}}"#);
        let outcome = rendered(&World::new(), &source, &syntax()).outcome;
        assert_eq!(outcome, Outcome::Text(expected.into()), "{scalar}");
    }
}
