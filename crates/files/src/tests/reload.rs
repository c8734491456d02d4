//! Reload commands: run once per change of several files, and retried until they succeed.

use std::time::Duration;

use remora_lifecycle::Level;

use super::{World, reload, shell, until};
use crate::{Config, ReloadSpec, Wait};

#[tokio::test]
async fn a_burst_gives_one_more_reload() {
    let world = World::new();
    world.put("k", "0").await;
    let mut template = world.template("{{ key(\"k\") }}", "out");
    template.reload = Some(world.logs_into("log"));
    let (min, max) = (Duration::from_secs(3), Duration::from_secs(30));
    template.wait = Wait { min, max };
    world.start(vec![template], vec![]);
    world.rendered().await;
    until("the first reload", || world.lines_of("log") == 1).await;
    for value in 1..=200 {
        world.put("k", value.to_string()).await;
        tokio::task::yield_now().await;
    }
    until("the last value is on disk", || world.read("out") == "200").await;
    until("it is reloaded", || world.lines_of("log") >= 2).await;
    // At most one for the first change after a quiet time, and one for all the others.
    assert!(world.lines_of("log") <= 3, "{} reloads", world.lines_of("log"));
}

#[tokio::test]
async fn files_that_change_together_are_reloaded_once() {
    let world = World::new();
    world.put("k", "0").await;
    let templates = ["a", "b", "c", "d"].map(|name| {
        let mut template = world.template("{{ key(\"k\") }}", name);
        template.reload = Some(world.logs_into("log"));
        template
    });
    world.start(templates.to_vec(), vec![]);
    world.rendered().await;
    until("the first reload", || world.lines_of("log") == 1).await;
    world.put("k", "1").await;
    until("the second reload", || world.lines_of("log") == 2).await;
    for name in ["a", "b", "c", "d"] {
        assert_eq!(world.read(name), "1", "a reload comes after all files of its moment");
    }
}

fn reload_if(world: &World, flag: &str) -> ReloadSpec {
    let (flag, log) = (world.path(flag), world.path("log"));
    reload(shell(&format!("test -e {} && echo reloaded >> {}", flag.display(), log.display())))
}

#[tokio::test]
async fn a_reload_that_failed_runs_again_until_it_succeeds() {
    let world = World::new();
    let mut template = world.template("text", "out");
    let reload = reload_if(&world, "flag");
    let subject = format!("files/reload/{}", reload.title(&template.destination));
    template.reload = Some(reload);
    world.start(vec![template], vec![]);
    world.rendered().await;
    until("it fails", || world.board_at(&subject).0 == Level::Failed).await;
    assert!(world.board_at(&subject).1.contains("exit status: 1"));
    world.write("flag", "");
    until("it succeeds", || world.lines_of("log") == 1).await;
    until("the board is well", || world.board_at(&subject).0 == Level::Ok).await;
}

#[tokio::test]
async fn a_pending_reload_survives_a_restart() {
    let mut world = World::new();
    let mut template = world.template("text", "out");
    let reload = reload_if(&world, "flag");
    let subject = format!("files/reload/{}", reload.title(&template.destination));
    template.reload = Some(reload);
    world.start(vec![template.clone()], vec![]);
    world.rendered().await;
    until("it fails", || world.board_at(&subject).0 == Level::Failed).await;
    world.stop().await;
    assert!(world.path(".out.remora-reload").exists());
    world.write("flag", "");
    world.start(vec![template], vec![]);
    until("it succeeds", || world.lines_of("log") == 1).await;
    until("nothing is owed", || !world.path(".out.remora-reload").exists()).await;
}

#[tokio::test]
async fn a_reload_that_hangs_is_ended_and_repeated() {
    let world = World::new();
    let mut template = world.template("text", "out");
    let (log, flag) = (world.path("log"), world.path("flag"));
    let script = format!("test -e {} || sleep 600; echo >> {}", flag.display(), log.display());
    let hangs = ReloadSpec { timeout: Duration::from_secs(3), ..reload(shell(&script)) };
    let subject = format!("files/reload/{}", hangs.title(&template.destination));
    template.reload = Some(hangs);
    world.start(vec![template], vec![]);
    until("it is ended", || world.board_at(&subject).0 == Level::Failed).await;
    assert!(world.board_at(&subject).1.contains(" was stopped after 3s"));
    assert_eq!(world.read("out"), "text");
    world.write("flag", "");
    until("it succeeds", || world.lines_of("log") >= 1).await;
}

#[tokio::test]
async fn only_the_detail_has_the_arguments_of_a_command() {
    let world = World::new();
    let command = shell("exit 3 # admin:hunter2");
    let mut templates = ["checked", "reloaded"].map(|name| world.template("text", name));
    templates[0].check = Some(command.clone());
    templates[1].reload = Some(reload(command));
    let files = world.start(templates.to_vec(), vec![]);
    let subjects = [
        format!("files/{}", world.path("checked").display()),
        format!("files/reload//bin/sh for {}", world.path("reloaded").display()),
    ];
    for subject in &subjects {
        until(subject, || world.board_at(subject).0 == Level::Failed).await;
        let entry = world.context.status_board.get(subject).unwrap();
        assert!(entry.text.contains("/bin/sh ended with exit status: 3"), "{}", entry.text);
        assert!(world.board_at(subject).1.contains("admin:hunter2"), "{subject}");
    }
    let board = world.context.status_board.entries();
    let public = format!("{board:?} {:?}", *files.progress().borrow());
    assert!(!public.contains("hunter2"), "{public}");
}

#[tokio::test]
async fn two_commands_of_one_program_have_separate_entries() {
    let world = World::new();
    let mut templates = ["a", "b"].map(|name| world.template("text", name));
    for template in &mut templates {
        template.reload = Some(reload(shell("exit 3")));
    }
    let mut files = world.start(templates.to_vec(), vec![]);
    let shared = format!("files/reload//bin/sh for {}", world.path("a").display());
    until("the shared one fails", || world.board_at(&shared).0 == Level::Failed).await;
    templates[0].reload = Some(reload(shell("true")));
    files.update(&Config { templates: templates.into(), ..Config::default() }).await.unwrap();
    let own = format!("{shared} (new)");
    until("the new one succeeds", || world.board_at(&own).1 == "the last reload succeeded").await;
    assert_eq!(world.board_at(&shared).0, Level::Failed);
}
