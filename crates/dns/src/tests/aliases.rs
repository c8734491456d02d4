//! Services whose address is a host name: CNAME chains and their limit.

use std::collections::BTreeSet;

use hickory_proto::rr::RecordType::{A, AAAA, CNAME, SRV};

use remora_model::limits;

use super::*;

/// Adds a service whose only instance has that address.
async fn at(fixture: &Fixture, name: &str, address: &str) {
    let def = ServiceDef { address: address.into(), ..service(name, name, 80) };
    fixture.instance("foo", def).await;
}

#[tokio::test(start_paused = true)]
async fn names_of_ours_are_followed_three_times() {
    let mut fixture = Fixture::new(&Config::default()).await;
    at(&fixture, "s0", "10.5.5.5").await;
    for nth in 1..=4 {
        at(&fixture, &format!("s{nth}"), &format!("s{}.service.consul", nth - 1)).await;
    }
    for (nth, leads) in [(1, true), (2, true), (3, true), (4, false)] {
        let answers = fixture.ask(&format!("s{nth}.service.consul."), A).answers();
        let owner = format!("s{}.service.consul. 0 IN A 10.5.5.5", nth - 1);
        assert_eq!(answers.contains(&owner), leads, "{answers:?}");
        assert_eq!(answers.len(), 1 + usize::from(leads), "{answers:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_of_ours_may_lead_elsewhere() {
    let mut fixture = Fixture::new(&Config::default()).await;
    at(&fixture, "s0", "www.example.com").await;
    at(&fixture, "s1", "s0.service.consul").await;
    at(&fixture, "s2", "s1.service.consul").await;
    for nth in [1, 2] {
        let (name, next) = (format!("s{nth}.service.consul."), format!("s{}", nth - 1));
        let alias = format!("{name} 0 IN CNAME {next}.service.consul.");
        let outside = format!("{next}.service.consul. 0 IN CNAME www.example.com.");
        for kind in [A, AAAA] {
            let mut answers = [alias.clone(), outside.clone()];
            answers.sort();
            assert_eq!(fixture.ask(&name, kind).answers(), answers);
        }
        assert_eq!(fixture.ask(&name, CNAME).answers(), [alias]);
        assert_eq!(fixture.ask(&name, SRV).additionals(), [outside]);
    }
    // An address takes precedence over a name.
    fixture.instance("bar", service("s0", "s0", 80)).await;
    let address = "s0.service.consul. 0 IN A 10.0.0.2".to_owned();
    assert!(fixture.ask("s1.service.consul.", A).answers().contains(&address));
    assert_eq!(fixture.ask("s1.service.consul.", AAAA).answers().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn one_of_many_aliases_is_given_and_a_bounded_number_followed() {
    let mut fixture = Fixture::new(&Config::default()).await;
    for nth in 0..40 {
        at(&fixture, &format!("t{nth}"), &format!("10.6.0.{nth}")).await;
        let address = format!("t{nth}.service.consul").into();
        let def = ServiceDef { address, ..service(&format!("wide-{nth}"), "wide", 80) };
        fixture.instance("foo", def).await;
    }
    let (mut aliases, mut followed) = (BTreeSet::new(), BTreeSet::new());
    for _ in 0..1000 {
        let reply = fixture.ask("wide.service.consul.", A);
        let of = |kind| reply.message.answers.iter().filter(move |r| r.record_type() == kind);
        assert_eq!(of(CNAME).count(), 1);
        aliases.extend(of(CNAME).map(Record::to_string));
        followed.extend(of(A).map(Record::to_string));
    }
    assert_eq!((aliases.len(), followed.len()), (40, limits::DNS_ALIASES));
}
