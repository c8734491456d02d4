//! Keys become variables unchanged, or a warning or an error names them.

use std::io::ErrorKind;
use std::process::Command as Process;

use bytes::Bytes;

use remora_model::{Applied, ClusterTime, NodeName};
use remora_state::{ClusterBootstrap, Command, KvCommand, Proposal, SnapshotScope};

use super::*;

fn state_with<K: AsRef<[u8]>, V: AsRef<[u8]>>(keys: &[(K, V)]) -> State {
    let bootstrap = Command::Bootstrap(ClusterBootstrap::unshared(NodeName::new("n1").unwrap()));
    let puts = keys.iter().map(|(key, value)| {
        let key = Bytes::copy_from_slice(key.as_ref());
        let value = Bytes::copy_from_slice(value.as_ref());
        Command::Kv(KvCommand::Set { key, value, flags: 0, cas: None })
    });
    let mut state = State::new(SnapshotScope::Server);
    for (index, command) in (1..).zip(std::iter::once(bootstrap).chain(puts)) {
        let proposal = Proposal { stamp: ClusterTime(index), command };
        let (_, changes) = state.apply(Applied { term: 1, index }, &proposal);
        state.apply_changes(&changes);
    }
    state
}

fn read(state: &State, prefixes: &[&str], names: EnvNames) -> Result<KeyVariables, EnvError> {
    let prefixes: Vec<String> = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
    variables(state, &prefixes, names)
}

fn text(result: &KeyVariables) -> String {
    let line =
        |(name, value): (&OsString, &OsString)| format!("{}={}", name.display(), value.display());
    result.variables.iter().map(line).collect::<Vec<_>>().join(" ")
}

fn start_true(environment: &Variables) -> Result<(), ErrorKind> {
    let status = Process::new("/bin/true").env_clear().envs(environment).status();
    status.map(drop).map_err(|error| error.kind())
}

#[test]
fn every_spelling_of_a_prefix_is_the_same_watched_folder() {
    let relative = ["a/b", "a/b/", "a//b", "a/b//"];
    let absolute = ["/a/b", "/a/b/", "//a//b//"];
    for (root, prefixes) in [("", &relative[..]), ("", &absolute[..]), ("/", &absolute[..])] {
        let keys = ["a/b/x", "a/b/sub/y", "a/b/home/", "a/b", "a/b2/x", "a/b-admin/password"];
        let state = state_with(&keys.map(|key| (format!("{root}{key}"), "v")));
        for prefix in prefixes {
            let result = read(&state, &[*prefix], EnvNames::Shell).unwrap();
            assert_eq!(text(&result), "SUB_Y=v X=v", "{prefix} on {root}a/b/");
            let folder = Topic::Prefix(Bytes::from(format!("{root}a/b/")));
            assert!(topics(&[(*prefix).to_owned()]).any(|topic| topic == folder), "{prefix}");
        }
    }
}

#[test]
fn the_later_prefix_wins_and_then_the_spelling_as_written() {
    let state =
        state_with(&[("/a/x", "1"), ("a/x", "2"), ("a/y", "3"), ("a/z", "4"), ("b/Z", "5")]);
    let result = read(&state, &["/a/", "b"], EnvNames::Shell).unwrap();
    assert_eq!(text(&result), "X=1 Y=3 Z=5");
    assert_eq!(result.warnings, [EnvWarning::Shadowed("a/x".to_owned())]);
}

#[test]
fn names_follow_their_mode() {
    let modes = ["shell", "upcase", "sanitize", "keep"].map(|mode| mode.parse::<EnvNames>());
    for (key, expected) in [
        ("no_proxy", ["NO_PROXY", "NO_PROXY", "no_proxy", "no_proxy"]),
        ("db/a.b-c", ["DB_A_B_C", "DB/A.B-C", "db_a_b_c", "db/a.b-c"]),
        ("/mode", ["MODE", "MODE", "mode", "mode"]),
        ("2fa", ["_2FA", "2FA", "2fa", "2fa"]),
        ("größe", ["GR__E", "GRÖßE", "gr__e", "größe"]),
        ("a=b", ["A_B", "", "a_b", ""]),
        ("a\0b", ["A_B", "", "a_b", ""]),
    ] {
        let names = modes.clone().map(|mode| mode.unwrap().variable_name(key.as_bytes()));
        assert_eq!(names.map(Option::unwrap_or_default), expected.map(OsString::from), "{key}");
    }
    assert!("upper".parse::<EnvNames>().is_err());
}

