//! `templates:` and `files:` changed by a config reload.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use remora_lifecycle::{Gate, Level};

use super::{World, until};
use crate::{Config, PrefixSpec, ShrinkLimit, TemplateSource, TemplateSpec};

fn config(templates: Vec<TemplateSpec>, files: Vec<PrefixSpec>) -> Config {
    Config { templates, files, ..Config::default() }
}

#[tokio::test]
async fn templates_and_prefixes_come_change_and_go() {
    let world = World::new();
    world.put("k", "1").await;
    world.put("conf/a", "1").await;
    let kept = world.template("kept {{ key(\"k\") }}", "kept");
    let old = world.template("old {{ key(\"k\") }}", "changed");
    let gone = world.template("gone {{ key(\"k\") }}", "gone");
    let mut files = world.start(vec![kept.clone(), old, gone], vec![world.prefix("conf", "d")]);
    world.rendered().await;

    let new = world.template("new {{ key(\"k\") }}", "changed");
    let added = world.template("added {{ key(\"k\") }}", "added");
    let wanted = config(vec![kept, new, added], vec![world.prefix("conf", "e")]);
    files.update(&wanted).await.expect("taken in");
    until("the changed template is used", || world.read("changed") == "new 1").await;
    until("a new one starts", || world.read("added") == "added 1").await;
    until("a new prefix starts", || world.read("e/a") == "1").await;
    assert_eq!(world.status("gone"), (Level::Ok, String::new()), "nothing is said of it any more");

    world.put("k", "2").await;
    world.put("conf/a", "2").await;
    until("the others go on", || world.read("kept") == "kept 2" && world.read("e/a") == "2").await;
    until("with the new template", || world.read("changed") == "new 2").await;
    assert_eq!((world.read("gone"), world.read("d/a")), ("gone 1".into(), "1".into()));
}

#[tokio::test]
async fn an_edited_source_is_reloaded() {
    let world = World::new();
    world.write("t.j2", "one");
    let mut template = world.template("", "out");
    template.source = TemplateSource::Path(world.path("t.j2"));
    let mut files = world.start(vec![template.clone()], vec![]);
    world.rendered().await;
    world.write("t.j2", "two");
    files.update(&config(vec![template], vec![])).await.expect("taken in");
    until("the new text is there", || world.read("out") == "two").await;
}

#[tokio::test]
async fn a_configuration_that_is_wrong_changes_nothing() {
    let world = World::new();
    world.put("k", "1").await;
    let template = world.template("{{ key(\"k\") }}", "out");
    let mut files = world.start(vec![template.clone()], vec![]);
    world.rendered().await;
    let broken = config(vec![template, world.template("{{ broken", "other")], vec![]);
    let error = files.update(&broken).await.expect_err("it is refused").to_string();
    assert!(error.contains("syntax error"), "{error}");
    world.put("k", "2").await;
    until("the old one goes on", || world.read("out") == "2").await;
}

#[tokio::test]
async fn a_waiting_template_can_be_removed() {
    let world = World::new();
    let waits = world.template("{{ key(\"none\") }}", "out");
    let mut files = world.start(vec![waits, world.template("text", "other")], vec![]);
    until("the other is written", || world.read("other") == "text").await;
    assert!(!world.context.readiness_gates.is_open(Gate::Rendered));
    files.update(&config(vec![world.template("text", "other")], vec![])).await.expect("taken in");
    world.rendered().await;
}

#[tokio::test]
async fn a_changed_reload_command_replaces_the_old_one() {
    let world = World::new();
    world.put("k", "1").await;
    let mut template = world.template("{{ key(\"k\") }}", "out");
    template.reload = Some(world.logs_into("old"));
    let mut files = world.start(vec![template.clone()], vec![]);
    until("the first reload", || world.lines_of("old") == 1).await;
    template.reload = Some(world.logs_into("new"));
    files.update(&config(vec![template], vec![])).await.expect("taken in");
    world.put("k", "2").await;
    until("the new one runs", || world.lines_of("new") == 1).await;
    assert_eq!(world.lines_of("old"), 1);
}

#[tokio::test]
async fn files_stay_unchanged_while_the_agent_deregisters() {
    let world = World::new();
    world.put("k", "1").await;
    world.put("conf/a", "1").await;
    let template = world.template("{{ key(\"k\") }}", "out");
    world.start(vec![template], vec![world.prefix("conf", "d")]);
    world.rendered().await;
    world.context.readiness_gates.open(Gate::Withdrawing);
    world.put("k", "2").await;
    world.delete("conf/a").await;
    // Another agent writes the change, which shows that it has arrived.
    let other = World { context: super::context(), cluster: world.cluster.clone(), ..World::new() };
    other.start(vec![world.template("{{ key(\"k\") }}", "witness")], vec![]);
    until("the witness has it", || world.read("witness") == "2").await;
    assert_eq!((world.read("out"), world.read("d/a")), ("1".into(), "1".into()));
    world.context.readiness_gates.close(Gate::Withdrawing);
    until("it is made up for", || world.read("out") == "2" && !world.path("d/a").exists()).await;
}

