//! The size of answers: EDNS, truncation, configured limits.

use hickory_proto::rr::RecordType::{A, SRV, TXT};

use super::*;

/// Returns one service with many instances, each on a node of its own.
async fn large_service(config: &Config, size: usize) -> Fixture {
    large_weighted_service(config, size, |_| weighing(1, 1)).await
}

/// Returns a service like [`large_service`], with a weight for each instance.
async fn large_weighted_service(
    config: &Config,
    size: usize,
    weights: fn(usize) -> Weights,
) -> Fixture {
    let fixture = Fixture::empty(config);
    let mut ops = Vec::new();
    for nth in 0..size {
        let name = format!("node-{nth}");
        ops.push(CatalogOp::PutNode(node(&name, &format!("10.1.{}.{}", nth / 256, nth % 256))));
        let def = ServiceDef { weights: weights(nth), ..service("web", "web", 80) };
        ops.push(CatalogOp::PutInstance { node: Folded::new(&name), def, source: Source::Catalog });
    }
    fixture.ops(ops).await;
    fixture
}

#[tokio::test(start_paused = true)]
async fn an_answer_fits_what_the_client_takes() {
    let mut fixture = large_service(&Config::default(), 100).await;
    for (edns, most, answers) in [
        (None, 512, 29),
        (Some(0), 512, 29),
        (Some(100), 512, 29),
        (Some(1232), 1232, 74),
        (Some(4096), 4096, 100),
    ] {
        let reply = fixture.ask_by(&query("web.service.consul.", A, edns), UDP);
        assert!(reply.size <= most, "{} bytes for {edns:?}", reply.size);
        assert_eq!(reply.message.answers.len(), answers, "{edns:?}");
        assert_eq!(reply.message.metadata.truncation, answers < 100, "{edns:?}");
        assert_eq!(reply.message.edns.is_some(), edns.is_some());
    }
    let remote = Channel::Udp { most: 1232 };
    let reply = fixture.ask_by(&query("web.service.consul.", A, Some(4096)), remote);
    assert!(reply.size <= 1232 && reply.message.metadata.truncation);
    let reply = fixture.ask_by(&query("web.service.consul.", A, None), Channel::Tcp);
    assert_eq!(reply.message.answers.len(), 100);
    assert!(!reply.message.metadata.truncation);
}

#[tokio::test(start_paused = true)]
async fn every_edns_size_is_respected_and_filled() {
    let mut fixture = large_service(&Config::default(), 100).await;
    let mut packet = query("web.service.consul.", A, Some(512));
    let size_at = packet.len() - 8;
    for advertised in [0, 1, 100, 511].into_iter().chain(512..600) {
        let room = usize::from(advertised).max(512);
        packet[size_at..size_at + 2].copy_from_slice(&u16::to_be_bytes(advertised));
        let reply = fixture.ask_by(&packet, UDP);
        assert!(reply.size <= room, "{} bytes for {advertised}", reply.size);
        assert!(reply.size + 16 > room, "{} bytes for {advertised}", reply.size);
    }
}

#[tokio::test(start_paused = true)]
async fn additional_records_go_first_and_without_truncation() {
    let mut fixture = large_service(&Config::default(), 9).await;
    let reply = fixture.ask_by(&query("web.service.consul.", SRV, None), UDP);
    assert_eq!(reply.message.answers.len(), 9);
    assert!(reply.message.additionals.len() < 9);
    assert!(!reply.message.metadata.truncation);
    let whole = fixture.ask("web.service.consul.", SRV);
    assert_eq!(whole.message.additionals.len(), 9);
}

