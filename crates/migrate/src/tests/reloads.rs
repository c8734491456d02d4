//! The commands of several templates.

use super::{Output, directory, migrate};

fn with_commands(commands: &[&str]) -> Output {
    let template = |(at, command)| {
        format!("template {{ contents = \"x\" destination = \"/{at}\" {command} }}\n")
    };
    let hcl: String = commands.iter().enumerate().map(template).collect();
    migrate(&directory(&[("a.hcl", &hcl)]), &["a.hcl"])
}

fn order_notes(output: &Output) -> usize {
    output.notes.iter().filter(|note| note.contains("one entry of `reloads`")).count()
}

#[test]
fn different_commands_get_one_note_about_their_order() {
    let [a, b, c] = [r#"command = "a""#, r#"command = "b""#, r#"command = "c""#];
    assert_eq!(order_notes(&with_commands(&[a, "", a])), 0);
    assert_eq!(order_notes(&with_commands(&[a, a, b, c])), 1);
    let resource =
        |name| format!("[template]\nsrc = \"t\"\ndest = \"/{name}\"\nreload_cmd = \"{name}\"\n");
    let confd = directory(&[
        ("confd/conf.d/a.toml", &resource("a")),
        ("confd/conf.d/b.toml", &resource("b")),
        ("confd/templates/t", "x"),
    ]);
    assert_eq!(order_notes(&migrate(&confd, &["confd"])), 1);
}

#[test]
fn equal_commands_get_their_longest_timeout() {
    for (timeout, longest) in [("5s", "30s"), ("60s", "1m"), ("0s", "365d")] {
        let second = format!(r#"exec {{ command = ["a"] timeout = "{timeout}" }}"#);
        let other = r#"command = "b" command_timeout = "45s""#;
        let output = with_commands(&[r#"command = "a""#, &second, other]);
        let reloads: Vec<&str> =
            output.lines.iter().filter_map(|line| line.strip_prefix("reload: ")).collect();
        let shared = format!(r#"{{ command: ["a"], timeout: "{longest}" }}"#);
        assert_eq!(reloads, [&*shared, &*shared, r#"{ command: ["b"], timeout: "45s" }"#]);
        assert_eq!(output.notes.iter().filter(|note| note.contains("longest")).count(), 1);
    }
}