#[test]
fn bytes_that_are_not_utf8_arrive_unchanged() {
    let value: Vec<u8> = (1..=255).collect();
    let result = read(&state_with(&[(b"a/x\xe9", &value)]), &["a"], EnvNames::Upcase).unwrap();
    let name = OsString::from_vec(b"X\xe9".to_vec());
    assert_eq!(result.variables, Variables::from([(name, OsString::from_vec(value))]));
    assert!(result.warnings.is_empty());
}

#[test]
fn each_key_that_is_left_out_is_named() {
    let state = state_with(&[
        ("a/Host", "1"),
        ("a/host", "2"),
        ("a/home/", ""),
        ("a/k=v", "3"),
        ("a/nul", "4\0"),
        ("a/path/", "5"),
    ]);
    let result = read(&state, &["a", "none"], EnvNames::Upcase).unwrap();
    assert_eq!(text(&result), "HOST=2");
    let expected = [
        EnvWarning::Folder("a/path/".into()),
        EnvWarning::Collision { lost: "a/Host".into(), kept: "a/host".into(), name: "HOST".into() },
        EnvWarning::InvalidName("a/k=v".into()),
        EnvWarning::NulInValue("a/nul".into()),
        EnvWarning::NoKeys("none/".into()),
    ];
    assert_eq!(result.warnings, expected);
}

#[test]
fn the_largest_variable_starts_and_one_more_byte_names_the_key() {
    let fits = "v".repeat(MAX_VARIABLE - "X=\0".len());
    let state = state_with(&[("fits/x", fits.clone()), ("over/x", format!("{fits}v"))]);
    let error = EnvError::VariableTooLarge { key: "over/x".into(), size: MAX_VARIABLE + 1 };
    assert_eq!(read(&state, &["fits", "over"], EnvNames::Shell).unwrap_err(), error);
    let replaced = read(&state, &["over", "fits"], EnvNames::Shell).unwrap();
    assert_eq!(start_true(&replaced.variables), Ok(()));
}

#[test]
fn the_total_is_refused_where_the_kernel_refuses_it() {
    let state = state_with(&[("a/s", "1"), ("a/l", "1234"), ("a/m", "123"), ("a/n", "12")]);
    let result = read(&state, &["a"], EnvNames::Shell).unwrap();
    let argv = ["/bin/true".to_owned()];
    let mut environment = result.variables.clone();
    let error = loop {
        let mut larger = environment.clone();
        larger.insert(format!("V{}", larger.len()).into(), "v".repeat(50_000).into());
        match result.check_size(&argv, &larger, exec_limit()) {
            Ok(()) => environment = larger,
            Err(error) => break error,
        }
    };
    assert!(error.to_string().ends_with(r#"["a/l", "a/m", "a/n"]"#), "{error}");
    assert_eq!(start_true(&environment), Ok(()));
    environment.insert("LAST".into(), "v".repeat(50_100 + PROGRAM_PATHS).into());
    assert_eq!(start_true(&environment), Err(ErrorKind::ArgumentListTooLong));
}

#[test]
fn only_a_variable_that_has_two_values_in_the_end_is_ambiguous() {
    let state = state_with(&[
        ("differ/db-host", "a"),
        ("differ/db_host", "b"),
        ("agree/db-host", "a"),
        ("agree/db_host", "a"),
        ("single/db-host", "c"),
    ]);
    let check = |prefixes: &[&str], names: EnvNames, set_env: &[(&str, &str)]| {
        let set_env = set_env.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
        read(&state, prefixes, names).unwrap().check_unambiguous(&set_env.collect())
    };
    let error = check(&["single", "differ"], EnvNames::Shell, &[]).unwrap_err().to_string();
    assert!(error.contains("differ/db-host") && error.contains("differ/db_host"), "{error}");
    assert_eq!(check(&["differ"], EnvNames::Keep, &[]), Ok(()));
    assert_eq!(check(&["differ"], EnvNames::Shell, &[("DB_HOST", "d")]), Ok(()));
    assert_eq!(check(&["differ", "single"], EnvNames::Shell, &[]), Ok(()));
    assert_eq!(check(&["single", "agree"], EnvNames::Shell, &[]), Ok(()));
}
