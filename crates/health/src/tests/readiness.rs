//! Checks that copy a pod's readiness probe.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use remora_model::{CheckDef, CheckKind, Flaps, Health, HttpTarget, Target};

use super::app::{App, answer};
use super::running::{Harness, TIMEOUT, http};
use crate::{PodChecks, ReadinessProbe};

/// Returns a runner for which the check `c` is a readiness probe.
fn in_pod(address: SocketAddr, initial_delay: Duration) -> Harness {
    let probe = ReadinessProbe { port: address.port(), initial_delay };
    let readiness_probes = [("c".into(), probe)].into();
    Harness::in_pod(PodChecks { readiness_probes, ..PodChecks::default() })
}

#[tokio::test]
async fn a_readiness_probe_judges_responses_as_the_kubelet_does() {
    let redirect = |to: &str| format!("HTTP/1.1 302 Found\r\nlocation: {to}\r\n\r\n");
    for (answers, expected) in [
        (vec![answer("304 Not Modified", "")], Health::Passing),
        (vec![answer("429 Too Many Requests", "")], Health::Critical),
        (vec![redirect("http://127.0.0.2:1/login")], Health::Passing),
        (vec![redirect("/other"), answer("500 Internal Server Error", "")], Health::Critical),
    ] {
        let app = App::start(answers.clone()).await;
        let mut harness = in_pod(app.addr, Duration::ZERO);
        harness.runner.put(&http(app.url()), None, true);
        assert_eq!(harness.next().await.0, expected, "{answers:?}");
    }
}

#[tokio::test]
async fn a_readiness_probe_has_its_initial_delay_unless_the_app_listens_already() {
    let app = App::start(vec![answer("200 OK", "")]).await;
    let (addr, check, delay) = (app.addr, http(app.url()), Duration::from_secs(3600));
    let mut harness = in_pod(addr, delay);
    harness.runner.put(&check, None, true);
    assert_eq!(harness.next().await.0, Health::Passing);

    app.die().await;
    let mut harness = in_pod(addr, delay);
    harness.runner.put(&check, None, true);
    let waiting = "Waiting for the probe's initial delay of 3600 s".to_owned();
    assert_eq!(harness.next().await, (Health::Critical, waiting));
}

#[tokio::test]
async fn a_readiness_probe_fails_as_soon_as_its_app_has_exited() {
    for period in [Duration::from_millis(50), Duration::from_hours(24)] {
        let app = App::start(vec![answer("200 OK", "")]).await;
        let target = Target::Http(HttpTarget::get(&app.url()));
        let kind = CheckKind::probe(target, period, TIMEOUT);
        let flaps = Flaps { fall: u32::MAX, ..Flaps::default() };
        let mut harness = in_pod(app.addr, Duration::ZERO);
        harness.runner.put(&CheckDef { flaps, ..CheckDef::new("c", "c", kind) }, None, true);
        assert_eq!(harness.next().await.0, Health::Passing);
        app.die().await;
        assert_eq!(harness.next().await.0, Health::Critical);
    }
}

#[tokio::test]
async fn a_readiness_probe_that_fails_does_not_wait_for_its_period() {
    let down = answer("503 Service Unavailable", "");
    let app = App::start(vec![down.clone(), down, answer("200 OK", "")]).await;
    let target = Target::Http(HttpTarget::get(&app.url()));
    let kind = CheckKind::probe(target, Duration::from_hours(24), TIMEOUT);
    let mut harness = in_pod(app.addr, Duration::ZERO);
    harness.runner.put(&CheckDef::new("c", "c", kind), None, true);
    // As after the app's start, when an ordinary check is back at its interval.
    harness.runner.resume("c", Health::Passing);
    assert_eq!(harness.next().await.0, Health::Critical);
    assert_eq!(harness.next().await.0, Health::Passing);
}

#[tokio::test]
async fn a_readiness_probe_notices_a_restart_between_two_of_its_runs() {
    let app = App::start(vec![answer("200 OK", "")]).await;
    let (addr, target) = (app.addr, Target::Http(HttpTarget::get(&app.url())));
    let kind = CheckKind::probe(target, Duration::from_hours(24), TIMEOUT);
    let flaps = Flaps { fall: u32::MAX, ..Flaps::default() };
    let mut harness = in_pod(addr, Duration::ZERO);
    harness.runner.put(&CheckDef { flaps, ..CheckDef::new("c", "c", kind) }, None, true);
    assert_eq!(harness.next().await.0, Health::Passing);

    app.die().await;
    let _cold = App::start_at(addr, vec![answer("503 Service Unavailable", "")]).await;
    assert_eq!(harness.next().await.0, Health::Critical);
}

#[tokio::test]
async fn a_readiness_probe_counts_its_successes_at_its_period() {
    let app = App::start(vec![answer("503 Service Unavailable", ""), answer("200 OK", "")]).await;
    let target = Target::Http(HttpTarget::get(&app.url()));
    let kind = CheckKind::probe(target, Duration::from_hours(24), TIMEOUT);
    let flaps = Flaps { rise: 3, ..Flaps::default() };
    let mut harness = in_pod(app.addr, Duration::ZERO);
    harness.runner.put(&CheckDef { flaps, ..CheckDef::new("c", "c", kind) }, None, true);
    let waits_for_period = || {
        let next = harness.runner.times().status().remove(0).next;
        let soon = SystemTime::now() + Duration::from_hours(1);
        next.is_some_and(|next| humantime::parse_rfc3339(&next).unwrap() > soon)
    };
    let polling = async {
        while !waits_for_period() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), polling).await.unwrap();
    assert_eq!(app.requests().len(), 2);
}
