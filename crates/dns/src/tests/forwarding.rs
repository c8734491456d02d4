//! Forwarded names: resolved by the configured name servers, cached, and never slowing local names.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RData;
use hickory_proto::rr::RecordType::{A, AAAA, SRV};
use hickory_proto::rr::rdata::{NULL, SOA};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use remora_model::limits;

use super::serving::{framed, over_udp, read, started};
use super::*;
use crate::Forward;
use crate::forward::{ClientQuery, Forwarder};

/// A name server that answers by the first label of a name, and counts the queries.
#[derive(Clone)]
struct Upstream {
    addr: SocketAddr,
    asked: Arc<AtomicUsize>,
    /// The response code for every name.
    rcode: Option<ResponseCode>,
}

impl Upstream {
    async fn start() -> Upstream {
        Upstream::with_rcode(None).await
    }

    async fn with_rcode(rcode: Option<ResponseCode>) -> Upstream {
        let (tcp, udp) = loop {
            let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
            // A free TCP port may be in use for UDP.
            if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()).await {
                break (tcp, udp);
            }
        };
        let addr = tcp.local_addr().unwrap();
        let upstream = Upstream { addr, asked: Arc::default(), rcode };
        let serving = upstream.clone();
        tokio::spawn(async move {
            let mut buffer = [0; 1500];
            while let Ok((len, from)) = udp.recv_from(&mut buffer).await {
                if let Some(answer) = serving.answer(&buffer[..len], false) {
                    // A forged response comes first, with another id.
                    let mut forged = answer.clone();
                    forged[0] ^= 0xff;
                    udp.send_to(&forged, from).await.unwrap();
                    udp.send_to(&answer, from).await.unwrap();
                }
            }
        });
        let serving = upstream.clone();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = tcp.accept().await {
                let serving = serving.clone();
                tokio::spawn(async move {
                    while let Ok(len) = stream.read_u16().await {
                        let mut packet = vec![0; usize::from(len)];
                        stream.read_exact(&mut packet).await.unwrap();
                        if let Some(answer) = serving.answer(&packet, true) {
                            stream.write_all(&framed(&answer)).await.unwrap();
                        }
                    }
                });
            }
        });
        upstream
    }

    fn answer(&self, packet: &[u8], tcp: bool) -> Option<Vec<u8>> {
        self.asked.fetch_add(1, Ordering::Relaxed);
        let query = Message::from_vec(packet).unwrap();
        let asked = query.queries[0].clone();
        let mut answer = Message::response(query.metadata.id, query.metadata.op_code);
        answer.add_query(asked.clone());
        answer.metadata.recursion_available = true;
        let name = asked.name().to_ascii().to_lowercase();
        let record = |nth: u8| {
            let data = RData::A(Ipv4Addr::new(192, 0, 2, nth).into());
            Record::from_rdata(asked.name().clone(), 77, data)
        };
        if let Some(rcode) = self.rcode {
            answer.metadata.response_code = rcode;
            return Some(answer.to_vec().unwrap());
        }
        // Validated, and with signatures for clients that accept them.
        answer.metadata.authentic_data = query.metadata.authentic_data;
        if query.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok) {
            let rdata = NULL::with(vec![0; 20]);
            let data = RData::Unknown { code: RecordType::RRSIG, rdata };
            answer.answers.push(Record::from_rdata(asked.name().clone(), 77, data));
        }
        match name.split('.').next().unwrap() {
            "drop" => return None,
            "fail" => answer.metadata.response_code = ResponseCode::ServFail,
            "nx" => {
                answer.metadata.response_code = ResponseCode::NXDomain;
                let zone = Name::from_ascii("test.").unwrap();
                let soa = SOA::new(zone.clone(), zone.clone(), 1, 2, 3, 4, 50);
                answer.authorities.push(Record::from_rdata(zone, 60, RData::SOA(soa)));
            }
            "big" if !tcp => {
                answer.metadata.truncation = true;
                answer.answers.extend((0..100).map(record));
                // The packet ends inside a record.
                return Some(answer.to_vec().unwrap()[..512].to_vec());
            }
            "big" => answer.answers.extend((0..100).map(record)),
            _ if asked.query_type() == A => answer.answers.push(record(9)),
            _ => {}
        }
        Some(answer.to_vec().unwrap())
    }

    fn asked(&self) -> usize {
        self.asked.load(Ordering::Relaxed)
    }
}

fn forwarding(servers: Vec<SocketAddr>) -> Config {
    Config { forward: Forward::Servers(servers), ..Config::default() }
}

