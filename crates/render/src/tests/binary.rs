//! Strings that are not UTF-8 arrive byte for byte, or an error names their origin.

use std::net::IpAddr;
use std::time::Duration;

use super::go::rendered;
use super::*;
use crate::{Engine, HostAddress};

/// Latin-1, then a character in UTF-8.
const MIXED: &[u8] = b" a\xe4,\xc3\xa9\n";
/// Valid UTF-8 in the range that stands for escaped bytes.
const RESERVED: &str = "\u{10fee4}";

/// A machine on which each file and each program gives `MIXED`.
struct Latin1;

impl Host for Latin1 {
    fn read_file(&self, _: &str) -> Result<Vec<u8>, String> {
        Ok(MIXED.to_vec())
    }

    fn exists(&self, _: &str) -> bool {
        true
    }

    fn now(&self) -> Duration {
        NoHost.now()
    }

    fn addresses(&self) -> Result<Vec<HostAddress>, String> {
        NoHost.addresses()
    }

    fn run(&self, argv: &[String]) -> Result<Vec<u8>, String> {
        assert_eq!(argv, ["tool"]);
        Ok(MIXED.to_vec())
    }

    fn lookup(&self, name: &str) -> Result<Vec<IpAddr>, String> {
        NoHost.lookup(name)
    }
}

fn all_bytes() -> Vec<u8> {
    (0..=255).collect()
}

fn render(engine: Engine, source: &[u8]) -> Result<Vec<u8>, String> {
    let mut world = World::new();
    world.host = Arc::new(Latin1);
    world.put("d/mixed", MIXED);
    world.put("d/reserved", RESERVED);
    world.put("all", all_bytes());
    world.run_template(source, &Syntax { engine, ..Syntax::default() })
}

fn confd() -> Engine {
    Engine::Confd { prefix: String::new() }
}

