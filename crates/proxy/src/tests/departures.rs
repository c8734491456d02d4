//! What happens to open connections and requests when the catalog changes.

use h2::Reason;

use remora_state::{presence_check, stopped_check};

use super::peers::*;
use super::scene::*;
use super::tunnels::{Ends, Entry, TUNNELS};
use super::*;

use Fate::{Closed, Drained, Kept};
use Step::{
    BeginMaintenance, ChangeAddress, Deregister, EndMaintenance, FailCheck, LoseAgent, LoseTag,
    PassCheck, Register, RemoveNode, StopAgent, StopApp, Wait,
};

const DRAIN: Duration = Duration::from_secs(600);

fn draining_config() -> UpstreamConfig {
    let mut config = http_config();
    config.tag = Some(TAG.to_owned());
    config.timeouts.drain = DRAIN;
    config.timeouts.response = 4 * DRAIN;
    config
}

/// An event in the life of the instance `one`.
#[derive(Debug, Clone, Copy)]
enum Step {
    FailCheck,
    PassCheck,
    LoseAgent,
    StopAgent,
    RemoveNode,
    BeginMaintenance,
    EndMaintenance,
    StopApp(&'static str),
    LoseTag,
    ChangeAddress,
    Deregister,
    Register,
    /// Most of the drain time passes.
    Wait,
}

impl Step {
    async fn apply(self, harness: &Harness, port: u16) {
        let node = Folded::new("here");
        let put_critical = |def: CheckDef| CatalogOp::PutCheck {
            node: Folded::new("here"),
            def,
            status: Health::Critical,
            output: String::new(),
            source: Source::Api,
        };
        let op = match self {
            FailCheck => return harness.report("one", Health::Critical).await,
            PassCheck => return harness.report("one", Health::Passing).await,
            ChangeAddress => return harness.register("one", "localhost", port, 1).await,
            Deregister => return harness.remove("one").await,
            Register => return harness.register("one", "127.0.0.1", port, 1).await,
            Wait => return skip(DRAIN * 3 / 4).await,
            LoseAgent => put_critical(presence_check()),
            StopAgent => put_critical(stopped_check()),
            RemoveNode => CatalogOp::RemoveNode(node),
            BeginMaintenance => {
                let mut def = CheckDef::new("maintenance", "maintenance", CheckKind::Maintenance);
                def.service_id = Some("one".into());
                put_critical(def)
            }
            EndMaintenance => CatalogOp::RemoveCheck { node, id: "maintenance".into() },
            StopApp(check) => put_critical(CheckDef::new(check, "stop", CheckKind::Maintenance)),
            LoseTag => {
                let mut def = ServiceDef::new("one", "api");
                def.port = port.into();
                CatalogOp::PutInstance { node, def, source: Source::Api }
            }
        };
        harness.change(vec![op]).await;
    }
}

/// What becomes of an open connection after the last step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Kept,
    /// It gets the whole drain time, and is then reset.
    Drained,
    /// It is reset at once.
    Closed,
}

async fn assert_fate(entry: Entry, config: UpstreamConfig, steps: &[Step], fate: Fate) {
    let mut ends = Ends::open(entry, config).await;
    for step in steps {
        // The round trip also lets the proxy see each state of the catalog.
        assert!(ends.works().await, "{entry:?}: before {step:?} of {steps:?}");
        step.apply(&ends.harness, ends.app.addr.port()).await;
    }
    if fate != Closed {
        assert!(ends.works().await, "{entry:?}: right after {steps:?}");
        skip(DRAIN / 2).await;
        assert!(ends.works().await, "{entry:?}: within the drain time after {steps:?}");
        skip(DRAIN).await;
    }
    if fate == Kept {
        assert!(ends.works().await, "{entry:?}: past the drain time after {steps:?}");
    } else {
        let is_cut = timeout(DEADLINE / 2, is_reset(&mut ends.client)).await;
        assert_eq!(is_cut.ok(), Some(true), "{entry:?}: {steps:?}");
    }
}