#[tokio::test]
async fn foreign_names_are_forwarded_once_and_cached() {
    let fixture = Fixture::new(&Config::default()).await;
    let upstream = Upstream::start().await;
    let (handle, context, metrics) = started(&fixture, forwarding(vec![upstream.addr])).await;
    let to = handle.addrs[0];
    for _ in 0..3 {
        let message = over_udp(to, &query("WWW.example.TEST.", A, None)).await;
        assert_eq!(message.metadata.id, 0x1234);
        assert!(message.metadata.recursion_available && !message.metadata.authoritative);
        assert_eq!(message.queries[0].name().to_ascii(), "WWW.example.TEST.");
        assert_eq!(lines(&message.answers), ["WWW.example.TEST. 77 IN A 192.0.2.9"]);
        assert!(message.edns.is_none());
    }
    assert_eq!(upstream.asked(), 1, "it is remembered");
    let message = over_udp(to, &query("nx.example.test.", A, Some(1232))).await;
    assert_eq!(message.metadata.response_code, ResponseCode::NXDomain);
    assert_eq!(message.authorities[0].record_type(), RecordType::SOA);
    assert_eq!(message.edns.unwrap().max_payload(), 1232);
    let message = over_udp(to, &query("www.example.test.", AAAA, None)).await;
    assert_eq!(message.metadata.response_code, ResponseCode::NoError);
    assert!(message.answers.is_empty());
    let message = over_udp(to, &query("fail.example.test.", A, None)).await;
    assert_eq!(message.metadata.response_code, ResponseCode::ServFail);
    assert!(metrics.encode().contains("remora_dns_forwarded_total 6"));
    // A client that doesn't request recursion gets none.
    let mut packet = query("www.example.test.", A, None);
    packet[2] &= 0xfe;
    let message = over_udp(to, &packet).await;
    assert_eq!(message.metadata.response_code, ResponseCode::Refused);
    context.shutdown.begin();
}

#[tokio::test]
async fn signatures_are_passed_to_clients_that_request_them() {
    let fixture = Fixture::new(&Config::default()).await;
    let upstream = Upstream::start().await;
    let (handle, context, _) = started(&fixture, forwarding(vec![upstream.addr])).await;
    let plain = Message::from_vec(&query("www.example.test.", A, Some(1232))).unwrap();
    let mut validating = plain.clone();
    validating.edns.as_mut().unwrap().set_dnssec_ok(true);
    let mut with_dnssec = plain.clone();
    with_dnssec.metadata.authentic_data = true;
    // Twice: the second response comes from the cache.
    for _ in 0..2 {
        for (asked, records, authentic) in
            [(&plain, 1, false), (&validating, 2, true), (&with_dnssec, 1, true)]
        {
            let message = over_udp(handle.addrs[0], &asked.to_vec().unwrap()).await;
            assert_eq!(message.answers.len(), records);
            assert_eq!(message.metadata.authentic_data, authentic);
            assert_eq!(message.edns.unwrap().flags().dnssec_ok, records == 2);
        }
    }
    assert_eq!(upstream.asked(), 2);
    context.shutdown.begin();
}

#[tokio::test]
async fn a_truncated_upstream_response_is_retried_over_tcp() {
    let fixture = Fixture::new(&Config::default()).await;
    let upstream = Upstream::start().await;
    let (handle, context, _) = started(&fixture, forwarding(vec![upstream.addr])).await;
    let to = handle.addrs[0];
    let message = over_udp(to, &query("big.example.test.", A, Some(4096))).await;
    assert_eq!(message.answers.len(), 100);
    // The response is truncated again for clients that accept less.
    let message = over_udp(to, &query("big.example.test.", A, None)).await;
    assert!(message.metadata.truncation && message.answers.len() < 40);
    let mut stream = TcpStream::connect(to).await.unwrap();
    stream.write_all(&framed(&query("big.example.test.", A, None))).await.unwrap();
    assert_eq!(read(&mut stream).await.answers.len(), 100);
    context.shutdown.begin();
}

