//! Tests of `remora migrate` with typical configs.

use std::fs;
use std::path::Path;

use remora_access::hcl::Value;

use super::consul_template::mode;
use super::settings::Block;
use super::translate;

/// Returns the config, and the notes.
fn migrated(files: &[(&str, &str)], path: &str) -> (String, Vec<String>) {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let file = dir.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }
    let migrated = translate(&[dir.path().join(path)]).unwrap();
    let shown = format!("{}/", dir.path().display());
    let yaml = migrated.to_yaml().replace(&shown, "");
    let note = |note: &super::settings::Note| {
        format!("{}: {}", note.place, note.reason).replace(&shown, "")
    };
    (yaml, migrated.notes.iter().map(note).collect())
}

/// Returns the config without its comments.
fn config(files: &[(&str, &str)], path: &str) -> String {
    let (yaml, _) = migrated(files, path);
    let lines = yaml.lines().filter(|line| !line.starts_with('#'));
    let lines: String = lines.map(|line| format!("{line}\n")).collect();
    lines.strip_prefix("data_dir: /var/lib/remora\n").unwrap().to_owned()
}

const HAPROXY: &str = r#"
consul {
  address = "127.0.0.1:8500"
  retry { enabled = true attempts = 12 }
}
log_level = "warn"
wait { min = "5s" max = "10s" }

template {
  source      = "/etc/haproxy/haproxy.cfg.ctmpl"
  destination = "/etc/haproxy/haproxy.cfg"
  create_dest_dirs = true
  perms       = 0644
  user        = "haproxy"
  group       = "haproxy"
  backup      = true
  command     = "systemctl reload haproxy"
  command_timeout = "60s"
}

template {
  contents = <<EOH
{{ range service "web" }}
{{ .Address }}{{ end }}
EOH
  destination = "/etc/web.list"
  command = "test -f /run/x && kill -HUP $(cat /run/x)"
  left_delimiter = "[["
  wait = "2s"
  error_on_missing_key = true
}
"#;

#[test]
fn blocks_of_consul_template_become_templates() {
    let expected = r#"templates:
  - source: /etc/haproxy/haproxy.cfg.ctmpl
    engine: consul-template
    destination: /etc/haproxy/haproxy.cfg
    mode: "0644"
    owner: haproxy
    group: haproxy
    backup: true
    reload: { command: ["systemctl", "reload", "haproxy"], timeout: "60s" }
    wait: { min: "5s", max: "10s" }
  - contents: |
      {{ range service "web" }}
      {{ .Address }}{{ end }}
    engine: consul-template
    left_delimiter: "[["
    destination: /etc/web.list
    reload: ["sh", "-c", "test -f /run/x && kill -HUP $(cat /run/x)"]
    wait: { min: "2s", max: "8s" }
"#;
    assert_eq!(config(&[("a.hcl", HAPROXY)], "a.hcl"), expected);
    let (_, notes) = migrated(&[("a.hcl", HAPROXY)], "a.hcl");
    let starts =
        ["a.hcl:30: template.error_on_missing_key: ", "a.hcl:2: consul: ", "a.hcl:6: log_"];
    assert_eq!(notes.len(), starts.len(), "{notes:?}");
    for (note, start) in notes.iter().zip(starts) {
        assert!(note.starts_with(start), "{note}");
    }
}

