//! Which writes a file counts as having, for `remora files`.

use std::time::Duration;

use remora_admin_api::{FileProgress, ReadScope};
use remora_model::Position;

use super::{World, reload, shell, until};
use crate::{Config, Files, ReloadSpec, Wait};

const VALUE: &str = "{{ key(\"k\") }}";

fn progress(world: &World, files: &Files, name: &str) -> FileProgress {
    let all = files.renders().progress(world.cluster.template_position(), true);
    all.into_iter().find(|it| it.file.ends_with(name)).expect("a file")
}

/// Writes a key, and returns the position of that write.
async fn write(world: &World, key: &str, value: &str) -> Position {
    world.put(key, value).await;
    world.cluster.snapshot().position()
}

/// Returns a reload that ends only once the file `flag` exists.
fn reload_after(world: &World, flag: &str) -> ReloadSpec {
    let (flag, log) = (world.path(flag), world.path("log"));
    let (flag, log) = (flag.display(), log.display());
    reload(shell(&format!("echo >> {log}; until rm {flag}; do sleep 0.01; done")))
}

#[tokio::test]
async fn a_file_has_a_write_at_once_unless_it_reads_the_key() {
    let world = World::new();
    let first = write(&world, "k", "0").await;
    let mut template = world.template(VALUE, "out");
    template.wait = Wait { min: Duration::from_secs(3600), max: Duration::from_secs(3600) };
    let files = world.start(vec![template], vec![]);
    let live = || progress(&world, &files, "out").live;
    until("the first rendering", || live().includes(first)).await;

    let unrelated = write(&world, "other", "1").await;
    assert!(live().includes(unrelated));
    // The file's task has not even seen this change yet.
    let related = write(&world, "k", "1").await;
    assert!(!live().includes(related) && live().includes(unrelated));
    files.renders().render(&world.path("out").display().to_string());
    until("the second rendering", || live().includes(related)).await;
    assert_eq!(world.read("out"), "1");
}

#[tokio::test]
async fn a_write_counts_once_a_reload_that_began_after_it_has_succeeded() {
    let world = World::new();
    let first = write(&world, "k", "0").await;
    let mut template = world.template(VALUE, "out");
    template.reload = Some(reload_after(&world, "flag"));
    let files = world.start(vec![template], vec![]);
    let live = || progress(&world, &files, "out").live;
    until("the first reload runs", || world.lines_of("log") == 1).await;
    assert!(!live().includes(first));
    assert_eq!(progress(&world, &files, "out").waiting, "waiting for its reload");

    let second = write(&world, "k", "1").await;
    until("the file changes again", || world.read("out") == "1").await;
    world.write("flag", "");
    until("the second reload runs", || world.lines_of("log") == 2).await;
    assert!(live().includes(first) && !live().includes(second));
    world.write("flag", "");
    until("it has succeeded", || live().includes(second)).await;
}

#[tokio::test]
async fn every_failure_is_reported_without_values_until_a_write_repairs_it() {
    for case in ["template", "check", "reload", "rollback"] {
        let world = World::new();
        let first = write(&world, "k", "1").await;
        let refuse = |file: &str| shell(&format!("! grep hunt {file}"));
        let out = world.path("out").display().to_string();
        let mut template = world.template(VALUE, "out");
        match case {
            "template" => template = world.template("{{ key(\"k\") | int }}", "out"),
            "check" => template.check = Some(refuse("{staged}")),
            _ => {
                let rollback = case == "rollback";
                template.reload = Some(ReloadSpec { rollback, ..reload(refuse(&out)) });
            }
        }
        let files = world.start(vec![template], vec![]);
        let current = || progress(&world, &files, "out");
        until(case, || current().live.includes(first)).await;

        let bad = write(&world, "k", "hunter2").await;
        let fails_at = |at| current().failure.is_some_and(|it| it.position.includes(at));
        until(case, || fails_at(bad)).await;
        let unrelated = write(&world, "other", "1").await;
        assert!(fails_at(unrelated) && !current().live.includes(bad), "{case}: {:?}", current());
        assert!(!format!("{:?}", current()).contains("hunter2"), "{case}");

        let repair = write(&world, "k", "1").await;
        assert!(!fails_at(repair), "{case}");
        until(case, || current().live.includes(repair) && current().failure.is_none()).await;
    }
}

#[tokio::test]
async fn a_file_that_reads_another_has_a_write_only_after_both() {
    let world = World::new();
    world.put("k", "0").await;
    let mut outer = world.template(
        &format!("{{{{ file {:?} }}}},{{{{ key `k` }}}}", world.path("z-inner")),
        "outer",
    );
    outer.syntax.engine = remora_render::Engine::ConsulTemplate;
    let (file, loaded) = (world.path("outer"), world.path("loaded"));
    let script =
        format!("text=$(cat {}); sleep 0.2; printf $text > {}", file.display(), loaded.display());
    outer.reload = Some(reload(shell(&script)));
    let files = world.start(vec![world.template(VALUE, "z-inner"), outer], vec![]);
    for value in ["1", "2"] {
        let written = write(&world, "k", value).await;
        let outer = || progress(&world, &files, "outer");
        until("it is current", || outer().live.includes(written)).await;
        assert_eq!(world.read("loaded"), format!("{value},{value}"));
        assert!(!outer().reads_at.includes(written), "its own reads are not all that it uses");
    }
}

#[tokio::test]
async fn an_edited_file_has_failed() {
    let world = World::new();
    let written = write(&world, "k", "0").await;
    let files = world.start(vec![world.template(VALUE, "out")], vec![]);
    let current = || progress(&world, &files, "out");
    until("it is current", || current().live.includes(written)).await;
    world.write("out", "by hand");
    until("it has failed", || current().failure.is_some_and(|it| it.cause.contains("edited")))
        .await;
    assert!(!current().live.includes(written));
}

