//! The user's text stays text, in values, keys and comments.

use serde_json::json;

use super::{directory, migrate};

const TEXTS: [&str; 24] = [
    "null",
    "~",
    "No",
    "inf",
    "0o17",
    "<<",
    "a: b # c",
    "- [a, {b}]",
    "*a &b !c %d @e `f` 'g' \"h\" \\",
    " a ",
    "a\nb",
    "a\nb\n",
    "a\nb\n\n",
    "\na\nb",
    " a\nb\n",
    "a\n\tb\n  c\n",
    "a \nb",
    "a\n\n\nb",
    "a\r\nb\r\n",
    "# a\n---\n...\n",
    "a\nrun: { once: true }\n",
    "a\u{85}node: b\u{2028}c\u{2029}d",
    "\u{feff}\u{fffe}\u{ffff}\u{7f}\u{1b}",
    "\u{a0}é\n🐟",
];

#[test]
fn text_arrives_unchanged() {
    for text in TEXTS {
        let settings = json!({
            "template": [{
                "contents": text,
                "destination": format!("/{text}"),
                "command": ["reload", text],
            }],
            "exec": { "command": ["app", text], "env": { "custom": [format!("{text}={text}")] } },
            text: 1,
        });
        let output = migrate(&directory(&[(&format!("d/a{text}"), &settings.to_string())]), &["d"]);
        assert_eq!(output.noted, [text]);
        assert_eq!(output.destinations(), [format!("/{text}")]);
        assert_eq!(output.config.templates[0].contents.as_deref(), Some(text));
        assert!(output.config.node.is_none(), "{text:?}");
        let run = output.config.run.unwrap();
        assert_eq!(run.command.unwrap().0, ["app", text]);
        assert_eq!(run.set_env.get(text).map(String::as_str), Some(text));
    }
}

#[test]
fn notes_do_not_repeat_secrets() {
    let hcl = "consul { token = \"s3cret\" }\nvault { token = \"s3cret\" }\ntoken = \"s3cret\"\n\
               exec { command = \"app\" env { custom = [\"s3cret\"] } }";
    let output = migrate(&directory(&[("a.hcl", hcl)]), &["a.hcl"]);
    assert_eq!(output.noted, ["consul", "exec.env.custom", "token", "vault"]);
    assert!(!output.notes.concat().contains("s3cret"), "{:?}", output.notes);
}
