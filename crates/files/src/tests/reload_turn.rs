//! Reloads wait for their interval and their slot, and signals reach the process of a pid file.

use std::process::Command;
use std::time::Duration;

use remora_cluster::Cluster;
use remora_lifecycle::Level;
use remora_lifecycle::Signal;
use remora_model::NodeName;

use super::{World, context, reload, shell, until};
use crate::reload_slots::acquire;
use crate::{ReloadAction, ReloadSpec, Slots};

const HOUR: Duration = Duration::from_secs(3600);

fn subject(world: &World, spec: &ReloadSpec) -> String {
    format!("files/reload/{}", spec.title(&world.path("out")))
}

#[tokio::test]
async fn changes_within_the_interval_wait_for_one_reload() {
    let mut world = World::new();
    world.put("k", "0").await;
    let mut template = world.template("{{ key(\"k\") }}", "out");
    let spec = ReloadSpec { min_interval: HOUR, splay: HOUR, ..world.logs_into("log") };
    template.reload = Some(spec.clone());
    world.start(vec![template], vec![]);
    until("the first reload runs at once", || world.lines_of("log") == 1).await;
    for value in ["1", "2", "3"] {
        world.put("k", value).await;
        until("the file is written at once", || world.read("out") == value).await;
    }
    let waits = (Level::Ok, "a change waits for the next reload".to_owned());
    until("the reload waits", || world.board_at(&subject(&world, &spec)) == waits).await;
    assert_eq!(world.lines_of("log"), 1);
    // A stop does not wait for the interval, nor lose the reload.
    world.stop().await;
    assert_eq!(world.lines_of("log"), 2);
}

#[tokio::test]
async fn agents_take_turns_for_a_slot() {
    let first = World::new();
    let second = World { context: context(), cluster: first.cluster.clone(), ..World::new() };
    let slots = Some(Slots { lock: "remora/reload/app".to_owned(), count: 1 });
    let go = first.path("go");
    let spec = |world: &World| {
        let (go, log) = (go.display(), world.path("log"));
        let script =
            format!("while ! test -e {go}; do sleep 0.01; done; echo >> {}", log.display());
        ReloadSpec { name: Some("app".to_owned()), slots: slots.clone(), ..reload(shell(&script)) }
    };
    let places = || first.cluster.snapshot().keys_with_prefix(b"remora/").count();
    for (world, expected) in [(&first, 1), (&second, 2)] {
        let mut template = world.template("text", "out");
        template.reload = Some(spec(world));
        world.start(vec![template], vec![]);
        until("it queues", || places() == expected).await;
    }
    let waits = "waiting for a slot of \"remora/reload/app\": 1 agents are ahead";
    until("the second one waits", || second.board_at("files/reload/app").1 == waits).await;
    first.write("go", "");
    until("both have their turn", || first.lines_of("log") + second.lines_of("log") == 2).await;
    until("all slots are given back", || places() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn without_a_cluster_a_reload_does_without_a_slot() {
    let cluster = Cluster::outside(NodeName::new("n1").expect("a name"));
    let slots = Slots { lock: "remora/reload/app".to_owned(), count: 1 };
    assert!(acquire(&cluster, &slots, |_| {}).await.unwrap().is_none());
}

#[tokio::test]
async fn a_signal_reaches_the_process_of_the_pid_file() {
    let world = World::new();
    world.put("k", "0").await;
    let mut template = world.template("{{ key(\"k\") }}", "out");
    let (signal, pid_file) = (Signal::USR1, world.path("pid"));
    let spec = ReloadSpec {
        action: ReloadAction::Signal { signal, pid_file: pid_file.clone() },
        ..reload(vec![])
    };
    template.reload = Some(spec.clone());
    world.start(vec![template], vec![]);
    let not_running = format!("no process to signal: {} does not exist", pid_file.display());
    until("it says so", || world.board_at(&subject(&world, &spec)).1 == not_running).await;
    let script = format!(
        "trap 'echo >> {}; exit' USR1; echo $$ > {}; while :; do sleep 0.01; done",
        world.path("log").display(),
        pid_file.display()
    );
    let mut child = Command::new("/bin/sh").args(["-c", &script]).spawn().expect("a program");
    until("it has begun", || world.read("pid").ends_with('\n')).await;
    world.put("k", "1").await;
    until("it gets the signal", || world.lines_of("log") == 1).await;
    child.wait().expect("it has ended");
    world.write("pid", "0");
    world.put("k", "2").await;
    until("a wrong pid is an error", || world.board_at(&subject(&world, &spec)).0 == Level::Failed)
        .await;
    let said = world.board_at(&subject(&world, &spec)).1;
    assert!(said.starts_with("reload failed: cannot send SIGUSR1 to the process of "), "{said}");
}

#[tokio::test]
async fn a_missing_pid_file_fails_a_change_only_if_it_has_never_existed() {
    let world = World::new();
    world.put("k", "0").await;
    let mut template = world.template("{{ key(\"k\") }}", "out");
    let action = ReloadAction::Signal { signal: Signal::USR1, pid_file: world.path("pid") };
    let spec = ReloadSpec { action, rollback: true, ..reload(vec![]) };
    template.reload = Some(spec.clone());
    world.start(vec![template], vec![]);
    let status = || world.board_at(&subject(&world, &spec));
    until("the app may wait for its first text", || status().1.ends_with("does not exist")).await;

    world.put("k", "1").await;
    until("a change fails", || status().0 == Level::Warning).await;
    assert!(status().1.contains("has never found the PID file"), "{:?}", status());
    assert_eq!(world.read("out"), "1", "nothing is rolled back");
    // An attempt to signal this process would fail.
    world.write("pid", "0");
    until("the new app gets no signal", || status().1.starts_with("the app has started")).await;

    std::fs::remove_file(world.path("pid")).expect("deleted");
    world.put("k", "2").await;
    until("the app counts as stopped", || status().1.ends_with("does not exist")).await;
    assert_eq!(status().0, Level::Ok);
}
