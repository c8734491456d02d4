//! Templates of consul-template, and the files that they read.

use remora_render::{Engine, Syntax};

use super::{World, until};
use crate::{TemplateSource, TemplateSpec};

fn template(world: &World, text: &str) -> TemplateSpec {
    world.write("app.ctmpl", text);
    let mut template = world.template("", "out");
    template.source = TemplateSource::Path(world.path("app.ctmpl"));
    template.syntax = Syntax { engine: Engine::ConsulTemplate, ..Syntax::default() };
    template
}

#[tokio::test]
async fn the_file_follows_keys_and_files() {
    let world = World::new();
    let note = world.path("note");
    let text = format!("{{{{ key \"a\" }}}} {{{{ file {:?} }}}}", note.display().to_string());
    world.write("note", "one");
    world.put("a", "1").await;
    world.start(vec![template(&world, &text)], vec![]);
    world.rendered().await;
    assert_eq!(world.read("out"), "1 one");
    world.put("a", "2").await;
    until("the key is in", || world.read("out") == "2 one").await;
    world.write("note", "three");
    until("the file is in", || world.read("out") == "2 three").await;
}

#[tokio::test]
async fn a_plugin_gives_its_output_without_errors() {
    let world = World::new();
    let text = r#"{{ "a b" | plugin "sh" "-c" "echo lost >&2; echo \"<$0>\"" }}"#;
    world.start(vec![template(&world, text)], vec![]);
    world.rendered().await;
    assert_eq!(world.read("out"), "<a b>");
}
