//! Every file of a directory is translated or reported.

use std::os::unix::fs::symlink;

use super::{directory, migrate, translate};

fn block(destination: &str) -> String {
    format!("template {{ contents = \"x\" destination = \"{destination}\" }}")
}

fn resource(destination: &str) -> String {
    format!("[template]\nsrc = \"a.tmpl\"\ndest = \"{destination}\"\nkeys = [\"/\"]\n")
}

#[test]
fn all_files_of_consul_template_are_read_in_its_order() {
    let dir = directory(&[
        ("d/.hidden", &block("/1")),
        ("d/a/z.bak", &block("/2")),
        ("d/a.json", r#"{"template": [{"contents": "x", "destination": "/3"}]}"#),
        ("d/conf.d/b.hcl", &format!("\u{feff}{}", block("/4"))),
        ("d/empty", ""),
        ("elsewhere", &block("/5")),
        ("d/no-ending", &block("/6")),
        ("d/README", "These are the settings."),
    ]);
    symlink("../elsewhere", dir.path().join("d/link")).unwrap();
    symlink("nothing", dir.path().join("d/broken")).unwrap();
    symlink(".", dir.path().join("d/cycle")).unwrap();
    let output = migrate(&dir, &["d"]);
    assert_eq!(output.destinations(), ["/1", "/2", "/3", "/4", "/5", "/6"]);
    assert_eq!(output.noted, ["d/README", "d/broken", "d/cycle"]);
    assert_eq!(migrate(&dir, &["d/conf.d"]).destinations(), ["/4"]);
    assert_eq!(migrate(&dir, &["elsewhere", "d/a"]).destinations(), ["/5", "/2"]);
}

#[test]
fn confd_is_found_from_each_of_its_paths() {
    let dir = directory(&[
        ("c/confd.toml", "prefix = \"/prod\"\n"),
        ("c/conf.d/a.toml", &resource("/a")),
        ("c/conf.d/a.toml.bak", &resource("/old")),
        ("c/conf.d/empty.toml", ""),
        ("c/conf.d/sub/.btoml", &resource("/b")),
        ("alone/confd.toml", ""),
        ("c/stray.toml", &resource("/stray")),
        ("c/templates/a.tmpl", "x"),
    ]);
    let skipped = ["c/conf.d/a.toml.bak", "c/conf.d/empty.toml", "c/stray.toml"];
    let cases: [(&[&str], &[&str], &[&str]); 8] = [
        (&["alone/confd.toml"], &[], &["alone/conf.d"]),
        (&["c"], &["/a", "/b"], &skipped),
        (&["c/confd.toml"], &["/a", "/b"], &skipped[..2]),
        (&["c/conf.d"], &["/a", "/b"], &skipped[..2]),
        (&["c/conf.d/sub/"], &["/b"], &[]),
        (&["c/conf.d/a.toml"], &["/a"], &[]),
        (&["c/conf.d/sub/.btoml", "c/conf.d/a.toml"], &["/b", "/a"], &[]),
        (&["c/stray.toml"], &["/stray"], &[]),
    ];
    for (paths, destinations, noted) in cases {
        let output = migrate(&dir, paths);
        assert_eq!(output.destinations(), destinations, "{paths:?}");
        assert_eq!(output.noted, noted, "{paths:?}");
        for template in output.config.templates {
            assert_eq!(template.prefix.as_deref(), Some("/prod"), "{paths:?}");
            assert_eq!(template.source, Some(dir.path().join("c/templates/a.tmpl")), "{paths:?}");
        }
    }
}

#[test]
fn confdir_selects_the_resources() {
    let dir = directory(&[
        ("here/conf.d/a.toml", &resource("/here")),
        ("here/templates/a.tmpl", "x"),
        ("there/conf.d/a.toml", &resource("/there")),
        ("there/templates/a.tmpl", "x"),
    ]);
    for (confdir, path, destination, notes) in [
        ("here", "here", "/here", 0),
        ("there", "here", "/there", 1),
        ("there", "here/conf.d", "/here", 1),
        ("nowhere", "here", "/here", 1),
    ] {
        let text = format!("confdir = \"{}\"", dir.path().join(confdir).display());
        std::fs::write(dir.path().join("here/confd.toml"), text).unwrap();
        let output = migrate(&dir, &[path]);
        assert_eq!(output.destinations(), [destination], "{confdir} {path}");
        assert_eq!(output.noted, vec!["confdir"; notes], "{confdir} {path}");
    }
}

#[test]
fn errors_and_notes_name_the_file_and_line() {
    let dir = directory(&[
        ("d/a.hcl", "template {\n  source = \n"),
        ("a.toml", "a = \n"),
        ("docs/README", "No settings."),
        ("b.hcl", "\ntemplate {\n  contents = \"x\"\n  destination = \"/a\"\n  retries = 3\n}"),
    ]);
    for (path, expected) in [
        ("d", "d/a.hcl:3:"),
        ("a.toml", "a.toml: TOML parse error at line 1"),
        ("none.hcl", "none.hcl: No such file"),
        ("docs", "docs/README: skipped"),
    ] {
        let error = translate(&[dir.path().join(path)]).map(drop).unwrap_err();
        assert!(format!("{error:#}").contains(expected), "{error:#}");
    }
    assert_eq!(migrate(&dir, &["b.hcl"]).notes, ["b.hcl:5: template.retries: unknown setting"]);
}
