use super::*;
use crate::cli::help::command_tree;

/// Translates a line whose words are separated by spaces. `~` is a space within a word.
fn translated(line: &str) -> Result<Vec<OsString>, Unsupported> {
    translate(&command_tree(), words(line))
}

fn words(line: &str) -> Vec<OsString> {
    ["remora"]
        .into_iter()
        .chain(line.split(' '))
        .map(|word| word.replace('~', " ").into())
        .collect()
}

#[test]
fn consuls_command_lines_become_valid_ones() {
    for (consul, remora) in [
        ("info -http-addr=a:1", "status --http-addr=a:1"),
        ("catalog nodes -token -stale -stale", "members --token=-stale"),
        ("operator raft list-peers -format json", "servers --json"),
        ("services register -name=web -port 80 -tag=a", "register --name=web --port=80 --tag=a"),
        ("services register a.hcl b.json", "register a.hcl b.json"),
        ("services deregister -id=web", "deregister --id=web"),
        ("services deregister web.hcl", "deregister --file=web.hcl"),
        ("kv get -recurse=true -keys=false app", "kv get --recurse app"),
        ("kv put -cas -modify-index=7 a -cas", "kv put --cas=7 a -cas"),
        ("kv delete -modify-index 7 -cas a", "kv delete --cas=7 a"),
        ("agent -server -config-file=a.yaml", "agent --role=server --config=a.yaml"),
        ("agent -config a.yaml", "agent --config=a.yaml"),
        ("agent -dev -log-level=warn", "dev --log=warn"),
        ("lock -n=2 -timeout=0s job ls -n -token x", "lock --slots=2 job -- ls -n -token x"),
        ("lock -try 5s job echo~a", "lock --timeout=5s job -- sh -c echo~a"),
        ("acl token read -id=1", "acl token read --accessor-id=1"),
    ] {
        assert_eq!(translated(consul), Ok(words(remora)), "{consul}");
        if let Err(error) = command_tree().try_get_matches_from(words(remora)) {
            panic!("{remora}: {error}");
        }
    }
}

#[test]
fn remoras_own_lines_and_all_values_are_unchanged() {
    for line in [
        "services register",
        "services deregister --json",
        "kv put a -http-addr=b",
        "kv put a --stale",
        "kv put --cas 0 a -5",
        "kv put a --json b",
        "kv get -- -recurse",
        "agent -cremora.yaml",
        "agent -c -server",
        "register -f -",
        "maint --enable --reason=-stale",
        "lock --timeout 0 job -- consul info -http-addr=a",
        "lock my job -- ls -token",
        "run ls -config",
        "ready --wait --http-addr a",
        "tied --keeper=1 --leases -1,2",
    ] {
        assert_eq!(translated(line), Ok(words(line)), "{line}");
    }
}

#[test]
fn what_remora_lacks_is_answered_with_its_alternative() {
    for (line, advice) in [
        ("join 10.0.0.1", "remora agent --join"),
        ("operator raft remove-peer -id=1", "remora servers remove"),
        ("watch -type=key -key=a", "remora kv watch"),
        ("kv put -cas a b", "-modify-index"),
        ("kv delete -cas=false -modify-index=1 a", "--cas N"),
        ("members -wan", "links"),
        ("agent -client=0.0.0.0", "--http"),
    ] {
        let message = translated(line).expect_err(line).to_string();
        assert!(message.contains(advice), "{line}: {message}");
    }
    // clap would read `-h`, print the help and succeed.
    assert_eq!(translated("members -http-adr=a"), Ok(words("members --http-adr=a")));
}

#[test]
fn the_tables_refer_to_existing_commands_and_flags() {
    let root = command_tree();
    let find = |path: &str| path.split(' ').try_fold(&root, |at, name| at.find_subcommand(name));
    for (_, remora, _) in COMMANDS {
        assert!(find(remora).is_some(), "{remora}");
    }
    for (consul, _) in UNSUPPORTED_COMMANDS {
        assert!(find(consul).is_none(), "{consul} exists");
    }
    for (path, _, rewrite) in FLAGS {
        let is_general = [table::CLIENTS, table::WITH_JSON].contains(path);
        let command = find(if is_general { "members" } else { path }).expect(path);
        if let Rewrite::Rename(name) = rewrite {
            assert!(command.get_arguments().any(|arg| arg.get_long() == Some(name)), "{name}");
        }
    }
}
