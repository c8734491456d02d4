//! Chains in Jinja's syntax are bounded, so that no template overflows the stack.

use remora_model::limits;

use super::{World, no_host};
use crate::{Syntax, Template};

const MAX: usize = limits::TEMPLATE_SYNTAX_DEPTH;
const TOO_DEEP: &str = "levels of operators";

/// Each kind of chain: the text before it, one link, the text after it, and the levels per link.
const CHAINS: [(&str, &str, &str, usize); 23] = [
    ("{{ 1", " + 1", " }}", 1),
    ("{{ x", " - x", " }}", 1),
    ("{{ 1", " * 1", " }}", 1),
    ("{{ 1", " // 1", " }}", 1),
    ("{{ 1", " ** 1", " }}", 1),
    ("{% set y = x", " ~ x", " %}", 1),
    ("{{ x", " and x", " }}", 1),
    ("{{ x", " or x", " }}", 1),
    ("{{ ", "not ", "x }}", 1),
    ("{{ ", "- ", "1 }}", 1),
    ("{{ x", ".a", " }}", 1),
    ("{{ x", "[0]", " }}", 1),
    ("{{ x", "[:]", " }}", 1),
    ("{{ x", "(1, 2)", " }}", 1),
    ("{{ 1", "|string", " }}", 1),
    ("{{ 1", " is defined", " }}", 1),
    ("{{ 1", " is not defined", " }}", 2),
    ("{{ 1", " if x", " }}", 1),
    ("{{ ", "1 if x else ", "1 }}", 1),
    ("{% filter trim", "|trim", " %}{% endfilter %}", 1),
    ("{% set x", ".a", " = 1 %}", 1),
    ("{% if x %}", "{% elif x %}", "{% endif %}", 1),
    (
        "{% macro m() %}{% if x %}",
        "{% elif x %}{% if x %}{% endif %}",
        "{% endif %}{% endmacro %}",
        1,
    ),
];

fn is_too_deep(source: &str) -> bool {
    Template::compile("t", source).is_err_and(|error| error.to_string().contains(TOO_DEEP))
}

/// A test's thread has the same 2 MiB of stack as the agent's threads.
#[test]
fn every_chain_is_safe_below_the_limit_and_rejected_above_it() {
    for (before, link, after, levels) in CHAINS {
        let chain = |count: usize| format!("{before}{}{after}", link.repeat(count));
        // The rest of the template takes a few levels.
        let longest = chain((MAX - 16) / levels);
        let template = Template::compile("t", &longest).unwrap();
        // These may fail on an undefined name, but must return.
        let _ = template.check(&no_host());
        template.defines_all_names(&no_host());
        World::new().render(&longest);
        assert!(is_too_deep(&chain(MAX + 1)), "{link}");
    }
}

#[test]
fn the_deepest_blocks_and_brackets_are_safe() {
    for (before, open, close, after) in [
        ("", "{% for a in x %}", "{% endfor %}", ""),
        ("", "{% macro m() %}", "{% endmacro %}", ""),
        ("", "{% set a | f(b=1) %}", "{% endset %}", ""),
        ("{{ ", "f(", ")", " }}"),
        ("{{ ", "[", "]", " }}"),
    ] {
        let nest = |count| format!("{before}{}1{}{after}", open.repeat(count), close.repeat(count));
        let rejected = (1..MAX).find(|count| is_too_deep(&nest(*count))).unwrap();
        assert!((40..=MAX / 4 + 1).contains(&rejected), "{open}: {rejected}");
        World::new().render(&nest(rejected - 1));
    }
}

#[test]
fn chains_add_up_across_brackets_and_branches() {
    let sum = " + 1".repeat(MAX / 2 + 1);
    let negations = "not ".repeat(MAX / 2 + 1);
    let branches = "{% elif x %}".repeat(MAX / 2 + 1);
    for source in [
        format!("{{{{ [1{sum}, 1]{sum} }}}}"),
        format!("{{{{ {negations}f(1, {negations}x"),
        format!("{{% if x %}}{branches}{{{{ 1{sum} }}}}{{% endif %}}"),
        format!("{{% if x %}}{branches}{{% if x %}}{branches}{{% endif %}}{{% endif %}}"),
        format!("{{% for {}x", "(".repeat(100_000)),
        format!("{{{{ 1{} }}}}", " + 1".repeat(100_000)),
    ] {
        assert!(is_too_deep(&source), "{}", &source[..40]);
    }
}

#[test]
fn a_long_but_flat_template_is_valid() {
    let count = 2 * MAX;
    for source in [
        format!("{{{{ [{}]|length }}}}", "{'a': (1 + 1)|string}, ".repeat(count)),
        "{% if 1 + 1 %}a{% elif 1 %}b{% endif %}{% set a = 1 %}{{ 1 + 1 }}".repeat(count),
        format!("{{{{ '{0}' }}}}{0}{{# {0} #}}", "1 + (".repeat(count)),
    ] {
        World::new().run_template(source.as_bytes(), &Syntax::default()).unwrap();
    }
}

#[test]
fn the_error_has_the_line() {
    let source = format!("a\n\n{{{{ 1{} }}}}", " + 1".repeat(MAX + 1));
    let error = World::new().run_template(source.as_bytes(), &Syntax::default()).unwrap_err();
    assert!(error.starts_with("t:3: more than 400 levels"), "{error}");
}
