//! Guards keep a good file when an outage produces a bad text.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::time::Duration;

use remora_lifecycle::Level;
use remora_model::{Folded, ServiceDef, Source};
use remora_state::{CatalogOp, Command, NodeDef};

use super::{NOBODY, World, require_root, until};
use crate::{Account, Attributes, ShrinkLimit};

const HOUR: Duration = Duration::from_secs(3600);

impl World {
    async fn add_instance(&self, id: &str) {
        let node = NodeDef {
            name: "n9".into(),
            agent: None,
            uuid: Box::default(),
            address: "10.0.0.9".into(),
            tagged_addresses: Default::default(),
            meta: Default::default(),
            presence_ttl: Duration::from_secs(10),
        };
        let (def, source) = (ServiceDef::new(id, "web"), Source::Catalog);
        let put = CatalogOp::PutInstance { node: Folded::new("n9"), def, source };
        let ops = vec![CatalogOp::PutNode(node), put];
        self.cluster.propose(Command::Catalog(ops)).await.expect("applied");
    }

    async fn remove_instance(&self, id: &str) {
        let remove = CatalogOp::RemoveInstance { node: Folded::new("n9"), id: id.into() };
        self.cluster.propose(Command::Catalog(vec![remove])).await.expect("applied");
    }
}

#[tokio::test]
async fn a_service_with_too_few_instances_keeps_the_old_file() {
    let world = World::new();
    let source = "{% for i in service(\"web\") %}{{ i.id }} {% endfor %}";
    let mut template = world.template(source, "out");
    template.guard.min_instances = 2;
    world.add_instance("a").await;
    world.start(vec![template], vec![]);
    let waits = "waiting for 2 healthy instances of \"web\": there are 1";
    until("it waits", || world.status("out") == (Level::Warning, waits.to_owned())).await;
    assert!(!world.path("out").exists());
    world.add_instance("b").await;
    until("there are enough", || world.read("out") == "a b ").await;
    world.remove_instance("a").await;
    until("it waits again", || world.status("out").1 == waits).await;
    assert_eq!(world.read("out"), "a b ");
    world.add_instance("c").await;
    until("there are enough again", || world.read("out") == "b c ").await;
}

#[tokio::test]
async fn a_much_smaller_text_waits_for_the_operator() {
    let world = World::new();
    world.put("k", "0123456789").await;
    let mut template = world.template("{{ key(\"k\") }}", "out");
    template.guard.shrink = Some(ShrinkLimit { percent: 50, wait: HOUR });
    world.start(vec![template], vec![]);
    world.rendered().await;
    world.put("k", "01234").await;
    until("half of it is enough", || world.read("out") == "01234").await;
    world.put("k", "").await;
    let held = "the new text has 0 bytes, the old one 5: the old file stays until this has lasted \
                1h, or until you remove it";
    until("it is held", || world.status("out") == (Level::Warning, held.to_owned())).await;
    assert_eq!(world.read("out"), "01234");
    fs::remove_file(world.path("out")).expect("removed");
    until("the operator agrees", || world.path("out").exists()).await;
    assert_eq!(world.read("out"), "");
}

#[tokio::test]
async fn a_text_that_stays_small_is_written() {
    let world = World::new();
    world.write("out", "a long text");
    let mut template = world.template("short", "out");
    let wait = Duration::from_secs(3);
    template.guard.shrink = Some(ShrinkLimit { percent: 20, wait });
    world.start(vec![template], vec![]);
    until("it is held", || world.status("out").0 == Level::Warning).await;
    until("it is written", || world.read("out") == "short").await;
    world.rendered().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn owner_and_group_are_set_or_named_in_the_error() {
    let world = World::new();
    world.put("k", "1").await;
    world.write("changed", "1");
    let text = "{{ key(\"k\") }}";
    let guest = |destination| {
        let mut template = world.template(text, destination);
        template.attributes = Attributes {
            mode: Some(0o640),
            owner: Some(Account::Id(NOBODY)),
            group: Some(Account::Id(NOBODY)),
        };
        template
    };
    let mut unknown = world.template(text, "unknown");
    unknown.attributes.owner = Some(Account::Name("no-such-user".to_owned()));
    world.start(vec![guest("new"), guest("changed"), unknown], vec![]);
    until("the error has a name", || {
        world.status("unknown").1 == "/etc/passwd has no user \"no-such-user\""
    })
    .await;
    require_root();
    for value in ["1", "2"] {
        world.put("k", value).await;
        for name in ["new", "changed"] {
            until("it is written", || world.read(name) == value).await;
            until("it has its owner", || {
                let has = fs::metadata(world.path(name)).expect("a file");
                (has.uid(), has.gid(), has.mode() & 0o777) == (NOBODY, NOBODY, 0o640)
            })
            .await;
        }
    }
}

#[tokio::test]
async fn a_backup_has_the_text_and_mode_from_before() {
    let world = World::new();
    world.put("k", "1").await;
    world.write("out", "by hand");
    fs::set_permissions(world.path("out"), fs::Permissions::from_mode(0o600)).expect("a mode");
    let mut template = world.template("{{ key(\"k\") }}", "out");
    template.backup = true;
    world.start(vec![template], vec![]);
    world.rendered().await;
    assert_eq!((world.read("out"), world.read("out.bak")), ("1".into(), "by hand".into()));
    let mode = fs::metadata(world.path("out.bak")).expect("a backup").mode() & 0o777;
    assert_eq!(mode, 0o600);
    world.put("k", "2").await;
    until("the next text is there", || world.read("out") == "2").await;
    assert_eq!(world.read("out.bak"), "1");
    assert_eq!(world.names_in("."), ["out", "out.bak"]);
}

#[tokio::test]
async fn a_stricter_mode_also_protects_the_backup() {
    for (text, backup) in [("old", true), ("new", true), ("new", false)] {
        let world = World::new();
        for name in ["out", "out.bak"] {
            world.write(name, "old");
            fs::set_permissions(world.path(name), fs::Permissions::from_mode(0o644))
                .expect("a mode");
        }
        let mut template = world.template(text, "out");
        (template.backup, template.attributes.mode) = (backup, Some(0o600));
        world.start(vec![template], vec![]);
        world.rendered().await;
        assert_eq!(fs::metadata(world.path("out.bak")).expect("a backup").mode() & 0o777, 0o600);
    }
}

#[tokio::test]
async fn a_blocked_template_restricts_its_old_file_but_never_opens_it() {
    for (old, configured, expected) in [(0o644, 0o640, 0o640), (0o600, 0o644, 0o600)] {
        let world = World::new();
        world.write("out", "old");
        fs::set_permissions(world.path("out"), fs::Permissions::from_mode(old)).expect("a mode");
        let mut template = world.template("{{ key('missing') }}", "out");
        template.attributes.mode = Some(configured);
        let files = world.start(vec![template], vec![]);
        files.progress().wait_for(|it| !it.outdated.is_empty()).await.expect("a rendering");
        assert_eq!(fs::metadata(world.path("out")).expect("a file").mode() & 0o777, expected);
    }
}

#[tokio::test]
async fn a_directory_is_made_only_where_that_is_wanted() {
    let world = World::new();
    let mut template = world.template("text", "not/there");
    template.create_dirs = false;
    world.start(vec![template], vec![]);
    until("it fails", || world.status("not/there").0 == Level::Failed).await;
    let said = world.status("not/there").1;
    assert!(said.ends_with("/not, and create_dirs is false"), "{said}");
    assert!(!world.path("not").exists());
    fs::create_dir(world.path("not")).expect("a directory");
    until("it is written", || world.read("not/there") == "text").await;
}
