use std::result::Result;

use serde_json::{Value, json};

use super::flags::Handling;
use super::*;

/// The flags of etcd 3.4, 3.5 and 3.6.
const KNOWN_FLAGS: &str = include_str!("known_flags.txt");
const TLS: &str = "--listen-client-urls=https://0.0.0.0:1 --cert-file=c --key-file=k";

struct FakeHost;

impl Host for FakeHost {
    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        if name == "a" { vec![[127, 0, 1, 1].into(), [10, 0, 0, 1].into()] } else { Vec::new() }
    }

    fn default_data_dir(&self, name: &str) -> PathBuf {
        format!("{name}.etcd").into()
    }
}

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

/// Parses a line as a shell does: variables, then arguments.
fn parse(line: &str) -> anyhow::Result<Settings> {
    let words = words(line);
    let count = words.iter().take_while(|word| word.starts_with(char::is_uppercase)).count();
    let pairs = words[..count].iter().map(|word| word.split_once('=').unwrap());
    let variables = pairs.map(|(name, value)| (name.into(), value.into())).collect();
    let variables = settings::read_file_variables(variables, |path| Ok(format!("in-{path}")))?;
    Settings::from_arguments(&words[count..])?.with_variables(&variables)
}

fn translated(line: &str) -> Result<Translation, String> {
    let translation = parse(line).and_then(|settings| translate::translate(&settings, &FakeHost));
    translation.map_err(|error| format!("{error:#}"))
}

#[test]
fn every_flag_of_etcd_is_translated_or_named() {
    for name in KNOWN_FLAGS.split_whitespace() {
        let flag = flags::find(name).unwrap_or_else(|| panic!("--{name} is unknown"));
        let value = if flag.neutral == "true" { "0" } else { "1" };
        let outcome = translated(&format!("--{name}={value}"));
        let named = format!("--{}", flag.name);
        match flag.handling {
            Handling::Translated => {}
            Handling::Ignored => assert_eq!(outcome.unwrap().ignored, [named.as_str()]),
            Handling::Warned(why) => {
                assert_eq!(outcome.unwrap().warnings, [format!("{named} has no effect: {why}")]);
            }
            Handling::Refused(why) => {
                assert_eq!(outcome.err(), Some(format!("{named} is not supported: {why}")));
            }
        }
        let topics = ["cert", "tls", "auth", "key", "crl", "-ca", "cors", "host", "pass", "cipher"];
        if topics.iter().any(|topic| name.contains(topic)) && !name.contains("catchup") {
            assert_ne!(flag.handling, Handling::Ignored, "--{name} is about security");
            let is_silent = translated(&format!("{named}=1")).is_ok_and(|t| t.warnings.is_empty());
            assert!(!is_silent, "--{name}");
        }
    }
}

#[test]
fn settings_become_a_valid_config() {
    let three = "--name a --listen-peer-urls http://0.0.0.0:1 \
                 --initial-cluster a=http://a:1,b=https://b:1,c=http://c:1";
    let existing = format!("{three} --initial-cluster-state existing");
    let with_ca = format!("{TLS} --trusted-ca-file ca --client-crl-file crl");
    for (line, pointer, expected) in [
        ("", "/data_dir", json!("default.etcd")),
        ("", "/http/listen", json!(["http://127.0.0.1:2379"])),
        (
            "--listen-metrics-urls http://0.0.0.0:2381",
            "/http/metrics_listen",
            json!(["http://0.0.0.0:2381"]),
        ),
        ("", "/http/insecure", json!(false)),
        ("", "/http/block", json!(["/v1/"])),
        ("", "/cluster/bind", json!("127.0.0.1:2380")),
        ("-name a --data-dir=/d", "/data_dir", json!("/d")),
        ("ETCD_NAME=a --name b", "/node", json!("b")),
        ("ETCD_NAME= ETCD_VERSION=3.5 ETCD_PORT=tcp://10.0.0.1:2379", "/node", json!("default")),
        ("ETCD_NAME_FILE=f", "/node", json!("in-f")),
        ("ALLOW_NONE_AUTHENTICATION=yes", "/http/listen", json!(["http://0.0.0.0:2379"])),
        ("ETCD_ROOT_PASSWORD_FILE=f", "/data_dir", json!("/bitnami/etcd/data")),
        ("ETCD_ROOT_PASSWORD=p --name a", "/http/insecure", json!(false)),
        ("-listen-client-urls http://[::]:1/,unix:///s", "/http/insecure", json!(true)),
        ("-listen-client-http-urls http://[::1]:1", "/http/listen/1", json!("http://[::1]:1")),
        ("-advertise-client-urls=http://etcd:1", "/http/advertise", json!(["http://etcd:1"])),
        (TLS, "/http/insecure", json!(false)),
        (&with_ca, "/http/tls/client_ca", json!("ca")),
        (&with_ca, "/http/tls/client_crl", json!("crl")),
        ("--quota-backend-bytes 99999999999", "/limits/quota", json!("8589934592")),
        ("--quota-backend-bytes 0", "/limits", json!({})),
        ("--max-request-bytes 4096", "/limits/request", json!("4096")),
        ("--max-txn-ops 1000", "/limits/txn_ops", json!(1000)),
        ("--auto-compaction-retention 2", "/limits/history", json!("7200s")),
        ("--auto-compaction-retention 1h5m", "/limits/history", json!("3900s")),
        ("--auto-compaction-retention 9 --auto-compaction-mode revision", "/limits", json!({})),
        (three, "/cluster/join", json!(["b:1", "c:1"])),
        (three, "/cluster/expect", json!(3)),
        (three, "/cluster/advertise", json!("10.0.0.1:1")),
        (&existing, "/cluster/expect", Value::Null),
        ("--initial-advertise-peer-urls http://0.0.0.0:1", "/cluster/advertise", Value::Null),
    ] {
        let found = translated(line).unwrap_or_else(|error| panic!("{line}: {error}")).config;
        assert_eq!(found.pointer(pointer).unwrap_or(&Value::Null), &expected, "{line}");
        remora_config::parse(Path::new(line), &found.to_string()).unwrap();
    }
}