#[tokio::test]
async fn an_unresponsive_server_is_skipped_and_delays_no_other_query() {
    let fixture = Fixture::new(&Config::default()).await;
    let unresponsive = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let upstream = Upstream::start().await;
    let servers = vec![unresponsive.local_addr().unwrap(), upstream.addr];
    let (handle, context, _) = started(&fixture, forwarding(servers)).await;
    let message = over_udp(handle.addrs[0], &query("www.example.test.", A, None)).await;
    assert_eq!(message.answers.len(), 1);
    // On one connection, a name that no server answers doesn't delay later queries.
    let mut stream = TcpStream::connect(handle.addrs[0]).await.unwrap();
    for (id, name) in [(1, "drop.example.test."), (2, "web.service.consul.")] {
        let mut packet = query(name, A, None);
        packet[1] = id;
        stream.write_all(&framed(&packet)).await.unwrap();
    }
    let message = read(&mut stream).await;
    assert_eq!((message.metadata.id & 0xff, message.answers.len()), (2, 2));
    let message = read(&mut stream).await;
    assert_eq!(message.metadata.id & 0xff, 1);
    assert_eq!(message.metadata.response_code, ResponseCode::ServFail);
    context.shutdown.begin();
}

#[tokio::test]
async fn servers_are_tried_in_order_until_one_answers() {
    let fixture = Fixture::new(&Config::default()).await;
    let knows = Upstream::start().await;
    for rcode in [ResponseCode::Refused, ResponseCode::ServFail] {
        let failing = Upstream::with_rcode(Some(rcode)).await;
        let servers = vec![failing.addr, knows.addr];
        let (handle, context, _) = started(&fixture, forwarding(servers)).await;
        for nth in 0..10 {
            let name = format!("{nth}-{rcode:?}.example.test.").to_lowercase();
            let message = over_udp(handle.addrs[0], &query(&name, A, None)).await;
            assert_eq!(message.answers.len(), 1, "{rcode}");
        }
        assert!(failing.asked() >= 10);
        context.shutdown.begin();
    }
    // The first server's response counts, even a negative one.
    let denies = Upstream::with_rcode(Some(ResponseCode::NXDomain)).await;
    let before = knows.asked();
    let (handle, context, _) = started(&fixture, forwarding(vec![denies.addr, knows.addr])).await;
    for _ in 0..10 {
        let message = over_udp(handle.addrs[0], &query("www.example.test.", A, None)).await;
        assert_eq!(message.metadata.response_code, ResponseCode::NXDomain);
    }
    assert_eq!(knows.asked(), before);
    context.shutdown.begin();
}

#[tokio::test]
async fn cached_responses_bypass_the_in_flight_limits() {
    let upstream = Upstream::start().await;
    let forwarder = Forwarder::new(&Forward::Servers(vec![upstream.addr]), &[]);
    let (this_host, other) = (Ipv4Addr::LOCALHOST, Ipv4Addr::new(192, 0, 2, 1));
    let forward_from = async |from: Ipv4Addr, name: &str| {
        let packet = query(name, A, None);
        let asked = ClientQuery { packet: &packet, from: (from, 1).into(), channel: UDP };
        forwarder.forward(asked, b"refused".to_vec()).await
    };
    let take = |from: Ipv4Addr, count| -> Vec<_> {
        let permit = |_| forwarder.permits.acquire(from.into(), usize::MAX).unwrap();
        (0..count).map(permit).collect()
    };
    let known = forward_from(other, "www.example.test.").await;
    assert_eq!(Message::from_vec(&known).unwrap().answers.len(), 1);
    let permits = take(Ipv4Addr::new(192, 0, 2, 2), limits::DNS_FORWARDS);
    assert_eq!(forward_from(other, "www.example.test.").await, known);
    assert_eq!(forward_from(other, "new.example.test.").await, b"refused");
    assert_eq!(forward_from(this_host, "new.example.test.").await, b"refused");
    drop(permits);
    // A remote source may use only some of the forwarding slots. Loopback may use all of them.
    let permits = [other, this_host].map(|from| take(from, limits::DNS_FORWARDS_PER_SOURCE));
    assert_eq!(forward_from(other, "new.example.test.").await, b"refused");
    assert_ne!(forward_from(this_host, "newer.example.test.").await, b"refused");
    drop(permits);
    assert_ne!(forward_from(other, "new.example.test.").await, b"refused");
}