#[test]
fn json_and_directories_are_read_as_consul_template_does() {
    let files = [
        ("d/20.json", r#"{"template": [{"source": "a", "destination": "/a", "perms": 384}]}"#),
        ("d/10.hcl", "default_left_delimiter = \"<<\"\ntemplates_dir = \"/x\"\n"),
        (
            "d/sub/30.hcl",
            "template { source = \"b\" destination = \"/b\" command = [\"b\", \"c d\"] }",
        ),
        ("d/README", "no settings"),
    ];
    let expected = "templates:\n  - source: a\n    engine: consul-template\n    \
                    left_delimiter: \"<<\"\n    destination: /a\n    mode: \"0600\"\n  - source: b\n    \
                    engine: consul-template\n    left_delimiter: \"<<\"\n    destination: /b\n    \
                    reload: [\"b\", \"c d\"]\n";
    assert_eq!(config(&files, "d"), expected);
    let (yaml, notes) = migrated(&files, "d");
    assert_eq!(notes, ["d/10.hcl:2: templates_dir: unknown setting"]);
    assert!(yaml.contains("\n# Not taken over:\n# * d/10.hcl:2: templates_dir: unknown setting\n"));
}

#[test]
fn a_program_of_consul_template_runs_beside_the_agent() {
    let exec = "exec {\n command = \"/bin/app -x\"\n reload_signal = \"SIGUSR1\"\n kill_timeout = \"2s\"\n \
                env { pristine = true custom = [\"A=b c\"] }\n}";
    let expected = "run:\n  command: [\"env\", \"A=b c\", \"/bin/app\", \"-x\"]\n  clean_env: true\n  \
                    on_change: SIGUSR1\n  stop_signal: SIGINT\n  grace: \"2s\"\n";
    assert_eq!(config(&[("a.hcl", exec)], "a.hcl"), expected);
}

#[test]
fn resources_of_confd_become_templates() {
    let files = [
        (
            "confd.toml",
            "backend = \"etcdv3\"\nnodes = [\"http://127.0.0.1:2379\"]\nprefix = \"/prod\"\n",
        ),
        (
            "conf.d/nginx.toml",
            "[template]\nsrc = \"nginx.tmpl\"\ndest = \"/etc/nginx/nginx.conf\"\nkeys = [\"/web\"]\n\
             owner = \"www-data\"\nmode = \"0644\"\ncheck_cmd = \"nginx -t -c {{.src}}\"\n\
             reload_cmd = \"nginx -s reload\"\nretries = 3\n",
        ),
    ];
    let expected = r#"templates:
  - source: templates/nginx.tmpl
    engine: confd
    prefix: /prod
    destination: /etc/nginx/nginx.conf
    mode: "0644"
    owner: www-data
    check: ["nginx", "-t", "-c", "{staged}"]
    reload: ["nginx", "-s", "reload"]
"#;
    for path in ["", "confd.toml", "conf.d/nginx.toml"] {
        assert_eq!(config(&files, path), expected, "{path}");
    }
    let (_, notes) = migrated(&files, "");
    assert_eq!(notes[2], "conf.d/nginx.toml:9: template.retries: unknown setting");
}

#[test]
fn prefixes_of_envconsul_become_variables() {
    let text = "prefix { path = \"config/app\" }\nupcase = true\nsanitize = true\n\
                exec { command = [\"app\", \"x\"] splay = \"5s\" }";
    let expected = "run:\n  command: [\"app\", \"x\"]\n  on_change: restart\n  splay: \"5s\"\n  \
                    stop_signal: SIGINT\n  grace: \"30s\"\n  env: [\"config/app/\"]\n";
    assert_eq!(config(&[("a.hcl", text)], "a.hcl"), expected);
}

#[test]
fn exec_blocks_of_several_files_are_merged() {
    let first = "pristine = true\nprefix { path = \"app\" }\n\
                 exec { command = \"app\" kill_timeout = \"2s\" splay = \"1s\" }";
    let second = "exec { splay = \"5s\" env { pristine = true } }";
    let expected = "run:\n  command: [\"app\"]\n  clean_env: true\n  on_change: restart\n  \
                    splay: \"5s\"\n  stop_signal: SIGINT\n  grace: \"2s\"\n  env: [\"app/\"]\n";
    assert_eq!(config(&[("d/1.hcl", first), ("d/2.hcl", second)], "d"), expected);
}

#[test]
fn modes_are_octal_in_hcl_and_decimal_in_json() {
    let text = |text: &str| Value::Text(text.to_owned());
    let word = |text: &str| Value::Other(text.to_owned());
    for (given, expected) in [
        (text("0644"), Some("0644")),
        (text("644"), Some("0644")),
        (word("0600"), Some("0600")),
        (word("384"), Some("0600")),
        (text("rw"), None),
        (word("99999"), None),
    ] {
        assert_eq!(mode(&given).as_deref(), expected, "{given:?}");
    }
}

#[test]
fn errors_name_the_file_and_line() {
    let error = Block::from_hcl("a.hcl", "template {\n  source = \n").map(|_| ()).unwrap_err();
    assert!(error.to_string().starts_with("a.hcl:3:"), "{error}");
    let error = Block::from_toml("a.toml", "a = \n").map(|_| ()).unwrap_err();
    assert!(format!("{error:#}").contains("a.toml: TOML parse error at line 1"), "{error:#}");
    let error = translate(&[Path::new("/nothing/here.hcl").to_owned()]).unwrap_err();
    assert!(error.to_string().contains("cannot read /nothing/here.hcl"));
}