#[tokio::test]
async fn only_an_instance_that_has_left_is_drained() {
    for (steps, fate) in [
        (&[FailCheck][..], Kept),
        (&[LoseAgent][..], Kept),
        (&[LoseAgent, Wait, RemoveNode][..], Kept),
        (&[LoseAgent, RemoveNode][..], Drained),
        (&[StopAgent, Deregister][..], Kept),
        (&[StopAgent, RemoveNode][..], Kept),
        (&[Deregister][..], Drained),
        (&[RemoveNode][..], Drained),
        (&[BeginMaintenance][..], Drained),
        (&[StopApp(CheckDef::DRAINING)][..], Kept),
        (&[StopApp(CheckDef::DRAINED)][..], Kept),
        (&[StopApp(CheckDef::DRAINING), FailCheck][..], Kept),
        (&[StopApp(CheckDef::DRAINED), FailCheck][..], Kept),
        (&[StopApp(CheckDef::DRAINING), Wait, LoseAgent][..], Drained),
        (&[StopApp(CheckDef::DRAINED), Wait, LoseAgent][..], Drained),
        (&[StopApp(CheckDef::DRAINING), Wait, Deregister][..], Drained),
        (&[StopApp(CheckDef::DRAINED), Wait, Deregister][..], Drained),
        (&[LoseTag][..], Drained),
        (&[ChangeAddress][..], Drained),
        (&[FailCheck, Deregister][..], Drained),
        (&[FailCheck, RemoveNode][..], Drained),
        (&[FailCheck, BeginMaintenance][..], Drained),
        (&[LoseAgent, Deregister][..], Drained),
        (&[LoseAgent, BeginMaintenance][..], Drained),
        (&[Deregister, Wait, Register][..], Kept),
        (&[BeginMaintenance, Wait, EndMaintenance][..], Kept),
        (&[FailCheck, BeginMaintenance, Wait, EndMaintenance][..], Kept),
        (&[Deregister, Register, Wait, Deregister][..], Drained),
        (&[FailCheck, PassCheck, Wait, Deregister][..], Drained),
    ] {
        assert_fate(Entry::Tcp, draining_config(), steps, fate).await;
    }
}

#[tokio::test]
async fn all_tunnels_follow_the_catalog_and_close_on_failed_check() {
    for entry in TUNNELS {
        for (close_on_failed_check, step, fate) in [
            (false, FailCheck, Kept),
            (false, Deregister, Drained),
            (true, FailCheck, Closed),
            (true, LoseAgent, Closed),
            (true, Deregister, Drained),
        ] {
            let config = UpstreamConfig { close_on_failed_check, ..draining_config() };
            assert_fate(entry, config, &[step], fate).await;
        }
    }
}

/// Takes the instance `one` out of a set of two, and lets the drain time pass.
async fn outlast_drain(scene: &Scene, step: Step) {
    step.apply(&scene.harness, scene.apps[0].addr.port()).await;
    scene.harness.wait_for_instances(1).await;
    skip(DRAIN).await;
}

#[tokio::test]
async fn a_failed_check_leaves_a_request_alone() {
    for pair in PAIRS {
        let mut scene = Scene::new(draining_config(), pair, WITH_SPARE).await;
        let (mut client, mut call) = scene.send("GET /").await;
        outlast_drain(&scene, FailCheck).await;
        begin_download(&mut client, &mut call, "200").await;
        let (_other, next) = scene.send("GET /next").await;
        assert_eq!((&*next.arrival.head.line, next.arrival.instance), ("GET /next", "two"));
    }
}

#[tokio::test]
async fn close_on_failed_check_ends_a_request_without_a_drain_time() {
    let config = UpstreamConfig { close_on_failed_check: true, ..draining_config() };
    for pair in PAIRS {
        let mut scene = Scene::new(config.clone(), pair, ALONE).await;
        let (mut client, _call) = scene.send("POST /").await;
        scene.harness.report("one", Health::Critical).await;
        // A request watches its instance only after a delay.
        skip(Duration::from_secs(1)).await;
        assert_eq!(client.response().await.line, "502", "{pair:?}");
    }
}

#[tokio::test]
async fn a_drained_request_without_a_response_is_retried_if_that_is_harmless() {
    for pair in PAIRS {
        for (request, status) in [("GET /", "200"), ("DELETE /", "502"), ("POST /", "502")] {
            let mut scene = Scene::new(draining_config(), pair, WITH_SPARE).await;
            let (mut client, _call) = scene.send(request).await;
            outlast_drain(&scene, Deregister).await;
            if status == "200" {
                assert_eq!(scene.next_call().await.respond("200", "").await.instance, "two");
            }
            assert_eq!(client.response().await.line, status, "{pair:?}: {request}");
        }
    }
}

#[tokio::test]
async fn a_drained_response_is_truncated() {
    let reset = End::StreamReset(Reason::INTERNAL_ERROR);
    for (pair, request, response, expected) in [
        ((Http1, Http1), "GET /", "200", End::Closed),
        ((Http1, Http2), "GET /", "200", End::Closed),
        ((Http2, Http1), "GET /", "200", reset.clone()),
        ((Http2, Http2), "GET /", "200", reset),
        ((Http2, Http2), GRPC_CALL, GRPC_RESPONSE, End::GrpcStatus(14)),
    ] {
        let mut scene = Scene::new(draining_config(), pair, WITH_SPARE).await;
        let (mut client, mut call) = scene.send(request).await;
        begin_download(&mut client, &mut call, response).await;
        outlast_drain(&scene, Deregister).await;
        assert_eq!(client.link.read_to_end().await.1, expected, "{pair:?}: {request}");
    }
}

#[tokio::test]
async fn a_grpc_stream_without_a_first_message_is_drained() {
    let mut scene = Scene::new(draining_config(), (Http2, Http2), WITH_SPARE).await;
    let (mut client, _call) = scene.begin(GRPC_CALL).await;
    outlast_drain(&scene, Deregister).await;
    assert_eq!(client.response().await.get("grpc-status"), Some("14"));
}
