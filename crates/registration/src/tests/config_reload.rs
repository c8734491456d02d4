//! Services changed by a config reload, and an agent that leaves for good.

use remora_model::Source::Config;
use remora_model::{Folded, Health};
use remora_state::CatalogOp;

use super::harness::{Harness, NODE, service, ttl};
use crate::RegistrationError;

#[tokio::test(start_paused = true)]
async fn a_reload_applies_the_file_and_keeps_api_services() {
    let mut kept = service("kept");
    let before = vec![(kept.clone(), vec![ttl(60)]), (service("gone"), vec![ttl(60)])];
    let harness = Harness::open(before).await;
    harness.registration.register(service("by-api"), vec![], false).await.unwrap();
    harness.registration.report("service:kept", Health::Passing, "fine".to_owned()).await.unwrap();
    kept.tags = vec!["new".into()];
    let mut second = ttl(30);
    second.id = "second".into();
    let mut same = ttl(90);
    same.id = "service:kept".into();
    let after = vec![(kept.clone(), vec![same, second]), (service("new"), vec![])];
    harness.registration.configure(after, vec![]).await.unwrap();
    for (id, there) in [("kept", true), ("gone", false), ("new", true), ("by-api", true)] {
        assert_eq!(harness.has(id), there, "{id}");
    }
    let state = harness.state();
    let row = state.instance(&Folded::new(NODE), "kept").unwrap();
    assert_eq!(row.def.tags, kept.tags);
    assert_eq!(harness.check("service:kept"), Some((Health::Passing, "fine".to_owned())));
    assert_eq!(harness.status("second"), Some(Health::Critical));
    assert_eq!(harness.status("service:gone"), None);
    kept.port = 9;
    harness.registration.configure(vec![(kept.clone(), vec![ttl(60)])], vec![]).await.unwrap();
    assert_eq!(harness.status("service:kept"), Some(Health::Critical), "the address is new");
    // A check that was removed from the file is deregistered.
    harness.registration.configure(vec![(kept, vec![])], vec![]).await.unwrap();
    assert_eq!((harness.status("service:kept"), harness.has("new")), (None, false));
    assert!(harness.has("by-api"));
}

#[tokio::test(start_paused = true)]
async fn a_reload_keeps_overridden_tags() {
    let tagged = |id: &str, overridable| {
        let mut def = service(id);
        def.tags = vec!["of-the-file".into()];
        def.enable_tag_override = overridable;
        def
    };
    let file = vec![(tagged("pg", true), vec![]), (tagged("web", false), vec![])];
    let harness = Harness::open(file.clone()).await;
    let node = Folded::new(NODE);
    for id in ["pg", "web"] {
        let mut def = (*harness.state().instance(&node, id).unwrap().def).clone();
        def.tags = vec!["primary".into()];
        harness.catalog(CatalogOp::PutInstance { node: node.clone(), def, source: Config }).await;
    }
    harness.registration.configure(file, vec![]).await.unwrap();
    let tags = |id| harness.state().instance(&node, id).unwrap().def.tags.join(",");
    assert_eq!((tags("pg").as_str(), tags("web").as_str()), ("primary", "of-the-file"));
}

#[tokio::test(start_paused = true)]
async fn an_invalid_reload_changes_nothing() {
    let harness = Harness::open(vec![(service("a"), vec![])]).await;
    harness.registration.register(service("by-api"), vec![ttl(60)], false).await.unwrap();
    let twice = vec![(service("b"), vec![]), (service("b"), vec![])];
    let mut foreign = ttl(60);
    foreign.id = "service:by-api".into();
    let reserved = vec![(service("consul"), vec![])];
    for wrong in [twice, vec![(service("b"), vec![foreign])], reserved] {
        let refused = harness.registration.configure(wrong, vec![]).await;
        let expected = matches!(
            refused,
            Err(RegistrationError::Invalid { .. } | RegistrationError::Reserved(_))
        );
        assert!(expected, "{refused:?}");
        assert!(harness.has("a") && !harness.has("b"));
    }
}

#[tokio::test(start_paused = true)]
async fn leaving_removes_everything_and_rejects_later_registrations() {
    let harness = Harness::open(vec![(service("w1"), vec![])]).await;
    harness.registration.register(service("w2"), vec![ttl(60)], false).await.unwrap();
    harness.registration.leave().await.unwrap();
    let state = harness.state();
    assert!(state.node(NODE).is_none());
    assert_eq!(state.instances("web").count(), 0);
    let late = harness.registration.register(service("w3"), vec![], false).await;
    assert_eq!(late, Err(RegistrationError::Stopped));
    tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    assert!(harness.state().node(NODE).is_none(), "nothing brings it back");
}