#[tokio::test]
async fn too_many_reads_are_listed_as_their_common_prefix() {
    let world = World::new();
    world.put("k", "0").await;
    let many = "{% for n in range(2000) %}{{ key_or('app/' ~ n, '') }}{% endfor %}";
    let files =
        world.start(vec![world.template(many, "many"), world.template(VALUE, "one")], vec![]);
    world.rendered().await;
    let [read] = &progress(&world, &files, "many").reads[..] else { panic!("not one read") };
    assert!(read.scope == ReadScope::PartOfPrefix && "app/".starts_with(&read.name), "{read:?}");
    let reads = progress(&world, &files, "one").reads;
    assert!(reads.iter().any(|it| it.name == "k" && it.has_values), "{reads:?}");
}

#[tokio::test]
async fn reads_are_complete_only_as_far_as_a_rendering_has_come() {
    let world = World::new();
    world.put("n", "0").await;
    let last = write(&world, "k", "0").await;
    let mut template = world.template("{{ 1 // (key('n') | int) }}{{ key('k') }}", "out");
    template.wait = Wait { min: Duration::from_secs(3600), max: Duration::from_secs(3600) };
    let files = world.start(vec![template], vec![]);
    let current = || progress(&world, &files, "out");
    until("it fails", || current().failure.is_some()).await;
    assert!(!current().reads_at.includes(last), "it has never reached the second key");

    for value in ["1", "0"] {
        let written = write(&world, "n", value).await;
        assert!(!current().reads_at.includes(written));
        files.renders().render(&world.path("out").display().to_string());
        until("it is rendered", || current().reads_at.includes(written)).await;
        assert!(current().reads.iter().any(|it| it.name == "k"), "{value}: {:?}", current());
    }
}

#[tokio::test]
async fn a_directory_that_lacks_a_key_has_failed() {
    let world = World::new();
    let first = write(&world, "p/a", "0").await;
    let files = world.start(vec![], vec![world.prefix("p/", "out")]);
    let current = || progress(&world, &files, "out");
    until("it is current", || current().live.includes(first)).await;
    let refused = write(&world, "p/a/b", "1").await;
    until("it has failed", || current().failure.is_some()).await;
    assert!(!current().live.includes(refused));
}

#[tokio::test]
async fn a_file_that_waits_for_a_key_keeps_its_earlier_reads() {
    let world = World::new();
    world.put("flag", "on").await;
    world.put("k", "0").await;
    let text = "{% if key('flag') == 'on' %}{{ key('k') }}{% endif %}";
    let files = world.start(vec![world.template(text, "out")], vec![]);
    world.rendered().await;
    world.delete("flag").await;
    until("it waits", || progress(&world, &files, "out").waiting.contains("flag")).await;
    assert!(progress(&world, &files, "out").reads.iter().any(|it| it.name == "k"));
}

#[tokio::test]
async fn the_reload_of_a_previous_config_neither_overlaps_nor_removes_the_mark() {
    for new_timeout in [30, 40] {
        let world = World::new();
        let (lock, log, flag) = (world.path("lock"), world.path("log"), world.path("flag"));
        let (lock, log, flag) = (lock.display(), log.display(), flag.display());
        let script = format!(
            "mkdir {lock} || echo overlap >> {log}; echo run >> {log}; \
             until rm {flag}; do sleep 0.01; done; rmdir {lock}"
        );
        let template = |text: &str, timeout| {
            let mut template = world.template(text, "out");
            let timeout = Duration::from_secs(timeout);
            template.reload = Some(ReloadSpec { timeout, ..reload(shell(&script)) });
            template
        };
        let mut files = world.start(vec![template("old", 30)], vec![]);
        until("the first reload runs", || world.lines_of("log") == 1).await;
        let config = Config { templates: vec![template("new", new_timeout)], ..Config::default() };
        files.update(&config).await.unwrap();
        let current = || progress(&world, &files, "out");
        until("it is written", || current().waiting == "waiting for its reload").await;

        world.write("flag", "");
        until("the second reload runs", || world.lines_of("log") >= 2).await;
        let mark = world.path(".out.remora-reload");
        assert!(mark.exists());
        world.write("flag", "");
        until("it has succeeded", || !mark.exists()).await;
        assert!(current().live.includes(world.cluster.snapshot().position()));
        assert_eq!(world.read("log"), "run\nrun\n");
    }
}

#[tokio::test]
async fn a_file_that_reads_another_keeps_a_write_while_a_later_one_is_reloaded() {
    let world = World::new();
    world.put("k", "0").await;
    let first = write(&world, "other", "0").await;
    let text = format!("{{{{ file {:?} }}}},{{{{ key `other` }}}}", world.path("inner"));
    let mut outer = world.template(&text, "outer");
    outer.syntax.engine = remora_render::Engine::ConsulTemplate;
    outer.reload = Some(reload_after(&world, "flag"));
    let files = world.start(vec![world.template(VALUE, "inner"), outer], vec![]);
    let live = || progress(&world, &files, "outer").live;
    until("the first reload runs", || world.lines_of("log") == 1).await;
    let second = write(&world, "other", "1").await;
    until("the file changes again", || world.read("outer") == "0,1").await;
    world.write("flag", "");
    until("the second reload runs", || world.lines_of("log") == 2).await;
    assert!(live().includes(first) && !live().includes(second));

    let third = write(&world, "k", "1").await;
    until("the file has the new text of the other", || world.read("outer") == "1,1").await;
    world.write("flag", "");
    until("the third reload runs", || world.lines_of("log") == 3).await;
    assert!(!live().includes(third));
    world.write("flag", "");
    until("it has succeeded", || live().includes(third)).await;
}