#[test]
fn invalid_and_weakened_settings_are_refused() {
    for (line, expected) in [
        ("ETCD_CA_FILE=ca", "--trusted-ca-file"),
        ("--nmae a", "no flag --nmae"),
        ("--name", "needs a value"),
        ("--client-cert-auth false", "--flag=false"),
        ("ETCD_CLIENT_CERT_AUTH=yes", "neither true nor false"),
        ("ALLOW_NONE_AUTHENTICATION=no", "set ETCD_ROOT_PASSWORD"),
        ("ETCD_START_FROM_SNAPSHOT=yes", "remora snapshot restore"),
        ("ETCD_DISASTER_RECOVERY=yes", "no client reaches the empty store"),
        ("--listen-client-urls http://etcd:1", "IP address or localhost"),
        ("--listen-client-urls https://0.0.0.0:1 --auto-tls", "needs --cert-file"),
        (&format!("{TLS} --client-cert-auth"), "needs --trusted-ca-file"),
        (&format!("{TLS} --tls-min-version TLS1.3"), "cannot be disabled"),
        (&format!("{TLS} --cipher-suites TLS_AES_128_GCM_SHA256"), "cannot disable"),
        ("--listen-client-urls unix://localhost:0", "--listen-client-urls: \"unix://localhost:0"),
        ("--listen-client-http-urls unix://s", "--listen-client-http-urls: "),
        ("--listen-client-http-urls http://etcd:1", "--listen-client-http-urls: "),
        ("--auth-token jwt,ttl=1m", "shorter lifetime"),
        ("--initial-cluster a=http://a:1", "no member \"default\""),
    ] {
        let error = translated(line).err().unwrap_or_default();
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn an_invalid_translation_names_the_flag_and_no_position() {
    let error =
        remora_config::parse(Path::new("flags"), r#"{"limits": {"txn_ops": "x"}}"#).err().unwrap();
    let message = translate::blame_flag(error).to_string();
    assert!(message.starts_with("--max-txn-ops: "), "{message}");
}

#[test]
fn the_data_of_etcd_is_restored_where_no_client_reaches_it() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("member")).unwrap();
    let message = check_data_dir(dir.path()).unwrap_err().to_string();
    let steps =
        ["http://127.0.0.1:22379 as its only", "--http-addr 127.0.0.1:22379", "usual client URLs"];
    assert!(steps.map(|step| message.find(step).unwrap()).is_sorted(), "{message}");
}

#[test]
fn a_config_file_replaces_flags_and_variables() {
    let text = "name: a\nproxy: off\ndiscovery:\nlisten-client-urls: https://0.0.0.0:1\nodd: 1\n\
                client-transport-security: { cert-file: c, key-file: k, trusted-ca-file: ca }\n\
                peer-transport-security: { cert-file: p, allowed-cn: [x] }\n";
    let file = parse_as(Path::new("etcd.yaml"), text).unwrap();
    let settings = parse("ETCD_DATA_DIR=/d --name b").unwrap().replace_by_file(&file).unwrap();
    let translation = translate::translate(&settings, &FakeHost).unwrap();
    assert_eq!(translation.data_dir, Path::new("a.etcd"));
    assert_eq!(translation.config["http"]["tls"]["cert"], "c");
    assert_eq!(translation.ignored, ["--proxy", "odd"]);
    assert_eq!(translation.warnings.len(), 3, "{:?}", translation.warnings);
}

#[test]
fn the_command_lines_of_containers_start_etcd() {
    for (line, has_only_variables, expected) in [
        ("/usr/local/bin/etcd", false, Some("")),
        ("/remora etcd -name a", false, Some("-name a")),
        ("/remora /usr/local/bin/etcd --name=a", false, Some("--name=a")),
        ("/remora --name=a", false, Some("--name=a")),
        ("/remora agent -c /etc/remora.yaml", true, Some("")),
        ("/remora agent -c /etc/remora.yaml", false, None),
        ("/remora --version", true, None),
        ("/remora import etcd", true, None),
    ] {
        let line = words(line);
        let found = invocation::find_arguments(&line, || has_only_variables);
        assert_eq!(found.map(|words| words.join(" ")).as_deref(), expected, "{line:?}");
    }
    assert!(!settings::is_setting("ETCD_PORT") && !settings::is_setting("ETCD_SERVICE_HOST"));
}
