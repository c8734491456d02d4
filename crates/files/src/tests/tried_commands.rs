//! A command runs once when it is new, and not again for the same text.

use remora_lifecycle::Level;
use remora_telemetry::Metrics;

use super::{World, shell, until};
use crate::{Config, Files, start};

/// Returns a template or a prefix whose commands log into the named files.
fn config(world: &World, is_prefix: bool, check: &str, reload: &str) -> Config {
    let check = Some(shell(&format!("echo >> {}", world.path(check).display())));
    let reload = Some(world.logs_into(reload));
    let mut config = Config { data_dir: Some(world.path("")), ..Config::default() };
    if is_prefix {
        config.files.push(crate::PrefixSpec { check, reload, ..world.prefix("p/", "out") });
    } else {
        config.templates.push(crate::TemplateSpec { check, reload, ..world.template("a", "out") });
    }
    config
}

async fn restart(world: &mut World, config: Config) -> Files {
    world.stop().await;
    start(config, &world.cluster, &world.context, &Metrics::default()).unwrap()
}

#[tokio::test]
async fn only_new_commands_run_for_an_unchanged_file() {
    for is_prefix in [false, true] {
        let mut world = World::new();
        world.put("p/a", "1").await;
        let steps = [("c1", "r1"), ("c1", "r1"), ("c2", "r1"), ("c2", "r2"), ("c3", "r3")];
        for (check, reload) in steps {
            // The last start is an upgrade from a release without these records.
            if check == "c3" {
                std::fs::remove_dir_all(world.path("commands")).unwrap();
            }
            let config = config(&world, is_prefix, check, reload);
            restart(&mut world, config).await;
            world.rendered().await;
            world.stop().await;
        }
        let runs = ["c1", "c2", "c3", "r1", "r2", "r3"].map(|log| world.lines_of(log));
        assert_eq!(runs, [1, 1, 0, 1, 1, 0]);

        let same = config(&world, is_prefix, "c3", "r3");
        let mut files = restart(&mut world, same).await;
        files.update(&config(&world, is_prefix, "c3", "r4")).await.unwrap();
        until("the new reload runs", || world.lines_of("r4") == 1).await;
        let broken = config(&world, is_prefix, "missing/log", "r4");
        files.update(&broken).await.unwrap();
        until("the check fails", || world.status("out").0 == Level::Failed).await;
        restart(&mut world, broken).await;
        until("it still fails", || world.status("out").0 == Level::Failed).await;
    }
}