#[tokio::test(start_paused = true)]
async fn each_target_of_a_truncated_answer_has_its_address() {
    let mut fixture = large_service(&Config::default(), 600).await;
    for size in [None, Some(600), Some(1232), Some(4096), Some(20_000)] {
        let message = fixture.ask_by(&query("web.service.consul.", SRV, size), UDP).message;
        assert!(message.metadata.truncation && message.answers.len() >= 3, "{size:?}");
        assert_eq!(message.additionals.len(), message.answers.len(), "{size:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_huge_service_is_cut_fairly() {
    let mut fixture = large_service(&Config::default(), 3000).await;
    let reply = fixture.ask_by(&query("web.service.consul.", SRV, None), Channel::Tcp);
    // Over TCP a client can't retry for more records, so TC isn't set.
    assert!(reply.size <= 65_535 && !reply.message.metadata.truncation);
    assert!(reply.message.answers.len() < 3000);
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..400 {
        let reply = fixture.ask_by(&query("web.service.consul.", A, None), UDP);
        seen.extend(reply.answers());
    }
    // Each response has 29 of 3000 records: in 11,600 draws with replacement, 2 % never occur.
    assert!(seen.len() > 2850, "{} of 3000 were seen", seen.len());
}

/// Returns how often each instance comes first, and occurs at all, in responses with room for 29.
fn shown(fixture: &mut Fixture, times: usize) -> (Vec<usize>, Vec<usize>) {
    let (mut first, mut at_all) = (vec![0; 100], vec![0; 100]);
    for _ in 0..times {
        let reply = fixture.ask_by(&query("web.service.consul.", A, None), UDP);
        let numbers = reply.message.answers.iter().map(|record| {
            let shown = record.data.to_string();
            shown.rsplit('.').next().unwrap().parse::<usize>().unwrap()
        });
        let numbers: Vec<usize> = numbers.collect();
        assert_eq!(numbers.len(), 29);
        first[numbers[0]] += 1;
        numbers.iter().for_each(|nth| at_all[*nth] += 1);
    }
    (first, at_all)
}

#[tokio::test(start_paused = true)]
async fn equal_weights_are_answered_equally_often() {
    let mut fixture = large_service(&Config::default(), 100).await;
    let (first, at_all) = shown(&mut fixture, 5000);
    // 50 and 1,450 are expected; the deviations are 7 and 32.
    assert!(first.iter().all(|times| (15..100).contains(times)), "{first:?}");
    assert!(at_all.iter().all(|times| (1290..1610).contains(times)), "{at_all:?}");
}

#[tokio::test(start_paused = true)]
async fn heavier_instances_are_cut_less_often() {
    let weights = |nth| if nth < 10 { weighing(10, 1) } else { weighing(1, 1) };
    let mut fixture = large_weighted_service(&Config::default(), 100, weights).await;
    let (first, at_all) = shown(&mut fixture, 2000);
    // Ten instances of weight 10 and ninety of weight 1: 100 of 190.
    let heavy: usize = first[..10].iter().sum();
    assert!((950..1155).contains(&heavy), "{heavy} of 2000, 1053 expected");
    assert!(at_all[..10].iter().all(|times| *times > 1800), "{at_all:?}");
    assert!(at_all[10..].iter().all(|times| (330..600).contains(times)), "{at_all:?}");
}

#[tokio::test(start_paused = true)]
async fn a_cname_answer_sets_tc_when_its_addresses_are_cut() {
    let mut fixture = large_service(&Config::default(), 100).await;
    let def = ServiceDef { address: "web.service.consul".into(), ..service("far", "far", 80) };
    fixture.instance("node-1", def).await;
    let asked = query("far.service.consul.", A, None);
    let reply = fixture.ask_by(&asked, UDP);
    assert!(reply.size <= 512 && reply.message.metadata.truncation);
    assert!((20..30).contains(&reply.message.answers.len()));
    let reply = fixture.ask_by(&asked, Channel::Tcp);
    assert_eq!(reply.message.answers.len(), 101);
    assert!(!reply.message.metadata.truncation);
}

#[test]
fn a_rate_limited_answer_is_no_larger_than_the_query() {
    let mut with_cookie = query("web.service.consul.", A, Some(4096));
    let last = with_cookie.len() - 1;
    with_cookie[last] = 12;
    with_cookie.extend(b"\0\x0a\0\x0812345678");
    for packet in [
        query("web.service.consul.", A, None),
        query("web.service.consul.", SRV, Some(4096)),
        with_cookie,
    ] {
        let mut out = vec![7];
        assert!(Responder::write_truncated(&packet, &mut out));
        assert!(out.len() <= packet.len(), "{} for {}", out.len(), packet.len());
        let message = Message::from_vec(&out).unwrap();
        assert!(message.metadata.truncation && message.answers.is_empty());
        // Without RA glibc wouldn't retry over TCP.
        assert!(message.metadata.recursion_available);
        assert_eq!((message.metadata.id, message.queries.len()), (0x1234, 1));
    }
    // A response, a truncated packet and garbage get no answer.
    let mut response = query("web.service.consul.", A, None);
    response[2] |= 0x80;
    for packet in [response.as_slice(), &response[..20], b"GET / HTTP/1.1\r\n\r\n"] {
        assert!(!Responder::write_truncated(packet, &mut Vec::new()));
    }
}

#[tokio::test(start_paused = true)]
async fn configured_limits_give_a_subset_without_truncation() {
    let config = Config { a_record_limit: Some(5), udp_answer_limit: Some(3), ..Config::default() };
    let mut fixture = large_service(&config, 100).await;
    let name = "web.service.consul.";
    let [a, srv] = [A, SRV].map(|kind| query(name, kind, Some(65_000)));
    let [plain_a, plain_srv] = [A, SRV].map(|kind| query(name, kind, None));
    for (packet, channel, want) in [
        (&plain_a, UDP, 3),
        (&plain_srv, UDP, 3),
        (&query(name, A, Some(512)), UDP, 3),
        (&a, UDP, 5),
        (&a, Channel::Tcp, 5),
        (&srv, UDP, 100),
        (&srv, Channel::Tcp, 100),
    ] {
        let reply = fixture.ask_by(packet, channel);
        assert_eq!(reply.message.answers.len(), want);
        assert!(!reply.message.metadata.truncation);
    }
    assert_eq!(fixture.ask_by(&plain_srv, UDP).message.additionals.len(), 3);
    // The limit is for services only: a node's metadata is returned in full.
    let mut def = node("talker", "10.0.0.1");
    def.meta = (0..5).map(|nth| (format!("k{nth}"), "v".to_owned())).collect();
    fixture.ops(vec![CatalogOp::PutNode(def)]).await;
    let texts = query("talker.node.consul.", TXT, None);
    assert_eq!(fixture.ask_by(&texts, UDP).message.answers.len(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_target_beyond_pointer_range_is_not_compressed() {
    // Beyond 16 KiB there are no compression pointers.
    let mut fixture = large_service(&Config::default(), 600).await;
    let reply = fixture.ask("web.service.consul.", SRV);
    assert_eq!(reply.message.answers.len(), 600);
    assert_eq!(reply.message.additionals.len(), 600);
    assert!(reply.size > 0x4000);
}
