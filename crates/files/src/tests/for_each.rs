//! Several files from one template.

use remora_render::Engine;

use super::{World, until};
use crate::{ForEachSpec, TemplateSpec};

fn template(world: &World, list: &str, file_name: &str, contents: &str) -> TemplateSpec {
    let for_each = Some(ForEachSpec { list: list.into(), file_name: file_name.into() });
    TemplateSpec { for_each, ..world.template(contents, "d") }
}

#[tokio::test]
async fn files_follow_their_entries_with_one_reload_and_spare_all_others() {
    for (engine, contents) in
        [(Engine::Jinja, "{{ item.value }}"), (Engine::ConsulTemplate, "{{ key . }}")]
    {
        let mut world = World::new();
        std::fs::create_dir(world.path("d")).unwrap();
        world.write("d/mine.conf", "untouched");
        for name in ["a", "b", "mine", "off"] {
            world.put(&format!("sites/{name}"), name).await;
        }
        let mut spec =
            template(&world, "ls('sites') if item.value != 'off'", "{{ item.key }}.conf", contents);
        spec.syntax.engine = engine;
        spec.reload = Some(world.logs_into("log"));
        world.start(vec![spec.clone()], vec![]);
        until("all is reloaded", || {
            world.names_in("d") == [".remora-files", "a.conf", "b.conf", "mine.conf"]
        })
        .await;
        assert_eq!((world.read("d/b.conf").as_str(), world.lines_of("log")), ("b", 1));
        world.stop().await;
        world.delete("sites/a").await;
        world.delete("sites/mine").await;
        world.start(vec![spec], vec![]);
        until("a is removed", || world.names_in("d") == [".remora-files", "b.conf", "mine.conf"])
            .await;
        assert_eq!((world.read("d/mine.conf").as_str(), world.lines_of("log")), ("untouched", 2));
    }
}

#[tokio::test]
async fn no_name_leaves_the_directory() {
    let world = World::new();
    std::fs::create_dir(world.path("d")).unwrap();
    std::os::unix::fs::symlink("..", world.path("d/link")).unwrap();
    let list = format!(
        "['../x', 'a/../../x', {:?}, 'link/x', '', '.remora-files', 'ok']",
        world.path("x")
    );
    world.start(vec![template(&world, &list, "{{ item }}", "1")], vec![]);
    world.rendered().await;
    assert_eq!(world.names_in(""), ["d"]);
    assert_eq!(world.names_in("d"), [".remora-files", "link", "ok"]);
    assert!(world.status("d").1.ends_with("(and 5 more)"), "{:?}", world.status("d"));
}

#[tokio::test]
async fn an_entry_that_cannot_be_rendered_keeps_its_file_and_delays_no_other() {
    let world = World::new();
    let list = "key('list').split()";
    let spec = template(&world, list, "{{ key(item ~ '/name') }}", "{{ 6 // (key(item) | int) }}");
    let keys = [
        ("list", "a b"),
        ("a", "6"),
        ("a/name", "a"),
        ("b", "6"),
        ("b/name", "b"),
        ("c/name", "a"),
    ];
    let files = world.start(vec![spec], vec![]);
    for (key, value, problem) in [
        ("a", Some("0"), "\"a\": "),
        ("a", None, "waiting for the key \"a\""),
        ("a/name", None, "waiting for the key \"a/name\""),
        ("list", Some("a b c"), "of both \"a\" and \"c\""),
        ("a/name", Some("b"), "of both \"a\" and \"b\""),
        ("list", None, "waiting for the key \"list\""),
    ] {
        for (key, value) in keys {
            world.put(key, value).await;
        }
        until("all is written", || world.status("d").1 == "up to date" && world.read("d/b") == "1")
            .await;
        match value {
            Some(value) => world.put(key, value).await,
            None => world.delete(key).await,
        }
        until(problem, || world.status("d").1.contains(problem)).await;
        if ![("list", None), ("a/name", Some("b"))].contains(&(key, value)) {
            world.put("b", "2").await;
            until("b changes", || world.read("d/b") == "3").await;
            world.write("d/b", "edited");
            files.renders().repair();
            until("b is restored", || world.read("d/b") == "3").await;
        }
        assert_eq!(world.read("d/a"), "1", "{problem}");
    }
}

#[tokio::test]
async fn a_deleted_file_is_reported_beside_an_entry_that_waits() {
    let world = World::new();
    world.put("a", "1").await;
    world.start(vec![template(&world, "['a', 'b']", "{{ item }}", "{{ key(item) }}")], vec![]);
    until("b waits", || world.status("d").1.contains("waiting for the key")).await;
    std::fs::remove_file(world.path("d/a")).unwrap();
    until("a is reported", || world.status("d").1.contains("d/a was edited or deleted")).await;
    assert!(world.status("d").1.contains("waiting for the key"));
}

#[tokio::test]
async fn min_instances_guards_the_list() {
    let world = World::new();
    let mut spec = template(&world, "service('web')", "{{ item.id }}", "1");
    spec.guard.min_instances = 1;
    world.start(vec![spec], vec![]);
    until("the list waits", || world.status("d").1.starts_with("\"for_each\": ")).await;
}

#[tokio::test]
async fn a_rename_that_cannot_be_written_keeps_the_old_file_and_delays_no_removal() {
    for name in ["/absolute", "waits", "directory"] {
        let world = World::new();
        std::fs::create_dir_all(world.path("d/directory")).unwrap();
        world.put("s/a", "a").await;
        world.put("s/b", "b").await;
        let contents = "{{ key('missing') if item.value == 'waits' else 1 }}";
        world.start(vec![template(&world, "ls('s')", "{{ item.value }}", contents)], vec![]);
        world.rendered().await;
        world.put("s/a", name).await;
        world.delete("s/b").await;
        until("b is removed", || !world.path("d/b").exists()).await;
        assert_eq!(world.read("d/a"), "1", "{name}");
        world.put("s/a", "a/below").await;
        until("a is renamed", || world.path("d/a/below").exists()).await;
    }
}

#[tokio::test]
async fn only_an_entry_with_an_identity_vanishes_while_another_waits() {
    let world = World::new();
    for (key, value) in [
        ("a", "1"),
        ("b", "1"),
        ("list", r#"[{"file": "a"}, {"name": "web", "id": 1, "file": "b"}]"#),
    ] {
        world.put(key, value).await;
    }
    let spec =
        template(&world, "key('list') | from_json", "{{ item.file }}", "{{ key(item.file) }}");
    world.start(vec![spec], vec![]);
    world.rendered().await;
    world.put("list", r#"[{"file": "c"}, {"name": "web", "id": 2, "file": "d"}]"#).await;
    until("b is removed", || !world.path("d/b").exists()).await;
    assert_eq!(world.read("d/a"), "1");
}