#[tokio::test]
async fn what_was_written_before_the_stop_is_reloaded() {
    let mut world = World::new();
    world.put("k", "1").await;
    // The reload waits for the other file with the same command, which is about to be written.
    let [first, mut second] = ["first", "second"].map(|name| {
        let mut template = world.template("{{ key(\"k\") }}", name);
        template.reload = Some(world.logs_into("log"));
        template
    });
    second.check = Some(super::shell("sleep 60"));
    world.start(vec![first, second], vec![]);
    until("the first is written", || world.read("first") == "1").await;
    world.stop().await;
    assert_eq!(world.lines_of("log"), 1);
    assert!(!world.path("second").exists());
    assert!(!world.path(".first.remora-reload").exists(), "nothing is owed");
}

#[tokio::test]
async fn a_configured_mode_is_reported_and_restored_and_any_other_is_left() {
    let world = World::new();
    world.put("conf/a", "secret").await;
    let mut templates = ["configured", "free"].map(|name| world.template("secret", name));
    let mut prefix = world.prefix("conf", "d");
    templates[0].attributes.mode = Some(0o600);
    prefix.attributes.mode = Some(0o600);
    let mut files = world.start(templates.to_vec(), vec![prefix.clone()]);
    world.rendered().await;
    let paths = ["free", "configured", "d/a"].map(|name| world.path(name));
    for path in &paths {
        std::fs::set_permissions(path, Permissions::from_mode(0o666)).unwrap();
    }
    let levels = || ["free", "configured", "d"].map(|name| world.status(name).0);
    until("both are reported", || levels() == [Level::Ok, Level::Warning, Level::Warning]).await;

    files.update(&config(templates.into(), vec![prefix])).await.unwrap();
    until("each is up to date", || levels() == [Level::Ok; 3]).await;
    let modes = paths.map(|path| path.metadata().unwrap().permissions().mode() & 0o777);
    assert_eq!(modes, [0o666, 0o600, 0o600]);
}

#[tokio::test]
async fn edited_and_deleted_destinations_are_reported_until_a_reload_restores_them() {
    let world = World::new();
    world.put("conf/a", "right").await;
    let mut templates = ["edited", "deleted"].map(|name| world.template("right", name));
    templates[0].guard.shrink = Some(ShrinkLimit { percent: 10, wait: Duration::from_secs(3600) });
    let prefixes = ["d", "emptied"].map(|name| world.prefix("conf", name));
    let mut files = world.start(templates.to_vec(), prefixes.to_vec());
    world.rendered().await;
    world.write("edited", "other text");
    world.write("d/a", "other text");
    let manifest = world.read("d/.remora-files");
    world.write("d/.remora-files", "{}");
    std::fs::remove_file(world.path("deleted")).unwrap();
    std::fs::remove_dir_all(world.path("emptied")).unwrap();
    let levels = || ["edited", "deleted", "d", "emptied"].map(|name| world.status(name).0);
    until("each is reported", || levels() == [Level::Warning; 4]).await;

    files.update(&config(templates.into(), prefixes.into())).await.unwrap();
    until("each is up to date", || levels() == [Level::Ok; 4]).await;
    assert_eq!(
        ["edited", "deleted", "d/a", "emptied/a"].map(|name| world.read(name)),
        ["right"; 4]
    );
    assert_eq!(world.read("d/.remora-files"), manifest);
    assert!(crate::manifest::path(&world.path("emptied")).exists());
}

#[tokio::test]
async fn a_deleted_file_returns_with_its_mode_unless_one_is_configured() {
    let world = World::new();
    world.put("conf/a", "1").await;
    let mut templates = ["same", "changed", "configured"].map(|name| world.template("1", name));
    let prefixes = vec![world.prefix("conf", "d")];
    let mut files = world.start(templates.to_vec(), prefixes.clone());
    world.rendered().await;
    let names = ["same", "changed", "configured", "d/a"];
    let paths = names.map(|name| world.path(name));
    for path in &paths {
        // No umask yields this mode.
        std::fs::set_permissions(path, Permissions::from_mode(0o700)).unwrap();
        std::fs::write(path, "edited").unwrap();
    }
    let levels = || ["same", "changed", "configured", "d"].map(|name| world.status(name).0);
    until("the agent has seen each file", || levels() == [Level::Warning; 4]).await;
    for path in &paths {
        std::fs::remove_file(path).unwrap();
    }

    templates[1] = world.template("2", "changed");
    templates[2].attributes.mode = Some(0o640);
    files.update(&config(templates.into(), prefixes)).await.unwrap();
    until("each is back", || names.map(|name| world.read(name)) == ["1", "2", "1", "1"]).await;
    let modes = paths.map(|path| path.metadata().unwrap().permissions().mode() & 0o777);
    assert_eq!(modes, [0o700, 0o700, 0o640, 0o700]);
}
