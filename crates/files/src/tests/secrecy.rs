//! A value reaches only the detail of a status entry, whatever fails.

use remora_lifecycle::DETAIL_HINT;
use remora_model::KeyRange;
use remora_render::Engine;

use super::{World, reload, shell, until};
use crate::{ForEachSpec, TemplateSpec};

const VALUE: &str = "hunter2";

/// Returns templates that fail or wait because of the key `app/k`, each with a part of its public
/// text, and whether its detail may quote other files.
fn cases(world: &World) -> Vec<(TemplateSpec, &'static str, bool)> {
    let jinja = |name: &str, contents: &str| world.template(contents, name);
    let plain = |name: &str| jinja(name, "{{ key('app/k') }}");
    let each = |name: &str, file_name: &str, contents: &str| {
        let list = "[key('app/k')]".to_owned();
        let for_each = Some(ForEachSpec { list, file_name: file_name.to_owned() });
        TemplateSpec { for_each, ..jinja(name, contents) }
    };
    let mut go = jinja("go", "{{ key \"app/k\" | parseInt }}");
    go.syntax.engine = Engine::ConsulTemplate;
    let mut guarded = jinja("guard", "{{ service(key('app/k')) }}");
    guarded.guard.min_instances = 1;
    let check = Some(shell("cat {staged}; exit 3"));
    let mut rolled_back = plain("rollback");
    world.write("rollback", "old");
    let script = format!("! grep -v old {}", world.path("rollback").display());
    rolled_back.reload = Some(crate::ReloadSpec { rollback: true, ..reload(shell(&script)) });
    vec![
        (jinja("function", "\n{{ node(key('app/k')) }}"), ":2: invalid operation", false),
        (go, ":1: parseInt failed", false),
        (jinja("file", "{{ file(key('app/k')) }}"), ":1: invalid operation", true),
        (jinja("name", "{{ key(key('app/k')) }}"), "waiting for a key", false),
        (jinja("names", "{{ key(key('app/k')) }}{{ key('b') }}"), "keys \"b\" and 1 more", false),
        (guarded, "waiting for 1 healthy instances of a service", false),
        (TemplateSpec { check: check.clone(), ..plain("check") }, "exit status: 3", true),
        (rolled_back, "the old text is back", true),
        (each("entry", "{{ item }}", "{{ none.x }}"), ":1: undefined value", false),
        (each("refused", "../{{ item }}", "1"), "a file is not written", false),
        (TemplateSpec { check, ..each("checked", "{{ item }}", "1") }, "exit status: 3", true),
    ]
}

#[tokio::test]
async fn only_the_detail_has_the_value() {
    let world = World::new();
    world.put("app/k", VALUE).await;
    let cases = cases(&world);
    let files = world.start(cases.iter().map(|(spec, ..)| spec.clone()).collect(), vec![]);
    let (key, all) = (KeyRange::one("app/k".into()), KeyRange::prefix(&"".into()));
    for (spec, public, may_quote_files) in cases {
        let subject = format!("files/{}", spec.destination.display());
        let entry = || world.context.status_board.get(&subject);
        until(&subject, || entry().is_some_and(|entry| entry.text.contains(public))).await;
        let entry = entry().unwrap();
        assert!(entry.text.ends_with(DETAIL_HINT), "{}", entry.text);
        let detail = entry.detail.unwrap();
        assert!(detail.text.contains(VALUE), "{subject}: {}", detail.text);
        let needed = if may_quote_files { &all } else { &key };
        assert_eq!(detail.keys.first(), Some(needed), "{subject}");
    }
    let board = world.context.status_board.entries();
    let dependencies = files.renders().status(&|keys| keys.is_empty());
    let printed = format!("{board:?} {dependencies:?} {:?}", *files.progress().borrow());
    assert!(!printed.contains(VALUE), "{printed}");
}

#[tokio::test]
async fn the_source_of_a_template_without_keys_is_not_public() {
    let world = World::new();
    let spec = world.template("password = hunter2 {{ 1 // 0 }}", "literal");
    let subject = format!("files/{}", spec.destination.display());
    let _files = world.start(vec![spec], vec![]);
    let entry = || world.context.status_board.get(&subject);
    until(&subject, || entry().is_some_and(|entry| entry.detail.is_some())).await;
    let entry = entry().unwrap();
    assert!(!entry.text.contains(VALUE), "{}", entry.text);
    let detail = entry.detail.unwrap();
    assert!(detail.text.contains(VALUE), "{}", detail.text);
    assert_eq!(detail.keys, [KeyRange::prefix(&"".into())]);
}
