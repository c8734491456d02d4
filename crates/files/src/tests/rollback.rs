//! A reload that fails brings the files of the last successful one back.

use remora_lifecycle::Level;

use super::{World, reload, shell, until};
use crate::pending_reload::PendingReload;
use crate::{ReloadSpec, TemplateSpec};

/// Returns a reload that logs the text of `out`, and fails if it is bad.
fn takes_no_bad_text(world: &World) -> ReloadSpec {
    let (out, log) = (world.path("out"), world.path("log"));
    let (out, log) = (out.display(), log.display());
    let script =
        format!("cat {out} >> {log}; echo >> {log}; if grep -q bad {out}; then exit 3; fi");
    ReloadSpec { rollback: true, ..reload(shell(&script)) }
}

fn template(world: &World) -> TemplateSpec {
    let mut template = world.template("{{ key(\"k\") }}", "out");
    template.reload = Some(takes_no_bad_text(world));
    template
}

#[tokio::test]
async fn the_old_text_comes_back_and_is_reloaded() {
    let world = World::new();
    world.put("k", "good 1").await;
    world.start(vec![template(&world)], vec![]);
    until("the first reload", || world.read("log") == "good 1\n").await;
    until("it is settled", || world.names_in(".") == ["log", "out"]).await;
    world.put("k", "bad 2").await;
    until("the old text is reloaded", || world.read("log") == "good 1\nbad 2\ngood 1\n").await;
    assert_eq!(world.read("out"), "good 1");
    let (level, text) = world.status("out");
    assert_eq!(level, Level::Failed);
    assert!(text.starts_with("the reload with the new text failed, so the old text is back"));
    assert!(text.contains("exit status: 3"), "{text}");
    until("nothing is left", || world.names_in(".") == ["log", "out"]).await;
    world.put("k", "good 3").await;
    until("the next change is tried", || world.read("log").ends_with("good 1\ngood 3\n")).await;
    until("all is well", || world.status("out") == (Level::Ok, "up to date".to_owned())).await;
}

#[tokio::test]
async fn the_first_text_has_nothing_to_go_back_to() {
    let world = World::new();
    world.put("k", "bad").await;
    world.start(vec![template(&world)], vec![]);
    until("it is repeated", || world.read("log").starts_with("bad\nbad\n")).await;
    assert_eq!(world.read("out"), "bad");
    world.put("k", "good").await;
    until("the next text is taken", || world.read("log").ends_with("good\n")).await;
    until("it is settled", || world.names_in(".") == ["log", "out"]).await;
}

#[tokio::test]
async fn a_deletion_is_reported_after_a_rollback_with_or_without_an_old_text() {
    for (first, log) in [("good", "good\nbad\ngood\n"), ("bad", "bad\nbad\n")] {
        let world = World::new();
        world.put("k", first).await;
        world.start(vec![template(&world)], vec![]);
        until("the first reload", || world.read("log").starts_with(first)).await;
        if first == "good" {
            until("it is settled", || world.names_in(".") == ["log", "out"]).await;
            world.put("k", "bad").await;
        }
        until("the rollback", || world.read("log").starts_with(log)).await;
        std::fs::remove_file(world.path("out")).unwrap();
        until("it is reported", || world.status("out").1.contains("edited or deleted")).await;
    }
}

#[tokio::test]
async fn a_rollback_returns_to_the_agents_text_and_not_to_an_edit() {
    for edit in [Some("edited"), None] {
        let world = World::new();
        world.put("k", "good").await;
        world.start(vec![template(&world)], vec![]);
        until("it is settled", || world.names_in(".") == ["log", "out"]).await;
        match edit {
            Some(text) => world.write("out", text),
            None => std::fs::remove_file(world.path("out")).unwrap(),
        }
        world.put("k", "bad").await;
        until("the old text is reloaded", || world.read("log") == "good\nbad\ngood\n").await;
        world.write("out", "edited again");
        until("it is reported", || world.status("out").1.contains("edited or deleted")).await;
        assert_eq!(world.status("out").0, Level::Failed);
    }
}

#[tokio::test]
async fn a_restart_before_the_reload_does_not_lose_the_old_text() {
    let mut world = World::new();
    world.put("k", "good").await;
    world.start(vec![template(&world)], vec![]);
    until("the first reload", || world.names_in(".") == ["log", "out"]).await;
    // The files that a crash between the write and the reload leaves.
    world.stop().await;
    world.write("out", "bad");
    world.write(".out.remora-reload", "");
    world.write(".out.remora-reload-old", "good");
    world.put("k", "bad").await;
    world.start(vec![template(&world)], vec![]);
    until("the old text is back", || world.read("log") == "good\nbad\ngood\n").await;
    assert_eq!(world.read("out"), "good");
}

#[tokio::test]
async fn files_that_share_a_reload_go_back_together() {
    let world = World::new();
    world.put("k", "good").await;
    let other = || world.template("{{ key(\"k\") }} too", "other");
    let mut templates = [template(&world), other()];
    templates[1].reload = templates[0].reload.clone();
    world.start(templates.to_vec(), vec![]);
    until("the first reload", || world.names_in(".") == ["log", "other", "out"]).await;
    world.put("k", "bad").await;
    until("both are back", || world.read("log") == "good\nbad\ngood\n").await;
    assert_eq!((world.read("out"), world.read("other")), ("good".into(), "good too".into()));
}

#[tokio::test]
async fn a_damaged_old_text_is_not_restored() {
    let world = World::new();
    world.write("out", "good");
    let pending = PendingReload::for_file(&world.path("out"), &world.path("."), true);
    // The second change before a reload keeps the first text, and its checksum.
    assert!(pending.mark(None).is_ok() && pending.mark(None).is_ok());
    for (text, expected) in [("", None), ("go", None), ("food", None), ("good", Some("good"))] {
        world.write(".out.remora-reload-old", text);
        assert_eq!(pending.old_text().as_deref(), expected.map(str::as_bytes), "{text:?}");
    }
}
