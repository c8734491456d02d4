//! DNS over real sockets: UDP, TCP, garbage and forwarded names.

use std::net::SocketAddr;

use hickory_proto::rr::RecordType::{A, SRV};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use remora_lifecycle::TaskContext;
use remora_model::limits;
use remora_telemetry::Metrics;

use super::*;
use crate::{Error, Handle};

const TIMEOUT: Duration = Duration::from_secs(5);

fn bind(config: Config) -> Result<crate::BoundDns, Error> {
    crate::bind(config, &remora_net::SocketStore::default())
}

pub(super) async fn started(fixture: &Fixture, config: Config) -> (Handle, TaskContext, Metrics) {
    let (context, metrics) = (TaskContext::default(), Metrics::default());
    let config = Config { listen: vec![([127, 0, 0, 1], 0).into()], ..config };
    let handle =
        crate::start(bind(config).unwrap(), fixture.cluster.clone(), context.clone(), &metrics)
            .unwrap();
    (handle, context, metrics)
}

pub(super) async fn over_udp(to: SocketAddr, packet: &[u8]) -> Message {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.send_to(packet, to).await.unwrap();
    let mut buffer = [0; 4096];
    let len = timeout(TIMEOUT, socket.recv(&mut buffer)).await.unwrap().unwrap();
    Message::from_vec(&buffer[..len]).unwrap()
}

pub(super) fn framed(packet: &[u8]) -> Vec<u8> {
    [u16::try_from(packet.len()).unwrap().to_be_bytes().as_slice(), packet].concat()
}

pub(super) async fn read(stream: &mut TcpStream) -> Message {
    let read = async {
        let mut packet = vec![0; usize::from(stream.read_u16().await.unwrap())];
        stream.read_exact(&mut packet).await.unwrap();
        packet
    };
    Message::from_vec(&timeout(TIMEOUT, read).await.unwrap()).unwrap()
}

#[tokio::test]
async fn datagrams_are_answered_whatever_else_arrives() {
    let fixture = Fixture::new(&Config::default()).await;
    let (handle, context, metrics) =
        started(&fixture, Config { workers: 2, ..Config::default() }).await;
    let to = handle.addrs[0];
    let noise = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for len in [0_usize, 1, 11, 12, 13, 100, 1400] {
        noise.send_to(&vec![0x5a; len], to).await.unwrap();
    }
    for _ in 0..20 {
        let message = over_udp(to, &query("web.service.consul.", A, None)).await;
        assert_eq!(message.answers.len(), 2);
    }
    let text = metrics.encode();
    assert!(text.contains("remora_dns_queries_total{qtype=\"A\",rcode=\"NOERROR\"} 20"), "{text}");
    context.shutdown.begin();
    assert!(context.tasks.join(TIMEOUT).await);
}

#[tokio::test]
async fn pipelined_queries_are_answered_in_order() {
    let fixture = Fixture::new(&Config::default()).await;
    let (handle, context, _) = started(&fixture, Config::default()).await;
    let mut stream = TcpStream::connect(handle.addrs[0]).await.unwrap();
    let mut burst = Vec::new();
    for id in 0..50_u8 {
        let mut packet = query("web.service.consul.", A, None);
        packet[1] = id;
        burst.extend(framed(&packet));
    }
    stream.write_all(&burst).await.unwrap();
    for id in 0..50 {
        let message = read(&mut stream).await;
        assert_eq!((message.metadata.id & 0xff, message.answers.len()), (id, 2));
    }
    // Garbage closes its own connection, but no other.
    let mut garbage_client = TcpStream::connect(handle.addrs[0]).await.unwrap();
    garbage_client.write_all(&framed(b"GET / HTTP/1.1\r\n\r\n")).await.unwrap();
    let message = read(&mut garbage_client).await;
    assert_eq!(format!("{:?}", message.metadata.response_code), "NotImp");
    garbage_client.write_all(&framed(b"GET /")).await.unwrap();
    let mut rest = Vec::new();
    assert_eq!(timeout(TIMEOUT, garbage_client.read_to_end(&mut rest)).await.unwrap().unwrap(), 0);
    stream.write_all(&framed(&query("web.service.consul.", A, None))).await.unwrap();
    assert_eq!(read(&mut stream).await.answers.len(), 2);
    context.shutdown.begin();
    assert!(context.tasks.join(TIMEOUT).await);
}

#[tokio::test]
async fn this_host_may_open_more_connections_than_another() {
    let fixture = Fixture::new(&Config::default()).await;
    let (handle, context, _) = started(&fixture, Config::default()).await;
    let mut open = Vec::new();
    for _ in 0..=limits::DNS_CONNECTIONS_PER_SOURCE {
        let mut stream = TcpStream::connect(handle.addrs[0]).await.unwrap();
        stream.write_all(&framed(&query("web.service.consul.", A, None))).await.unwrap();
        assert_eq!(read(&mut stream).await.answers.len(), 2);
        open.push(stream);
    }
    context.shutdown.begin();
}

