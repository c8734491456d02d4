//! Every template function and filter.

use std::sync::Arc;

use minijinja::Environment;

use remora_model::{Health, TaggedAddress, Weights};

use super::World;
use crate::dependencies::Session;
use crate::functions;

fn three_webs() -> World {
    let mut world = World::new();
    world.node("n2", "10.0.0.2");
    world.node("n1", "10.0.0.1");
    world.instance("n2", "web-b", Health::Passing, |def| def.tags = vec!["v2".into()]);
    world.instance("n1", "web-z", Health::Critical, |def| def.port = 81);
    world.instance("n1", "web-a", Health::Warning, |def| {
        def.tags = vec!["V1".into(), "edge".into()];
        def.address = "192.168.0.9".into();
        def.port = 8080;
        def.meta.insert("zone".to_owned(), "eu".to_owned());
        def.weights = Weights { passing: 10, warning: 3 };
    });
    world
}

const IDS: &str = "{% for i in LIST %}{{ i.id }} {% endfor %}";

fn ids(world: &World, list: &str) -> String {
    world.text(&IDS.replace("LIST", list)).trim_end().to_owned()
}

#[test]
fn service_gives_the_healthy_ones_ordered_by_node_and_id() {
    let world = three_webs();
    assert_eq!(ids(&world, r#"service("web")"#), "web-a web-b");
    assert_eq!(ids(&world, r#"service("WEB")"#), "web-a web-b", "names compare without case");
    assert_eq!(ids(&world, r#"service("nobody")"#), "");
}

#[test]
fn service_takes_a_tag_and_a_health() {
    let world = three_webs();
    assert_eq!(ids(&world, r#"service("web", tag="v1")"#), "web-a");
    assert_eq!(ids(&world, r#"service("web", health="any")"#), "web-a web-z web-b");
    assert_eq!(ids(&world, r#"service("web", health="passing")"#), "web-b");
    assert_eq!(ids(&world, r#"service("web", health="critical")"#), "web-z");
    assert_eq!(ids(&world, r#"service("web", tag="v2", health="warning")"#), "");
}

#[test]
fn an_instance_has_the_nine_fields_of_the_design() {
    let world = three_webs();
    let source = r#"{% for i in service("web", tag="v1") %}
{{ i.id }}|{{ i.name }}|{{ i.address }}|{{ i.port }}|{{ i.tags|join(",") }}|{{ i.meta.zone }}|{{
i.weight }}|{{ i.node }}|{{ i.health }}
{% endfor %}"#;
    assert_eq!(world.text(source), "web-a|web|192.168.0.9|8080|V1,edge|eu|3|n1|warning\n");
    let source = r#"{% for i in service("web", tag="v2") %}{{ i.address }}{% endfor %}"#;
    assert_eq!(world.text(source), "10.0.0.2", "without an address of its own it has the node's");
}

#[test]
fn a_whole_instance_can_be_written_as_json() {
    let world = three_webs();
    let json = world.text(r#"{{ service("web", tag="v2")|first|to_json }}"#);
    let value: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    assert_eq!(value["id"], "web-b");
    assert_eq!(value["port"], 80);
    assert_eq!(value["tags"][0], "v2");
    assert_eq!(value.as_object().map(|fields| fields.len()), Some(9));
}

#[test]
fn pairs_share_their_values_with_the_state() {
    let mut world = World::new();
    world.put("app/a", "large");
    let state = Arc::new(world.state.clone());
    let row = state.key(b"app/a").expect("a row");
    let before = Arc::strong_count(row);
    let mut engine = Environment::new();
    functions::install(&mut engine, &Session::new(&state, &Arc::default(), &world.host));
    let pairs = engine.compile_expression("tree('app')").expect("it compiles").eval(());
    assert_eq!(pairs.as_ref().expect("pairs").len(), Some(1));
    assert_eq!(Arc::strong_count(row), before + 1);
}

#[test]
fn texts_lists_and_maps_have_the_methods_of_python() {
    let mut world = three_webs();
    world.put("hosts", "a.test, b.test");
    let source =
        r#"{% for h in key("hosts").split(", ") if h.startswith("b") %}{{ h }}{% endfor %}"#;
    assert_eq!(world.text(source), "b.test");
    let source = "{% for i in service(\"web\") %}{% for k, v in i.meta.items() %}{{ k }}={{ v }}\
                  {% endfor %}{{ i.meta.get('zone', '-') }} {% endfor %}";
    assert_eq!(world.text(source), "zone=eueu - ");
    assert!(world.error(r#"{{ key("hosts").splitt(",") }}"#).contains("no method named splitt"));
}

#[test]
fn a_template_may_ask_for_meta_that_not_every_instance_has() {
    let world = three_webs();
    let each =
        |what: &str| world.text(&format!("{{% for i in service(\"web\") %}}{what} {{% endfor %}}"));
    assert_eq!(each("{% if i.meta.zone %}{{ i.meta.zone }}{% else %}-{% endif %}"), "eu - ");
    assert_eq!(each("{{ i.meta.zone or 'us' }}"), "eu us ");
    assert_eq!(each("{{ i.meta.zone|default('us') }}"), "eu us ");
    let said = world.error("{% for i in service(\"web\") %}{{ i.meta.zone }}{% endfor %}");
    assert!(said.contains("undefined value"), "{said}");
}

#[test]
fn services_gives_names_and_tags_in_order() {
    let mut world = three_webs();
    world.instance("n1", "api-1", Health::Critical, |def| def.name = "api".into());
    let source = r#"{% for s in services() %}
{{ s.name }}: {{ s.tags|join(" ") }}
{% endfor %}"#;
    assert_eq!(world.text(source), "api: \nweb: V1 edge v2\n");
}

#[test]
fn key_and_key_or_give_text() {
    let mut world = World::new();
    world.put("app/limit", "10");
    assert_eq!(world.text(r#"{{ key("app/limit") }}"#), "10");
    assert_eq!(world.text(r#"{{ key_or("app/limit", 3) }}"#), "10");
    assert_eq!(world.text(r#"{{ key_or("app/none", 3) + 1 }}"#), "4");
}

#[test]
fn ls_gives_direct_children_and_tree_everything_below() {
    let mut world = World::new();
    for key in ["app/b", "app/a", "app/sub/deep", "app/", "app/folder/", "application", "app"] {
        world.put(key, format!("<{key}>"));
    }
    let list = |call: &str| {
        let source = format!("{{% for k, v in {call} %}}{{{{ k }}}}={{{{ v }}}} {{% endfor %}}");
        world.text(&source)
    };
    assert_eq!(list(r#"ls("app")"#), "a=<app/a> b=<app/b> ");
    assert_eq!(list(r#"ls("app/")"#), "a=<app/a> b=<app/b> ");
    assert_eq!(list(r#"tree("app")"#), "a=<app/a> b=<app/b> sub/deep=<app/sub/deep> ");
    assert_eq!(list(r#"ls("")"#), "app=<app> application=<application> ");
    assert_eq!(list(r#"tree("nothing")"#), "");
    let source = r#"{% for p in ls("app") %}{{ p.key }} {{ p.path }} {{ p.value }};{% endfor %}"#;
    assert_eq!(world.text(source), "a app/a <app/a>;b app/b <app/b>;");
}

#[test]
fn env_answers_from_the_map_it_is_given() {
    let mut world = World::new();
    world.environment.insert("HOME_DIR".to_owned(), "/srv".to_owned());
    assert_eq!(world.text(r#"{{ env("HOME_DIR") }} {{ env("NONE", "x") }}"#), "/srv x");
}

#[test]
fn text_is_not_escaped() {
    let mut world = World::new();
    world.put("k", "<a href=\"x\">&'</a>");
    assert_eq!(world.text("{{ key(\"k\") }}\n\n"), "<a href=\"x\">&'</a>\n\n");
}

#[test]
fn filters_round_trip() {
    let mut world = World::new();
    world.put("json", r#"{"hosts": ["a", "b"], "n": 1.5, "deep": {"x": null}}"#);
    assert_eq!(world.text(r#"{{ (key("json")|from_json).hosts|join(",") }}"#), "a,b");
    assert_eq!(world.text(r#"{{ "a<b"|to_json }}"#), r#""a<b""#);
    assert_eq!(world.text(r#"{{ "hello"|b64encode }}"#), "aGVsbG8=");
    assert_eq!(world.text("{{ \"aGVsbG8=\n\"|b64decode }}"), "hello");
}

const FLAGS: &str =
    r#"{"on": true, "off": false, "none": null, "name": "True", "list": [true, "None"]}"#;

fn with_flags(source: &str) -> String {
    let mut world = World::new();
    world.put("flags", FLAGS);
    world.text(&format!("{{% set c = key(\"flags\")|from_json %}}{source}"))
}

#[test]
fn output_uses_json_literals() {
    assert_eq!(
        with_flags("{{ c.on }} {{ c.off }} {{ c.none }} {{ 1 == 1 }}"),
        "true false null true"
    );
    assert_eq!(with_flags("{{ c.name }} {{ c.list }}"), "True [true, 'None']", "texts stay");
    assert_eq!(with_flags("{{ {'a': c.none, 'b': [c.on]} }}"), "{'a': null, 'b': [true]}");
    assert_eq!(with_flags("{{ c.list|join(',') }}"), "true,None");
    assert_eq!(with_flags("{{ 'x=' ~ c.on }}"), "x=true");
    assert_eq!(with_flags("{% set x %}{{ c.on }}{% endset %}{{ x }}"), "true");
}

#[test]
fn expressions_keep_the_engines_literals() {
    let holds =
        |condition: &str| with_flags(&format!("{{% if {condition} %}}yes{{% endif %}}")) == "yes";
    for condition in [
        "c.on",
        "not c.off",
        "c.on == true",
        "c.on is true",
        "c.none is none",
        "c.name == 'True'",
        "c.on|string == 'True'",
        "c.on ~ '' == 'True'",
        "(c|to_json|from_json).on == c.on",
    ] {
        assert!(holds(condition), "{condition}");
    }
}

#[test]
fn host_puts_ipv6_addresses_in_brackets() {
    let mut world = World::new();
    world.node("n1", "fd00::3");
    world.node("n2", "10.0.0.2");
    world.node("n3", "app.test");
    for node in ["n1", "n2", "n3"] {
        world.instance(node, node, Health::Passing, |_| {});
    }
    let each = r#"{% for i in service("web") %}{{ i.host }}:{{ i.port }} {% endfor %}"#;
    assert_eq!(world.text(each), "[fd00::3]:80 10.0.0.2:80 app.test:80 ");
}

#[test]
fn formats_digests_and_patterns() {
    let world = World::new();
    for (source, text) in [
        (r#"{{ ("a: [1, x]" | from_yaml).a[1] }}"#, "x"),
        (r#"{{ {"a": 1, "b": [true, none]} | to_yaml }}"#, "a: 1\nb:\n- true\n- null"),
        (r#"{{ {"a": 1, "t": {"b": "x"}} | to_toml }}"#, "a = 1\n\n[t]\nb = \"x\""),
        (r#"{{ "a" | md5 }}"#, "0cc175b9c0f1b6a831c399e269772661"),
        (
            r#"{{ "a" | sha256 }}"#,
            "ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb",
        ),
        (r#"{{ "a b&c" | urlencode }}"#, "a%20b%26c"),
        (r#"{{ "web-12" | regex_replace("([0-9])([0-9])", "$2$1") }}"#, "web-21"),
        (r#"{{ "web-12" is matching("^web-[0-9]+$") }}"#, "true"),
        (r#"{{ "web" is matching("[0-9]") }}"#, "false"),
    ] {
        assert_eq!(world.text(source), text, "{source}");
    }
}

#[test]
fn nodes_and_checks_are_shown() {
    let mut world = three_webs();
    world.environment.insert(crate::OWN_NODE.to_owned(), "n1".to_owned());
    let source =
        "{% for n in nodes() %}{{ n.node }}={{ n.address }} {% endfor %}{{ node().address }}";
    assert_eq!(world.text(source), "n1=10.0.0.1 n2=10.0.0.2 10.0.0.1");
    let source = r#"{{ service("web", tag="v2")[0].checks[0].status }}"#;
    assert_eq!(world.text(source), "passing");
    world.instance("n1", "web-c", Health::Passing, |def| {
        let wan = TaggedAddress { address: "192.0.2.1".into(), port: 90 };
        def.tags = vec!["wan".into()];
        def.tagged_addresses.insert("wan".to_owned(), wan);
    });
    let source = r#"{{ service("web", tag="wan")[0].tagged_addresses.wan.port }}"#;
    assert_eq!(world.text(source), "90");
}
