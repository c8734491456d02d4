//! Newlines and blanks beside a tag.

use super::World;

fn text(source: &str) -> String {
    World::new().text(source)
}

#[test]
fn a_line_of_tags_leaves_nothing() {
    assert_eq!(text("a\n  {% if true %}\n  b\n  {% endif %}\nc\n"), "a\n  b\nc\n");
    assert_eq!(text("a\n\t{% set x = 1 %} {# why #} \r\n  b\n"), "a\n  b\n");
    assert_eq!(text("{# why #}\ra {# why #}\r  {% set x = 1 %} \rb\r"), "a \rb\r");
    assert_eq!(text("{% if true and\n  true %}\nb\n\n  \n{% endif %}  "), "b\n\n  \n");
}

#[test]
fn a_line_with_text_stays_a_line() {
    let source = "bind *:80{% for i in [1, 2] %}\n  server {{ i }}{% endfor %}\nmode http\n";
    assert_eq!(text(source), "bind *:80\n  server 1\n  server 2\nmode http\n");
    assert_eq!(text("a:\n  {% if true %}b: 1{% endif %}\n  c: 2\n"), "a:\n  b: 1\n  c: 2\n");
    assert_eq!(text("a {# why #}\nb {##}\nc\n"), "a \nb \nc\n");
    assert_eq!(text("{{ 1 }}{% if true %}\r\n2{% endif %}\r\n"), "1\r\n2\r\n");
}

#[test]
fn a_mark_in_a_tag_does_what_it_does_in_jinja() {
    let source = "up {\n  {%- for i in [1, 2] %}\n  s {{ i }};\n  {%- endfor %}\n}\n";
    assert_eq!(text(source), "up {\n  s 1;\n  s 2;\n}\n");
    assert_eq!(text("a {% if true -%}\n  b {%- endif -%}\n  c\n"), "a bc\n");
    assert_eq!(text("a\n{% if true +%}\nb\n{% endif %}\n"), "a\n\nb\n");
}

#[test]
fn raw_text_and_strings_are_no_tags() {
    let source = "{% raw %}\n  {% if {{ x }} %}\na {% b %}\n  {% endraw %}\nc\n";
    assert_eq!(text(source), "  {% if {{ x }} %}\na {% b %}\nc\n");
    assert_eq!(text("a {% raw %}\n{{\n{% endraw %} b\n"), "a \n{{\n b\n");
    assert_eq!(text("{% if \"%}\\\"%}\" %}\na\n{% endif %}\n"), "a\n");
    assert_eq!(text("{{ {'a': {'b': '{% x %}'}}.a.b }}\n"), "{% x %}\n");
}

#[test]
fn an_error_is_still_on_its_line() {
    let said = World::new().error("{# one\ntwo #}\n  {% set a = 1 %} \n{{ nobody }}{# why #}\n");
    assert!(said.starts_with("app.conf.j2:4: undefined value"), "{said}");
}