#[tokio::test]
async fn unresolved_hosts_cause_servfail_or_a_prompt_partial_answer() {
    let fixture = Fixture::new(&Config::default()).await;
    for host in ["drop", "fail", "big"] {
        let mut def = service(host, host, 80);
        def.address = format!("{host}.example.test").into();
        fixture.instance("foo", def).await;
    }
    let upstream = Upstream::start().await;
    let (handle, context, _) = started(&fixture, forwarding(vec![upstream.addr])).await;
    let to = handle.addrs[0];
    // The partial answer overtakes an earlier query that waits for the forwarding timeout.
    let mut stream = TcpStream::connect(to).await.unwrap();
    let queries = [query("drop.example.test.", A, None), query("drop.service.consul.", SRV, None)];
    stream.write_all(&queries.map(|query| framed(&query)).concat()).await.unwrap();
    let message = read(&mut stream).await;
    assert_eq!(message.queries[0].query_type(), SRV);
    assert_eq!((message.answers.len(), message.additionals.len()), (1, 0));
    let message = over_udp(to, &query("fail.service.consul.", A, None)).await;
    assert_eq!(message.metadata.response_code, ResponseCode::ServFail);
    // A client retries over TCP for an answer that doesn't fit.
    let message = over_udp(to, &query("big.service.consul.", A, None)).await;
    assert!(message.metadata.truncation && message.answers.len() > 1);
    let mut stream = TcpStream::connect(to).await.unwrap();
    stream.write_all(&framed(&query("big.service.consul.", A, None))).await.unwrap();
    let message = read(&mut stream).await;
    assert!(!message.metadata.truncation);
    assert_eq!(message.answers.len(), 101);
    context.shutdown.begin();
}

#[tokio::test]
async fn foreign_hosts_come_with_their_addresses() {
    let config = Config {
        service_ttl: vec![("far".to_owned(), Duration::from_secs(5))],
        ..Config::default()
    };
    let fixture = Fixture::new(&config).await;
    let mut def = service("far", "far", 80);
    def.address = "www.example.test".into();
    fixture.instance("foo", def).await;
    let def = ServiceDef { address: "far.service.consul".into(), ..service("by", "by", 80) };
    fixture.instance("foo", def).await;
    let upstream = Upstream::start().await;
    let forward = Forward::Servers(vec![upstream.addr]);
    let (handle, context, _) = started(&fixture, Config { forward, ..config.clone() }).await;
    let to = handle.addrs[0];
    // A cache that kept the CNAME would find no other records of the name.
    let alias = "far.service.consul. 0 IN CNAME www.example.test.";
    for edns in [None, Some(1232)] {
        let message = over_udp(to, &query("far.service.consul.", A, edns)).await;
        assert_eq!(lines(&message.answers), [alias, "www.example.test. 77 IN A 192.0.2.9"]);
        assert!(message.metadata.authoritative);
        assert_eq!(message.edns.is_some(), edns.is_some());
        let message = over_udp(to, &query("far.service.consul.", SRV, edns)).await;
        // The TTL is no longer than that of the record that leads to it.
        assert_eq!(lines(&message.additionals), ["www.example.test. 5 IN A 192.0.2.9"]);
    }
    let message = over_udp(to, &query("far.service.consul.", AAAA, None)).await;
    assert_eq!(lines(&message.answers), [alias]);
    // A resolver gets the addresses alone, and finds other records of the name as well.
    let mut packet = Message::from_vec(&query("far.service.consul.", A, Some(1232))).unwrap();
    packet.edns.as_mut().unwrap().set_dnssec_ok(true);
    let message = over_udp(to, &packet.to_vec().unwrap()).await;
    assert_eq!(lines(&message.answers), ["far.service.consul. 0 IN A 192.0.2.9"]);
    // The same holds for a name of ours that leads there.
    let message = over_udp(to, &query("by.service.consul.", A, None)).await;
    let address = |ttl: u32| format!("www.example.test. {ttl} IN A 192.0.2.9");
    assert!(lines(&message.answers).contains(&address(77)), "{:?}", message.answers);
    let message = over_udp(to, &query("by.service.consul.", SRV, None)).await;
    assert!(lines(&message.additionals).contains(&address(0)), "{:?}", message.additionals);
    // Without a server to forward to, the answer is the CNAME alone, without delay.
    let (handle, _, _) = started(&fixture, config).await;
    let message = over_udp(handle.addrs[0], &query("far.service.consul.", A, None)).await;
    assert_eq!(lines(&message.answers), [alias]);
    context.shutdown.begin();
}

#[tokio::test]
async fn queries_are_never_forwarded_to_our_own_listeners() {
    let mut fixture = Fixture::new(&Config::default()).await;
    let own: SocketAddr = ([127, 0, 0, 1], 53).into();
    let servers = Forward::Servers(vec![own]);
    let forwarder = Forwarder::new(&servers, &[([0, 0, 0, 0], 53).into()]);
    assert!(forwarder.is_empty());
    let asked = query("example.com.", A, None);
    let (_, refusal) = fixture.raw(&asked, UDP);
    let asked = ClientQuery { packet: &asked, from: own, channel: UDP };
    assert_eq!(forwarder.forward(asked, refusal.clone()).await, refusal);
}