/// Renders actions with `MIXED` in `$m`.
fn go(actions: &str) -> Result<Vec<u8>, String> {
    let source = [r#"{{ $m := key "d/mixed" }}"#, actions].concat();
    render(Engine::ConsulTemplate, source.as_bytes())
}

/// Renders a template with `MIXED` in `m`.
fn jinja(source: &str) -> Result<Vec<u8>, String> {
    render(Engine::Jinja, [r#"{% set m = key("d/mixed") %}"#, source].concat().as_bytes())
}

#[test]
fn go_passes_every_byte_on() {
    for actions in [
        "{{ $a }}",
        "{{ print $a }}",
        r#"{{ printf "%s" $a }}"#,
        r#"{{ printf "%v" $a }}"#,
        "{{ with $a }}{{ . }}{{ end }}",
        r#"{{ scratch.Set "x" $a }}{{ scratch.Get "x" }}"#,
        r#"{{ define "t" }}{{ . }}{{ end }}{{ executeTemplate "t" $a }}"#,
        "{{ $a | base64Encode | base64Decode }}",
        "{{ $a | base64URLEncode | base64URLDecode }}",
        "{{ $a | sprig_b64enc | sprig_b64dec | sprig_b32enc | sprig_b32dec }}",
        r#"{{ $a | split "," | join "," }}"#,
        r#"{{ $a | sprig_splitList "" | sprig_join "" }}"#,
        r#"{{ $a | sprig_default "x" | sprig_toString | sprig_cat }}"#,
        r#"{{ $a | regexReplaceAll "(?s)(.)" "$1" }}"#,
        "{{ slice $a 0 200 }}{{ slice $a 200 }}",
        r#"{{ envOrDefault "UNSET" $a }}"#,
        r#"{{ keyOrDefault "unset" $a }}"#,
    ] {
        let source = [r#"{{ $a := key "all" }}"#, actions].concat();
        assert_eq!(go(&source), Ok(all_bytes()), "{actions}");
    }
}

#[test]
fn go_functions_work_on_bytes() {
    let cases: &[(&str, &[u8])] = &[
        ("{{ len $m }} {{ index $m 2 }}", b"7 228"),
        (r#"{{ eq $m " a\xe4,é\n" }} {{ eq $m "a" }} {{ lt $m "a" }}"#, b"true false true"),
        (r#"{{ printf "%x %q %.3s|%7s" $m $m $m $m }}"#, {
            b"2061e42cc3a90a \" a\\xe4,\xc3\xa9\\n\"  a\xe4|  a\xe4,\xc3\xa9\n"
        }),
        (r#"{{ printf "\xff%d" 1 }}{{ sprig_list "\xfe" 1 }}"#, b"\xff1[\xfe 1]"),
        ("{{ trimSpace $m }}", b"a\xe4,\xc3\xa9"),
        ("{{ indent 1 $m }}", b"  a\xe4,\xc3\xa9\n"),
        (r#"{{ replaceAll "\xe4" "ae" $m | toUpper }}"#, " AAE,É\n".as_bytes()),
        (r#"{{ replaceAll "\xa9" "" "é" }}{{ in "é" "\xa9" }}"#, b"\xc3true"),
        (r#"{{ (splitToMap "," "=" "a=\xe4").a }}"#, b"\xe4"),
        (r#"{{ sprig_trunc 1 "é" }}{{ sprig_quote "\xe4" }}"#, b"\xc3\"\\xe4\""),
        (r#"{{ html "<\xe4" }} {{ urlquery "\xe4" }}"#, b"&lt;\xe4 %E4"),
        (r#"{{ md5sum "\xff" }}"#, b"00594fd4f42ba43fc1ca0427a0576295"),
        (r#"{{ file "f" }}"#, MIXED),
        (r#"{{ plugin "tool" }}"#, b"a\xe4,\xc3\xa9"),
        (r#"{{ range ls "d" }}{{ .Key }} {{ end }}"#, b"mixed reserved "),
        (r#"{{ (ls "d" | explode).mixed }}"#, MIXED),
        (r#"{{ print (key "d/reserved") "\xe4" | trimSpace }}"#, b"\xf4\x8f\xbb\xa4\xe4"),
    ];
    for (actions, expected) in cases {
        assert_eq!(go(actions), Ok(expected.to_vec()), "{actions}");
    }
}

#[test]
fn confd_passes_every_byte_on() {
    for source in [
        r#"{{ getv "/all" }}"#,
        r#"{{ getv "/unset" (getv "/all") }}"#,
        r#"{{ getv "/all" | base64Encode | base64Decode }}"#,
        r#"{{ join (split (getv "/all") ",") "," }}"#,
        r#"{{ trimSuffix (replace (getv "/all") "xx" "" -1) "x" }}"#,
        r#"{{ if contains (getv "/all") "\xff" }}{{ (get "/all").Value }}{{ end }}"#,
    ] {
        assert_eq!(render(confd(), source.as_bytes()), Ok(all_bytes()), "{source}");
    }
}

#[test]
fn go_functions_that_need_text_name_the_key() {
    for action in [
        "toUpper $m",
        "parseJSON $m",
        "key $m",
        r#"plugin "tool" $m"#,
        r#"ls "d" | toJSON"#,
        r#"ls "d" | explode | toYAML"#,
        r#"ls "d" | explode | toTOML"#,
        "spew_sdump $m",
        "scratch.Set $m 1",
        "sprig_dict $m 1",
        "index sprig_dict $m",
        r#"sprig_urlJoin (sprig_dict "path" $m)"#,
        r#"splitToMap ";" "," $m"#,
        "loop $m",
        r#"printf "<%s>" $m | trimSpace | split "," | join "" | toLower"#,
    ] {
        let error = go(&format!("\n{{{{ {action} }}}}")).expect_err(action);
        assert!(error.starts_with("t:2: "), "{error}");
        assert!(error.contains(r#"the value of key "d/mixed" is not UTF-8"#), "{error}");
    }
    let error = go(r#"{{ file "f" | toUpper }}"#).unwrap_err();
    assert!(error.contains(r#"the file "f" is not UTF-8"#), "{error}");
}

#[test]
fn the_text_of_a_template_is_kept() {
    let text = [b"\xef\xbb\xbf# Gr\xf6\xdfe {\xe4}\r\n", RESERVED.as_bytes(), b"\r\n\xff"].concat();
    for engine in [Engine::ConsulTemplate, confd(), Engine::Jinja] {
        let source = [&text[..], b"{{ 1 }}", &text[..]].concat();
        assert_eq!(render(engine, &source), Ok([&text[..], b"1", &text[..]].concat()));
    }
    let source = b"{{/* \xe4 */}}{{ `\xe4` }}";
    assert_eq!(render(Engine::ConsulTemplate, source), Ok(b"\xe4".to_vec()));
    let source = b"{# \xe4 #}\n{% if true %}\n \xe4\n{% endif %}\n{% raw %}{{\xe4}}{% endraw %}\n";
    assert_eq!(render(Engine::Jinja, source), Ok(b" \xe4\n{{\xe4}}\n".to_vec()));
    let error = render(Engine::Jinja, b"\xe4\n{% set a = '\xe4' %}").unwrap_err();
    assert!(error.starts_with("t:2: a tag or an expression is not UTF-8"), "{error}");
}

#[test]
fn jinja_writes_encodes_and_hashes_bytes() {
    let all = all_bytes();
    let cases: &[(&str, &[u8])] = &[
        (&crate::key_as_is("all"), &all),
        (r#"{{ key("all") | b64encode | b64decode }}"#, &all),
        (r#"{{ "" ~ m ~ key("d/reserved") }}"#, &[MIXED, RESERVED.as_bytes()].concat()),
        (r#"{{ m | length }} {{ m is string }} {{ m == file("f") }} {{ m == "" }}"#, {
            b"7 true true false"
        }),
        (r#"{{ "/w==" | b64decode | md5 }}"#, b"00594fd4f42ba43fc1ca0427a0576295"),
        (r#"{% if m %}{{ m | default("x") or "y" }}{% endif %}"#, MIXED),
        (r#"{{ ls("d")[0].value }}"#, MIXED),
        (r#"{{ explode("d").mixed }}"#, MIXED),
        ("{% set ns = namespace() %}{% set ns.m = m %}{{ ns.m }}", MIXED),
        (r#"{{ file("f") }}"#, MIXED),
        (r#"{{ plugin("tool") }}"#, MIXED),
        (r#"{% include "f" %}"#, MIXED),
    ];
    for (source, expected) in cases {
        assert_eq!(jinja(source), Ok(expected.to_vec()), "{source}");
    }
}

#[test]
fn any_other_use_in_jinja_names_the_key() {
    for source in [
        r#"{{ (m ~ "a") | sha256 }}"#,
        r#"{% set x = m ~ "a" %}"#,
        "{% set x %}{{ m }}{% endset %}{{ x }}",
        "{% macro f(x) %}{{ x }}{% endmacro %}{{ f(m) }}",
        "{{ m | upper }}",
        "{{ m | trim }}",
        "{{ m | urlencode }}",
        r#"{{ m.split(",") }}"#,
        "{{ m[1:] }}",
        r#"{% if "a" in m %}{% endif %}"#,
        "{% for c in m %}{% endfor %}",
        "{{ [m] }}",
        "{{ [m] | join }}",
        "{{ m | from_json }}",
        r#"{{ m | regex_replace("a", "b") }}"#,
        r#"{{ explode("d") | to_json }}"#,
        r#"{{ explode("d") | tojson }}"#,
        r#"{{ explode("d") | to_yaml }}"#,
        r#"{{ explode("d") | to_toml }}"#,
        r#"{{ plugin("tool", m) }}"#,
    ] {
        let error = jinja(source).expect_err(source);
        assert!(error.contains(r#"key "d/mixed" is not UTF-8"#), "{source}: {error}");
    }
    // A failure does not reach the next rendering of the thread.
    assert_eq!(jinja("a"), Ok(b"a".to_vec()));
}

#[test]
fn no_program_gets_the_placeholder_of_a_missing_key() {
    let mut world = World::new();
    // It panics at any argument.
    world.host = Arc::new(Latin1);
    for (engine, source) in [
        (Engine::ConsulTemplate, r#"{{ plugin "tool" (print "v=" (key "missing")) }}"#),
        (Engine::Jinja, r#"{{ plugin("tool", "v=" ~ key("missing")) }}"#),
    ] {
        let outcome = rendered(&world, source, &Syntax { engine, ..Syntax::default() }).outcome;
        assert!(matches!(outcome, Outcome::Waiting(_)), "{source}: {outcome:?}");
    }
}
