//! Template errors: their texts, and the file and line that they name.

use std::collections::BTreeSet;
use std::sync::Arc;

use remora_model::{Health, limits};
use remora_state::Extent;

use super::World;
use crate::{Error, Host, NoHost, Outcome, Template};

fn syntax(source: &str) -> String {
    match Template::compile("app.conf.j2", source) {
        Err(error @ Error::Syntax { .. }) => error.to_string(),
        Err(error) => panic!("another error: {error}"),
        Ok(_) => panic!("it compiled"),
    }
}

#[test]
fn a_syntax_error_names_file_line_and_text() {
    let said = syntax("one\n{% for x in %}\n");
    assert!(said.starts_with("app.conf.j2:2: syntax error"), "{said}");
    assert!(said.ends_with("in `{% for x in %}`"), "{said}");
}

#[test]
fn an_undefined_name_is_an_error_with_its_line() {
    let world = World::new();
    let said = world.error("one\ntwo\n{{ nobody }}\n");
    assert!(said.starts_with("app.conf.j2:3: undefined value"), "{said}");
    assert!(said.ends_with("in `{{ nobody }}`"), "{said}");
}

#[test]
fn a_misspelt_field_is_an_error() {
    let mut world = World::new();
    world.put("a/b", "1");
    let said = world.error(r#"{% for p in ls("a") %}{{ p.valu }}{% endfor %}"#);
    assert!(said.contains("undefined value"), "{said}");
}

#[test]
fn all_missing_keys_are_named_at_once() {
    let mut world = World::new();
    world.put("there", "1");
    let rendering = world.render(r#"{{ key("b")|int }} {{ key("there") }} {{ key("a") }}"#);
    // `b` reads as empty, which is no integer. That error is ignored while the key is missing.
    let Outcome::Waiting(missing) = rendering.outcome else { panic!("{rendering:?}") };
    assert_eq!(missing, BTreeSet::from(["b".to_owned()]));
    let rendering = world.render(r#"{{ key("b") }} {{ key("there") }} {{ key("a") }}"#);
    let missing = BTreeSet::from(["a".to_owned(), "b".to_owned()]);
    assert_eq!(rendering.outcome, Outcome::Waiting(missing));
}

#[test]
fn errors_for_bad_arguments_name_the_valid_ones() {
    let world = World::new();
    let said = world.error(r#"{{ service("web", health="good") }}"#);
    assert!(said.contains("use \"healthy\", \"any\", \"passing\""), "{said}");
    assert!(world.error(r#"{{ service("web", tagg="x") }}"#).contains("tagg"));
    let said = world.error(r#"{{ env("REMORA_NONE") }}"#);
    assert!(said.contains("REMORA_NONE is not set"), "{said}");
    assert!(world.error(r#"{{ "{"|from_json }}"#).contains("from_json: "));
    assert!(world.error(r#"{{ "/w=="|b64decode|upper }}"#).contains("b64decode is not UTF-8"));
}

#[test]
fn an_endless_template_is_stopped() {
    let world = World::new();
    let source = "{% for a in range(9000) %}{% for b in range(9000) %}{% endfor %}{% endfor %}";
    let said = world.error(source);
    assert!(said.contains("stopped after 8000000 steps"), "{said}");
}

#[test]
fn an_endless_recursion_is_stopped() {
    let world = World::new();
    let said = world.error("{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}");
    assert!(said.contains("recursion"), "{said}");
}

#[test]
fn the_output_size_is_limited() {
    let mut world = World::new();
    world.put("k", "x".repeat(limits::KV_VALUE));
    let fits = limits::RENDERED_FILE / limits::KV_VALUE;
    let source = |n| format!("{{% for i in range({n}) %}}{{{{ key(\"k\") }}}}{{% endfor %}}");
    assert_eq!(world.text(&source(fits)).len(), limits::RENDERED_FILE);
    let said = world.error(&source(fits + 1));
    assert!(said.contains("exceeds 16777216 bytes"), "{said}");
}

#[test]
fn an_error_inside_a_macro_points_into_the_macro() {
    let world = World::new();
    let said = world.error("{% macro m(x) %}\n{{ x.y.z }}\n{% endmacro %}\n\n{{ m({}) }}");
    assert!(said.starts_with("app.conf.j2:2: "), "{said}");
}

#[test]
fn rendering_leaves_the_template_as_it_was() {
    let mut world = World::new();
    let template = Template::compile("t", r#"{{ key("k") }}"#).expect("it compiles");
    let environment = Arc::default();
    let first = template.render(&Arc::new(world.state.clone()), &environment, &world.host);
    assert_eq!(first.outcome, Outcome::Waiting(BTreeSet::from(["k".to_owned()])));
    world.put("k", "v");
    let second = template.render(&Arc::new(world.state.clone()), &environment, &world.host);
    assert_eq!(second.outcome, Outcome::Text("v".into()));
}

#[test]
fn an_undefined_name_is_found_without_a_rendering() {
    let host: Arc<dyn Host> = Arc::new(NoHost);
    let check = |source: &str| match Template::compile("app.conf.j2", source) {
        Ok(template) => template.check(&host).err().map(|error| error.to_string()),
        Err(error) => panic!("no syntax: {error}"),
    };
    for (source, name) in [
        ("{{ servce(\"web\") }}", "function \"servce\""),
        ("{{ key(\"a\") | uper }}", "filter \"uper\""),
        ("{% if 1 is evn %}{% endif %}", "test \"evn\""),
        ("{% if false %}{% for i in [] %}{{ i|uper }}{% endfor %}{% endif %}", "filter \"uper\""),
        ("{% macro m(x) %}{{ x|uper }}{% endmacro %}", "filter \"uper\""),
        ("{% filter uper %}{% endfilter %}", "filter \"uper\""),
        ("{{ [1]|map(\"uper\")|list }}", "filter \"uper\""),
        ("{{ [1]|select(\"evn\")|list }}", "test \"evn\""),
        ("{{ services()|rejectattr(\"name\", \"eqal\", \"a\")|list }}", "test \"eqal\""),
    ] {
        let said = check(&format!("one\n{source}")).unwrap_or_default();
        assert!(
            said.starts_with(&format!("app.conf.j2:2: there is no {name}")),
            "{source}: {said}"
        );
    }
    for source in [
        "{% macro m(x) %}{{ x|upper }}{% endmacro %}{{ m(1) }}{% for i in [1] %}{{ loop.index }}{% endfor %}",
        "{% set ns = namespace(a=1) %}{{ dict(a=1) }}{{ range(3)|map(\"string\")|join }}",
        "{{ services()|map(attribute=\"name\")|select(\"in\", [\"a\"])|list }}{{ maybe|default(1) }}",
        "{% for k, v in tree(\"a\") recursive %}{{ loop([]) }}{% endfor %}{{ \"a\".upper() }}",
        "{% macro m() %}{{ caller() }}{% endmacro %}{% call m() %}x{% endcall %}",
        "{{ env(\"A\", 1) }}{{ key(\"a\") }}{{ key_or(\"a\", 1) }}{{ ls(\"a\") }}{{ service(\"a\") }}",
    ] {
        assert_eq!(check(source), None, "{source}");
    }
}

#[test]
fn lists_fail_only_while_the_agent_has_no_memory_for_the_catalog() {
    let mut world = World::new();
    world.node("n1", "10.0.0.1");
    world.instance("n1", "web-1", Health::Passing, |_| {});
    let (whole, agent) = (world.state.clone(), world.state.members().next().unwrap().id);
    let lists = ["{{ services() | length }}", "{{ nodes() | length }}"];

    world.state = whole.clone().into_view(agent, Extent::OwnNode).unwrap();
    for list in lists {
        let error = world.error(list);
        assert!(error.contains("too little memory"), "{error}");
    }
    assert_eq!(world.text(r#"{{ node("n1").address }}"#), "10.0.0.1");

    world.state = whole.into_view(agent, Extent::Catalog).unwrap();
    for list in lists {
        assert_ne!(world.text(list), "0", "{list}");
    }
}