#[tokio::test]
async fn a_silent_connection_is_ended() {
    let fixture = Fixture::new(&Config::default()).await;
    let (handle, context, _) = started(&fixture, Config::default()).await;
    let mut stream = TcpStream::connect(handle.addrs[0]).await.unwrap();
    stream.write_all(&framed(&query("web.service.consul.", A, None))).await.unwrap();
    assert_eq!(read(&mut stream).await.answers.len(), 2);
    tokio::time::pause();
    // A connection with half a message is idle, too.
    stream.write_all(&[0]).await.unwrap();
    let mut rest = Vec::new();
    let ended = timeout(Duration::from_secs(60), stream.read_to_end(&mut rest)).await;
    assert_eq!(ended.unwrap().unwrap(), 0);
    context.shutdown.begin();
}

#[tokio::test]
async fn a_query_that_is_too_long_ends_its_connection() {
    let fixture = Fixture::new(&Config::default()).await;
    let (handle, context, _) = started(&fixture, Config::default()).await;
    let packet = query("web.service.consul.", A, None);
    for (len, answers) in [(4096, 1), (4097, 0)] {
        let mut stream = TcpStream::connect(handle.addrs[0]).await.unwrap();
        let padded = [packet.as_slice(), &vec![0; len - packet.len()]].concat();
        stream.write_all(&framed(&padded)).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut rest = Vec::new();
        // Unread data ends a connection with an error.
        let _ = timeout(TIMEOUT, stream.read_to_end(&mut rest)).await.unwrap();
        assert_eq!(rest.len().min(1), answers, "{len} bytes");
    }
    context.shutdown.begin();
}

#[tokio::test]
async fn a_taken_port_and_an_open_address_are_errors_that_name_the_setting() {
    let fixture = Fixture::new(&Config::default()).await;
    let (handle, context, _) = started(&fixture, Config::default()).await;
    let again = Config { listen: handle.addrs.clone(), workers: 2, ..Config::default() };
    let error = bind(again).unwrap_err();
    assert!(matches!(error, Error::Bind(_)));
    assert!(error.to_string().starts_with("dns.listen: cannot listen on"), "{error}");
    let open = Config { listen: vec![([0, 0, 0, 0], 0).into()], ..Config::default() };
    let error = bind(open).unwrap_err();
    assert!(error.to_string().contains("dns.insecure"), "{error}");
    context.shutdown.begin();
}

#[tokio::test]
async fn an_answer_comes_from_the_address_that_was_asked() {
    let fixture = Fixture::new(&Config::default()).await;
    let (context, metrics) = (TaskContext::default(), Metrics::default());
    let listen = vec![([0, 0, 0, 0], 0).into(), ([0_u16; 8], 0).into()];
    let config = Config { listen, insecure: true, ..Config::default() };
    let handle =
        crate::start(bind(config).unwrap(), fixture.cluster.clone(), context.clone(), &metrics)
            .unwrap();
    let [v4, v6] = [handle.addrs[0].port(), handle.addrs[1].port()];
    // A connected socket accepts responses only from that address.
    for (from, to) in [
        ("127.0.0.1:0", SocketAddr::from(([127, 0, 0, 77], v4))),
        ("127.0.0.5:0", SocketAddr::from(([127, 0, 0, 1], v4))),
        ("[::1]:0", SocketAddr::from(([0, 0, 0, 0, 0, 0, 0, 1], v6))),
    ] {
        let socket = UdpSocket::bind(from).await.unwrap();
        socket.connect(to).await.unwrap();
        socket.send(&query("web.service.consul.", A, None)).await.unwrap();
        let mut buffer = [0; 512];
        let len = timeout(TIMEOUT, socket.recv(&mut buffer)).await.unwrap().unwrap();
        assert_eq!(Message::from_vec(&buffer[..len]).unwrap().answers.len(), 2);
    }
    context.shutdown.begin();
}

#[tokio::test]
async fn a_burst_is_answered_whole() {
    let fixture = Fixture::new(&Config::default()).await;
    let (handle, context, _) = started(&fixture, Config::default()).await;
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(handle.addrs[0]).await.unwrap();
    let mut ids = std::collections::BTreeSet::new();
    for id in 0..200_u8 {
        let mut packet = query("web.service.consul.", A, None);
        packet[1] = id;
        socket.send(&packet).await.unwrap();
    }
    let mut buffer = [0; 512];
    for _ in 0..200 {
        let len = timeout(TIMEOUT, socket.recv(&mut buffer)).await.unwrap().unwrap();
        let message = Message::from_vec(&buffer[..len]).unwrap();
        assert_eq!(message.answers.len(), 2);
        ids.insert(message.metadata.id);
    }
    assert_eq!(ids.len(), 200);
    context.shutdown.begin();
}

#[tokio::test]
async fn operators_see_what_is_answered() {
    let fixture = Fixture::new(&Config::default()).await;
    let (handle, context, _) = started(&fixture, Config::default()).await;
    let records = handle.answers.records("web", Default::default());
    let message = over_udp(handle.addrs[0], &query("web.service.remora.", SRV, None)).await;
    let mut sent: Vec<String> =
        message.answers.iter().map(|record| record.data.to_string()).collect();
    sent.sort();
    assert!(records.len() == 2 && records == sent, "{records:?}, not {sent:?}");
    assert!(handle.answers.records("nothing", Default::default()).is_empty());
    assert!(handle.answers.records("", Default::default()).is_empty());
    context.shutdown.begin();
}
