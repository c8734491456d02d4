//! Every form of name and every record type.

use std::collections::BTreeSet;

use hickory_proto::rr::RecordType::{A, AAAA, ANY, CNAME, MX, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::rdata::opt::EdnsCode;

use remora_model::QueryId;
use remora_state::{QueryTarget, QueryTemplate};

use super::*;

async fn fixture() -> Fixture {
    Fixture::new(&Config::default()).await
}

#[tokio::test(start_paused = true)]
async fn a_service_has_the_addresses_of_its_nodes() {
    let mut fixture = fixture().await;
    for name in ["web.service.consul.", "web.service.dc1.consul.", "web.service.dc1.dc.consul."] {
        let reply = fixture.ask(name, A);
        assert_eq!(reply.rcode(), "NoError");
        assert!(reply.message.metadata.authoritative);
        assert!(reply.message.metadata.recursion_desired);
        assert!(!reply.message.metadata.recursion_available);
        let want = [format!("{name} 0 IN A 10.0.0.1"), format!("{name} 0 IN A 10.0.0.2")];
        assert_eq!(reply.answers(), want);
        assert_eq!(fixture.ask(name, ANY).answers(), want);
        fixture.ask(name, AAAA).assert_no_data();
        fixture.ask(name, TXT).assert_no_data();
        fixture.ask(name, MX).assert_no_data();
        fixture.ask(name, NS).assert_no_data();
        // A client that takes what follows a name's first dot for a zone finds the actual zone.
        let zone = fixture.ask(name, SOA).answers();
        assert!(zone.len() == 1 && zone[0].starts_with("consul. 0 IN SOA "), "{zone:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_srv_answer_brings_its_targets_addresses() {
    let mut fixture = fixture().await;
    for name in ["web.service.remora.", "_web._tcp.service.remora.", "_web._tcp.remora."] {
        let reply = fixture.ask(name, SRV);
        assert_eq!(
            reply.answers(),
            [
                format!("{name} 0 IN SRV 1 1 8080 foo.node.dc1.remora."),
                format!("{name} 0 IN SRV 1 1 8081 bar.node.dc1.remora."),
            ]
        );
        assert_eq!(
            reply.additionals(),
            ["bar.node.dc1.remora. 0 IN A 10.0.0.2", "foo.node.dc1.remora. 0 IN A 10.0.0.1"]
        );
    }
    let tagged = fixture.ask("_web._V1.service.consul.", SRV);
    assert_eq!(
        tagged.answers(),
        ["_web._V1.service.consul. 0 IN SRV 1 1 8080 foo.node.dc1.consul."]
    );
    assert_eq!(fixture.ask("_web._tcp.service.consul.", A).answers().len(), 2);
    fixture.ask("_web._tcp.consul.", A).assert_no_data();
    fixture.ask("_nope._tcp.consul.", SRV).assert_absent();
}

#[tokio::test(start_paused = true)]
async fn tags_select_and_may_have_dots() {
    let mut fixture = fixture().await;
    let reply = fixture.ask("v1.2.web.service.consul.", A);
    assert_eq!(reply.answers(), ["v1.2.web.service.consul. 0 IN A 10.0.0.2"]);
    assert_eq!(fixture.ask("V1.web.service.consul.", A).answers().len(), 1);
    fixture.ask("v3.web.service.consul.", A).assert_absent();
    // A part of a dotted tag has no records itself, but names below it exist.
    fixture.ask("2.web.service.consul.", A).assert_no_data();
}

#[tokio::test(start_paused = true)]
async fn a_service_name_may_have_dots() {
    let mut fixture = fixture().await;
    fixture.ask("go.micro.web.service.consul.", SRV).assert_absent();
    let mut def = service("micro", "go.micro.web", 7000);
    def.tags = vec!["v1.2".into()];
    fixture.instance("foo", def).await;
    // The tag of `web` takes precedence over this service.
    fixture.instance("foo", service("other", "v1.web", 7001)).await;
    for (name, port) in [
        ("go.micro.web.service.consul.", " 7000 "),
        ("v1.2.go.micro.web.service.dc1.consul.", " 7000 "),
        ("_go.micro.web._tcp.service.consul.", " 7000 "),
        ("_go.micro.web._tcp.consul.", " 7000 "),
        ("v1.web.service.consul.", " 8080 "),
    ] {
        let answers = fixture.ask(name, SRV).answers();
        assert!(answers.len() == 1 && answers[0].contains(port), "{name}: {answers:?}");
    }
    fixture.ask("v3.go.micro.web.service.consul.", SRV).assert_absent();
}

#[tokio::test(start_paused = true)]
async fn names_keep_the_case_they_were_asked_in() {
    let mut fixture = fixture().await;
    let reply = fixture.ask("wEb.SERVICE.Consul.", SRV);
    assert_eq!(reply.message.queries[0].name.to_ascii(), "wEb.SERVICE.Consul.");
    assert_eq!(reply.message.answers[0].name.to_ascii(), "wEb.SERVICE.Consul.");
    let targets = reply.answers().concat();
    assert!(targets.contains("foo.node.dc1.consul."), "{targets}");
    fixture.ask("nope.SERVICE.Consul.", A).assert_absent();
}

#[tokio::test(start_paused = true)]
async fn unknown_names_are_nxdomain_and_empty_non_terminals_are_not() {
    let mut fixture = fixture().await;
    fixture.node("a.b.c", "10.0.0.3").await;
    for name in [
        "nope.service.consul.",
        "nope.node.consul.",
        "nope.consul.",
        "web.service.dc2.consul.",
        "web.connect.consul.",
        "q.query.consul.",
        "0a0000zz.addr.consul.",
        "0a00.addr.consul.",
        "x.ns.consul.",
    ] {
        for rtype in [A, SRV, TXT, MX] {
            fixture.ask(name, rtype).assert_absent();
        }
    }
    for name in [
        "consul.",
        "service.consul.",
        "node.consul.",
        "addr.consul.",
        "dc1.consul.",
        "dc.consul.",
        "dc1.dc.consul.",
        "service.dc1.consul.",
        "_tcp.consul.",
        "_tcp.service.consul.",
        "_v1.service.consul.",
        "_v1.consul.",
        "c.node.consul.",
        "b.c.node.dc1.consul.",
    ] {
        fixture.ask(name, A).assert_no_data();
        fixture.ask(name, SRV).assert_no_data();
    }
    assert_eq!(
        fixture.ask("A.b.c.node.consul.", A).answers(),
        ["A.b.c.node.consul. 0 IN A 10.0.0.3"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_service_may_be_named_like_a_kind_label() {
    let mut fixture = fixture().await;
    for name in ["query", "node", "service"] {
        fixture.instance("foo", service(name, name, 80)).await;
        assert_eq!(fixture.ask(&format!("{name}.service.consul."), A).answers().len(), 1, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_query_gives_what_is_near_first() {
    let mut fixture = fixture().await;
    fixture.node(agent().as_str(), "10.0.0.9").await;
    fixture.instance(agent().as_str(), service("web", "web", 8089)).await;
    for (nth, (near, first)) in
        [("_agent", "10.0.0.9"), ("BAR", "10.0.0.2"), ("nobody", "")].into_iter().enumerate()
    {
        let target = QueryTarget {
            service: "web".to_owned(),
            near: near.to_owned(),
            ..QueryTarget::default()
        };
        fixture
            .query(QueryDef {
                id: QueryId(nth as u128 + 1),
                name: format!("q{nth}"),
                session: None,
                token: String::new(),
                template: QueryTemplate::default(),
                target,
                ttl: None,
                ttl_text: String::new(),
            })
            .await;
        let mut firsts = BTreeSet::new();
        for _ in 0..50 {
            let reply = fixture.ask(&format!("q{nth}.query.consul."), A);
            assert_eq!(reply.message.answers.len(), 3);
            firsts.insert(reply.message.answers[0].data.to_string());
            let reply = fixture.ask(&format!("q{nth}.query.consul."), SRV);
            if near == "_agent" {
                assert!(reply.message.answers[0].data.to_string().contains(" 8089 "));
            }
        }
        match first {
            "" => assert_eq!(firsts.len(), 3),
            first => assert_eq!(firsts.into_iter().collect::<Vec<_>>(), [first]),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_are_answered_whatever_their_health() {
    let mut fixture = fixture().await;
    let mut def = node("six", "fd00::6");
    def.meta.insert("key".to_owned(), "value".to_owned());
    def.meta.insert("rfc1035-spf".to_owned(), "v=spf1 x".to_owned());
    def.meta.insert("long".to_owned(), "x".repeat(300));
    fixture.ops(vec![CatalogOp::PutNode(def)]).await;
    fixture.health("foo", "", Health::Critical).await;
    assert_eq!(fixture.ask("foo.node.consul.", A).answers(), ["foo.node.consul. 0 IN A 10.0.0.1"]);
    fixture.ask("foo.node.consul.", AAAA).assert_no_data();
    fixture.ask("foo.node.consul.", TXT).assert_no_data();
    fixture.ask("six.node.consul.", A).assert_no_data();
    let reply = fixture.ask("six.node.consul.", AAAA);
    assert_eq!(reply.answers(), ["six.node.consul. 0 IN AAAA fd00::6"]);
    assert_eq!(reply.additionals().len(), 3);
    let texts = fixture.ask("six.node.consul.", TXT).answers();
    assert_eq!(texts.len(), 3);
    assert!(texts.contains(&"six.node.consul. 0 IN TXT key=value".to_owned()), "{texts:?}");
    assert!(texts.contains(&"six.node.consul. 0 IN TXT v=spf1 x".to_owned()), "{texts:?}");
}

#[tokio::test(start_paused = true)]
async fn an_address_is_its_own_name() {
    let mut fixture = fixture().await;
    let reply = fixture.ask("0A000001.addr.dc1.consul.", A);
    assert_eq!(reply.answers(), ["0A000001.addr.dc1.consul. 0 IN A 10.0.0.1"]);
    fixture.ask("0a000001.addr.consul.", AAAA).assert_no_data();
    let six = "fd000000000000000000000000000099.addr.consul.";
    assert_eq!(fixture.ask(six, AAAA).answers(), [format!("{six} 0 IN AAAA fd00::99")]);
}

#[tokio::test(start_paused = true)]
async fn an_instance_with_its_own_address_is_named_by_it() {
    let mut fixture = fixture().await;
    let mut def = service("db", "db", 90);
    def.address = "10.9.8.7".into();
    fixture.instance("foo", def).await;
    let reply = fixture.ask("db.service.consul.", SRV);
    assert_eq!(reply.answers(), ["db.service.consul. 0 IN SRV 1 1 90 0a090807.addr.dc1.consul."]);
    assert_eq!(reply.additionals(), ["0a090807.addr.dc1.consul. 0 IN A 10.9.8.7"]);
}

#[tokio::test(start_paused = true)]
async fn host_names_are_aliases_only_where_nothing_has_an_address() {
    let mut fixture = fixture().await;
    for (id, address) in [("a", "www.example.com"), ("b", "foo.node.consul")] {
        let mut def = service(id, &format!("alias-{id}"), 80);
        def.address = address.into();
        fixture.instance("foo", def).await;
    }
    let outside = fixture.ask("alias-a.service.consul.", A);
    assert_eq!(outside.answers(), ["alias-a.service.consul. 0 IN CNAME www.example.com."]);
    let outside = fixture.ask("alias-a.service.consul.", SRV);
    assert_eq!(outside.answers(), ["alias-a.service.consul. 0 IN SRV 1 1 80 www.example.com."]);
    assert!(outside.additionals().is_empty());
    let inside = fixture.ask("alias-b.service.consul.", A);
    assert_eq!(
        inside.answers(),
        ["alias-b.service.consul. 0 IN CNAME foo.node.consul.", "foo.node.consul. 0 IN A 10.0.0.1"]
    );
    let inside = fixture.ask("alias-b.service.consul.", SRV);
    assert_eq!(inside.additionals(), ["foo.node.consul. 0 IN A 10.0.0.1"]);

    let mut def = service("c", "alias-a", 80);
    def.address = "10.1.1.1".into();
    fixture.instance("bar", def).await;
    let mixed = fixture.ask("alias-a.service.consul.", A);
    assert_eq!(mixed.answers(), ["alias-a.service.consul. 0 IN A 10.1.1.1"]);
    fixture.ask("alias-a.service.consul.", AAAA).assert_no_data();
    fixture.ask("alias-a.service.consul.", CNAME).assert_no_data();
    let alias = fixture.ask("alias-b.service.consul.", CNAME);
    assert_eq!(alias.answers(), ["alias-b.service.consul. 0 IN CNAME foo.node.consul."]);
}

#[tokio::test(start_paused = true)]
async fn a_service_that_names_itself_falls_back_to_its_node() {
    let mut fixture = fixture().await;
    let mut def = service("me", "me", 80);
    def.address = "me.service.consul".into();
    fixture.instance("foo", def).await;
    assert_eq!(
        fixture.ask("me.service.consul.", A).answers(),
        ["me.service.consul. 0 IN A 10.0.0.1"]
    );
    let srv = fixture.ask("me.service.consul.", SRV);
    assert_eq!(srv.answers(), ["me.service.consul. 0 IN SRV 1 1 80 foo.node.dc1.consul."]);
}

#[tokio::test(start_paused = true)]
async fn cname_loops_end() {
    let mut fixture = fixture().await;
    for (name, address) in [("x", "y.service.consul"), ("y", "x.service.consul")] {
        let mut def = service(name, name, 80);
        def.address = address.into();
        fixture.instance("foo", def).await;
    }
    let reply = fixture.ask("x.service.consul.", A);
    assert_eq!(reply.answers(), ["x.service.consul. 0 IN CNAME y.service.consul."]);
}

#[tokio::test(start_paused = true)]
async fn a_node_name_that_dns_cannot_carry_becomes_an_address() {
    for name in [&*"n".repeat(64), "my host", "-x-"] {
        let mut fixture = fixture().await;
        fixture.node(name, "10.0.0.9").await;
        fixture.instance(name, service("l", "odd", 80)).await;
        let reply = fixture.ask("odd.service.consul.", SRV);
        let expected = "odd.service.consul. 0 IN SRV 1 1 80 0a000009.addr.dc1.consul.";
        assert_eq!(reply.answers(), [expected], "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_healthy_are_answered() {
    let mut fixture = fixture().await;
    fixture.health("foo", "web", Health::Warning).await;
    assert_eq!(fixture.ask("web.service.consul.", A).answers().len(), 2);
    let strict = Config { only_passing: true, ..Config::default() };
    let zone = Arc::new(strict.zone(agent()).unwrap());
    let loose = std::mem::replace(&mut fixture.responder, Responder::new(zone));
    assert_eq!(fixture.ask("web.service.consul.", A).answers().len(), 1);
    fixture.responder = loose;
    fixture.health("foo", "web", Health::Critical).await;
    assert_eq!(
        fixture.ask("web.service.consul.", A).answers(),
        ["web.service.consul. 0 IN A 10.0.0.2"]
    );
    fixture.health("bar", "", Health::Critical).await;
    fixture.ask("web.service.consul.", A).assert_absent();
    fixture.ask("2.web.service.consul.", A).assert_absent();
    fixture.health("bar", "", Health::Passing).await;
    assert_eq!(fixture.ask("web.service.consul.", A).answers().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn cached_answers_follow_every_change() {
    let mut fixture = fixture().await;
    let srv = |fixture: &mut Fixture| fixture.ask("web.service.consul.", SRV).answers().concat();
    assert!(srv(&mut fixture).contains(" 8080 "));
    fixture.instance("foo", service("web", "web", 9999)).await;
    assert!(srv(&mut fixture).contains(" 9999 "));
    fixture.node("foo", "10.0.0.77").await;
    let reply = fixture.ask("web.service.consul.", SRV);
    assert!(reply.additionals().concat().contains("10.0.0.77"));
    let mut def = node("foo", "10.0.0.77");
    def.meta.insert("k".to_owned(), "v".to_owned());
    fixture.ops(vec![CatalogOp::PutNode(def)]).await;
    assert!(fixture.ask("web.service.consul.", SRV).additionals().concat().contains("k=v"));
    fixture.ops(vec![CatalogOp::RemoveNode(Folded::new("foo"))]).await;
    assert_eq!(fixture.ask("web.service.consul.", SRV).answers().len(), 1);
    // An unrelated change doesn't affect the answer.
    fixture.node("other", "10.1.0.1").await;
    assert_eq!(fixture.ask("web.service.consul.", SRV).answers().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn cached_answers_of_a_prepared_query_follow_its_changes() {
    let mut fixture = fixture().await;
    let def = |seconds| QueryDef {
        id: QueryId(1),
        name: "q".to_owned(),
        session: None,
        token: String::new(),
        template: QueryTemplate::default(),
        target: QueryTarget { service: "web".to_owned(), ..Default::default() },
        ttl: Some(Duration::from_secs(seconds)),
        ttl_text: String::new(),
    };
    let ttl = |fixture: &mut Fixture| fixture.ask("q.query.consul.", A).message.answers[0].ttl;
    fixture.query(def(5)).await;
    assert_eq!(ttl(&mut fixture), 5);
    fixture.cluster.propose(Command::QueryPut { def: def(7), new: false }).await.unwrap();
    assert_eq!(ttl(&mut fixture), 7);
    fixture.cluster.propose(Command::QueryDelete(QueryId(1))).await.unwrap();
    fixture.ask("q.query.consul.", A).assert_absent();
}

#[tokio::test(start_paused = true)]
async fn the_apex_has_soa_and_ns_and_nothing_else_has() {
    let mut fixture = fixture().await;
    fixture.node("n1", "10.0.0.8").await;
    let soa = fixture.ask("consul.", SOA);
    let index = fixture.cluster.snapshot().index();
    assert_eq!(
        soa.answers(),
        [format!("consul. 0 IN SOA ns.consul. hostmaster.consul. {index} 3600 600 86400 0")]
    );
    assert_eq!(soa.authorities(), ["consul. 0 IN NS n1.node.dc1.consul."]);
    assert_eq!(soa.additionals(), ["n1.node.dc1.consul. 0 IN A 10.0.0.8"]);
    let ns = fixture.ask("remora.", NS);
    assert_eq!(ns.answers(), ["remora. 0 IN NS n1.node.dc1.remora."]);
    assert_eq!(ns.additionals(), ["n1.node.dc1.remora. 0 IN A 10.0.0.8"]);
    assert_eq!(fixture.ask("ns.consul.", A).answers(), ["ns.consul. 0 IN A 10.0.0.8"]);
    fixture.ask("ns.consul.", TXT).assert_no_data();
}

#[tokio::test(start_paused = true)]
async fn reverse_lookups_return_ptr_records() {
    let mut fixture = fixture().await;
    let reply = fixture.ask("1.0.0.10.in-addr.arpa.", PTR);
    assert_eq!(reply.answers(), ["1.0.0.10.in-addr.arpa. 0 IN PTR foo.node.dc1.remora."]);
    let mut def = service("db", "db", 90);
    def.address = "fd00::99".into();
    fixture.instance("foo", def).await;
    let nibbles = format!("9.9.{}0.0.d.f.ip6.arpa.", "0.".repeat(26));
    let reply = fixture.ask(&nibbles, PTR);
    assert_eq!(reply.answers(), [format!("{nibbles} 0 IN PTR db.service.dc1.remora.")]);
    let other = fixture.ask("1.0.0.10.in-addr.arpa.", A);
    assert_eq!((other.rcode().as_str(), other.answers().len()), ("NoError", 0));
    // No node has the address, and there is no server to forward to. Prefixes of addresses exist.
    assert_eq!(fixture.ask("9.9.9.9.in-addr.arpa.", PTR).rcode(), "NXDomain");
    assert_eq!(fixture.ask("0.10.in-addr.arpa.", A).rcode(), "NoError");
    assert_eq!(fixture.ask("nonsense.in-addr.arpa.", PTR).rcode(), "Refused");
}

#[tokio::test(start_paused = true)]
async fn a_ptr_record_has_the_ttl_of_its_node_or_service() {
    let ttl = Duration::from_secs;
    let service_ttl = vec![("db".to_owned(), ttl(7))];
    let config = Config { node_ttl: ttl(30), service_ttl, ..Config::default() };
    let mut fixture = Fixture::new(&config).await;
    let mut def = service("db", "db", 90);
    def.address = "10.9.9.9".into();
    fixture.instance("foo", def).await;
    let reply = fixture.ask("1.0.0.10.in-addr.arpa.", PTR);
    assert_eq!(reply.answers(), ["1.0.0.10.in-addr.arpa. 30 IN PTR foo.node.dc1.remora."]);
    let reply = fixture.ask("9.9.9.10.in-addr.arpa.", PTR);
    assert_eq!(reply.answers(), ["9.9.9.10.in-addr.arpa. 7 IN PTR db.service.dc1.remora."]);
}

/// BIND refuses an SOA from above the part of the zone that it forwards.
#[tokio::test(start_paused = true)]
async fn nodata_for_a_resolver_has_an_soa_of_the_queried_name() {
    let mut fixture = fixture().await;
    for (name, kind) in [("web.service.consul.", AAAA), ("1.0.0.10.in-addr.arpa.", A)] {
        let mut message = Message::from_vec(&query(name, kind, Some(1232))).unwrap();
        message.edns.as_mut().unwrap().set_dnssec_ok(true);
        let reply = fixture.ask_by(&message.to_vec().unwrap(), UDP);
        assert_eq!(reply.rcode(), "NoError");
        assert_eq!(reply.message.authorities[0].name.to_ascii(), name);
    }
}

#[tokio::test(start_paused = true)]
async fn times_to_live_follow_the_most_exact_pattern() {
    let ttl = |pattern: &str, seconds| (pattern.to_owned(), Duration::from_secs(seconds));
    let config = Config {
        node_ttl: Duration::from_secs(9),
        service_ttl: vec![ttl("*", 1), ttl("w*", 2), ttl("we*", 3), ttl("web", 4)],
        ..Config::default()
    };
    let mut fixture = Fixture::new(&config).await;
    for (name, want) in [("web", 4), ("wex", 3), ("wax", 2), ("db", 1)] {
        fixture.instance("foo", service(name, name, 1)).await;
        let reply = fixture.ask(&format!("{name}.service.consul."), SRV);
        assert_eq!(reply.message.answers[0].ttl, want, "{name}");
        assert_eq!(reply.message.additionals[0].ttl, want, "{name}");
    }
    assert_eq!(fixture.ask("foo.node.consul.", A).message.answers[0].ttl, 9);
}

#[tokio::test(start_paused = true)]
async fn the_order_is_random_and_follows_the_weights() {
    let mut fixture = fixture().await;
    let mut firsts = BTreeSet::new();
    for _ in 0..50 {
        let reply = fixture.ask("web.service.consul.", A);
        firsts.insert(reply.message.answers[0].to_string());
    }
    assert_eq!(firsts.len(), 2);
    for (node, weights) in [("foo", weighing(9, 1)), ("bar", weighing(1, 1))] {
        let mut def = service("heavy", "heavy", 80);
        def.weights = weights;
        fixture.instance(node, def).await;
    }
    let mut heavy = 0;
    for _ in 0..1000 {
        let reply = fixture.ask("heavy.service.consul.", A);
        assert_eq!(reply.message.answers.len(), 2);
        heavy += usize::from(reply.message.answers[0].to_string().ends_with("10.0.0.1"));
    }
    assert!((860..940).contains(&heavy), "{heavy} of 1000, 900 expected");
    fixture.health("foo", "heavy", Health::Warning).await;
    let srv = fixture.ask("heavy.service.consul.", SRV).answers().concat();
    assert!(srv.contains("SRV 1 1 80 foo"), "{srv}");
}

#[tokio::test(start_paused = true)]
async fn instances_at_one_address_weigh_together() {
    let mut fixture = fixture().await;
    for id in ["web-2", "web-3"] {
        fixture.instance("foo", service(id, "web", 9)).await;
    }
    let mut first = 0;
    for _ in 0..1000 {
        let reply = fixture.ask("web.service.consul.", A);
        first += usize::from(reply.message.answers[0].to_string().ends_with("10.0.0.1"));
    }
    assert!((690..810).contains(&first), "{first} of 1000, 750 expected");
}

#[tokio::test(start_paused = true)]
async fn a_target_has_its_address_whoever_else_is_on_its_node() {
    let mut fixture = fixture().await;
    let mut def = node("foo", "10.0.0.1");
    def.meta.insert("k".to_owned(), "v".to_owned());
    fixture.ops(vec![CatalogOp::PutNode(def)]).await;
    let def = ServiceDef { address: "10.9.9.9".into(), ..service("web-2", "web", 9) };
    fixture.instance("foo", def).await;
    // The order differs each time, and each of the records needs the node's texts.
    for _ in 0..20 {
        let additionals = fixture.ask("web.service.consul.", SRV).additionals();
        assert_eq!(additionals.len(), 4, "{additionals:?}");
        let address = "foo.node.dc1.consul. 0 IN A 10.0.0.1".to_owned();
        assert!(additionals.contains(&address), "{additionals:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn equal_records_are_given_once() {
    let mut fixture = fixture().await;
    fixture.instance("foo", service("web-2", "web", 8080)).await;
    fixture.instance("foo", service("web-3", "web", 8090)).await;
    assert_eq!(fixture.ask("web.service.consul.", A).answers().len(), 2);
    let reply = fixture.ask("web.service.consul.", SRV);
    assert_eq!(reply.answers().len(), 3);
    assert_eq!(reply.additionals().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_agent_without_a_state_never_answers_nxdomain() {
    let mut fixture = fixture().await;
    let state = fixture.cluster.snapshot();
    let extended = |message: &Message| {
        let edns = message.edns.as_ref().unwrap();
        let option = edns.option(EdnsCode::Unknown(15));
        option.map(|option| Vec::<u8>::try_from(option).unwrap())
    };
    for (state_age, rcode, code) in [
        (StateAge::Nothing, "ServFail", Some(14)),
        (StateAge::Expired, "ServFail", Some(22)),
        (StateAge::Stale(&state), "NoError", Some(3)),
        (StateAge::Current(&state), "NoError", None),
    ] {
        for name in ["web.service.consul.", "1.0.0.10.in-addr.arpa."] {
            let packet = query(name, ANY, Some(1232));
            let mut out = Vec::new();
            fixture.responder.answer(&packet, state_age, UDP, &mut fixture.rng, &mut out);
            let message = Message::from_vec(&out).unwrap();
            assert_eq!(format!("{:?}", message.metadata.response_code), rcode);
            assert_eq!(extended(&message), code.map(|code| vec![0, code]), "{name}");
        }
        // Without EDNS there is no place for an extended error.
        let packet = query("web.service.consul.", A, None);
        let mut out = Vec::new();
        fixture.responder.answer(&packet, state_age, UDP, &mut fixture.rng, &mut out);
        assert!(Message::from_vec(&out).unwrap().edns.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn foreign_names_are_refused_or_forwarded() {
    let mut fixture = fixture().await;
    assert_eq!(fixture.ask("example.com.", A).rcode(), "Refused");
    assert_eq!(fixture.ask("notconsul.", A).rcode(), "Refused");
    assert_eq!(fixture.ask(".", NS).rcode(), "Refused");
    let config = Config { forward: crate::Forward::System, ..Config::default() };
    fixture.responder = Responder::new(Arc::new(config.zone(agent()).unwrap()));
    let mut packet = query("example.com.", A, None);
    assert_eq!(fixture.raw(&packet, UDP).0, ResponseKind::Forward { qtype: 1 });
    packet[2] &= 0xfe;
    assert_eq!(fixture.ask_by(&packet, UDP).rcode(), "Refused");
    assert!(fixture.ask("web.service.consul.", A).message.metadata.recursion_available);
}
