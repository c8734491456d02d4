//! Name resolution by resolv.conf(5), hosts(5) and the host's name servers.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hickory_proto::op::{Edns, Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use tempfile::TempDir;
use tokio::net::UdpSocket;
use tokio::time::sleep;

use super::name_server::{MockResponse, NameServer};
use crate::name_servers::{AskError, NameServers, QueryTimeouts};
use crate::resolv_conf::HostDns;
use crate::resolve::{Resolver, candidates};

fn ips(ips: &[&str]) -> Vec<IpAddr> {
    ips.iter().map(|ip| ip.parse().unwrap()).collect()
}

fn query(name: &str) -> Message {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    message
}

fn servers(addrs: &[SocketAddr], attempts: u32) -> NameServers {
    let timings = QueryTimeouts { timeout: Duration::from_secs(3), attempts };
    NameServers::new(addrs.iter().copied(), timings)
}

async fn server_with(ip: &str) -> NameServer {
    let ip: IpAddr = ip.parse().unwrap();
    NameServer::start("127.0.0.1", 0, move |_, _| MockResponse::Addresses(vec![ip])).await
}

async fn lookup(servers: &NameServers) -> Result<Vec<IpAddr>, AskError> {
    let answer = servers.ask(&query("db.test.")).await?;
    Ok(answer.answers.iter().filter_map(|record| record.data.ip_addr()).collect())
}

#[tokio::test]
async fn the_first_servers_answer_wins_however_quick_the_others_are() {
    let slow = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let addr = slow.local_addr().unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        let (len, from) = slow.recv_from(&mut buffer).await.unwrap();
        sleep(Duration::from_millis(30)).await;
        let mut answer = Message::from_vec(&buffer[..len]).unwrap().into_response();
        answer.metadata.response_code = ResponseCode::NXDomain;
        slow.send_to(&answer.to_vec().unwrap(), from).await.unwrap();
    });
    let quick = server_with("10.0.0.2").await;
    assert_eq!(lookup(&servers(&[addr, quick.addr], 1)).await, Ok(vec![]));
    assert!(quick.asked().is_empty());
}

#[tokio::test]
async fn the_next_server_is_asked_where_one_fails() {
    let good = server_with("10.0.0.2").await;
    for nth in 0..4 {
        let bad = NameServer::start("127.0.0.1", 0, move |_, _| match nth {
            0 => MockResponse::Code(ResponseCode::Refused),
            1 => MockResponse::Code(ResponseCode::ServFail),
            2 => MockResponse::Code(ResponseCode::NotImp),
            _ => MockResponse::Referral,
        });
        let bad = bad.await;
        assert_eq!(lookup(&servers(&[bad.addr, good.addr], 1)).await, Ok(ips(&["10.0.0.2"])));
        assert_eq!(bad.asked(), ["db.test. A"]);
        let alone = lookup(&servers(&[bad.addr], 3)).await;
        assert!(matches!(alone, Err(AskError::Failed(..))), "{alone:?}");
        assert_eq!(bad.asked().len(), 2, "a server that has responded is not asked again");
    }
    // A host without a server refuses the query at once.
    // So does a socket that is connected to itself, and it keeps other tests off the port.
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let closed = socket.local_addr().unwrap();
    socket.connect(closed).await.unwrap();
    assert_eq!(lookup(&servers(&[closed, good.addr], 1)).await, Ok(ips(&["10.0.0.2"])));
    let refused = AskError::Unreachable(closed, "connection refused".to_owned());
    assert_eq!(lookup(&servers(&[closed], 1)).await, Err(refused));
    assert_eq!(lookup(&servers(&[], 1)).await, Err(AskError::NoServer));
}

#[tokio::test]
async fn a_silent_server_is_asked_after_the_others_for_a_while() {
    let deaf = NameServer::start("127.0.0.1", 0, |_, _| MockResponse::Nothing).await;
    let good = server_with("10.0.0.2").await;
    let servers = servers(&[deaf.addr, good.addr], 2);
    assert_eq!(lookup(&servers).await, Ok(ips(&["10.0.0.2"])));
    // The first query is resent until it times out.
    let asked = deaf.asked().len();
    assert!(asked > 0);
    for _ in 0..2 {
        assert_eq!(lookup(&servers).await, Ok(ips(&["10.0.0.2"])));
    }
    assert_eq!(deaf.asked().len(), asked);
    assert_eq!(good.asked().len(), 3);
    // This timeout ends each round before a resend.
    let timings = QueryTimeouts { timeout: Duration::from_millis(200), attempts: 2 };
    let alone = NameServers::new([deaf.addr].iter().copied(), timings);
    assert_eq!(lookup(&alone).await, Err(AskError::Silent(deaf.addr)));
    assert_eq!(deaf.asked().len(), asked + 2, "in each round once");
}

#[tokio::test]
async fn rotation_spreads_the_queries() {
    let (one, two) = (server_with("10.0.0.1").await, server_with("10.0.0.2").await);
    let servers = servers(&[one.addr, two.addr], 1).rotating(true);
    for _ in 0..4 {
        lookup(&servers).await.unwrap();
    }
    assert_eq!((one.asked().len(), two.asked().len()), (2, 2));
}

#[tokio::test]
async fn queries_fall_back_to_tcp_if_truncated_and_to_no_edns_if_unsupported() {
    let cut = |_: &Message, _: &Query| MockResponse::Cut(ips(&["10.0.0.1", "10.0.0.2"]));
    let server = NameServer::start("127.0.0.1", 0, cut).await;
    let all = ips(&["10.0.0.1", "10.0.0.2"]);
    assert_eq!(lookup(&servers(&[server.addr], 1)).await, Ok(all.clone()));
    assert_eq!(lookup(&servers(&[server.addr], 1).over_tcp_only(true)).await, Ok(all));
    assert_eq!(server.asked().len(), 1);
    for code in [ResponseCode::FormErr, ResponseCode::NotImp] {
        let old = NameServer::start("127.0.0.1", 0, move |message, _| match message.edns {
            Some(_) => MockResponse::Code(code),
            None => MockResponse::Addresses(ips(&["10.0.0.3"])),
        });
        let mut query = query("db.test.");
        query.set_edns(Edns::new());
        let answer = servers(&[old.await.addr], 1).ask(&query).await.unwrap();
        assert_eq!(answer.answers.len(), 1, "{code}");
    }
}

#[tokio::test]
async fn a_truncated_answer_is_returned_if_tcp_fails() {
    // The second query is the one over TCP: its connection is closed without a response.
    let has_responded = AtomicBool::new(false);
    let respond = move |_: &Message, _: &Query| {
        if has_responded.swap(true, Ordering::Relaxed) {
            MockResponse::Nothing
        } else {
            MockResponse::Cut(ips(&["10.0.0.1", "10.0.0.2"]))
        }
    };
    let server = NameServer::start("127.0.0.1", 0, respond).await;
    let answer = servers(&[server.addr], 1).ask(&query("db.test.")).await.unwrap();
    assert!(answer.metadata.truncation);
    assert_eq!(answer.answers.len(), 1);
}

/// Two name servers, and a host that uses them.
struct Host {
    dir: TempDir,
    servers: [NameServer; 2],
    resolver: Resolver,
}

impl Host {
    /// The first server knows `db.corp.test` and `a.b`, the second `other.test`. A query for AAAA
    /// of `half` is never answered.
    async fn new(conf: &str) -> Host {
        let first = |message: &Message, query: &Query| {
            assert!(message.edns.is_none(), "glibc does without, too");
            match (query.name().to_ascii().as_str(), query.query_type()) {
                ("db.corp.test.", _) => {
                    MockResponse::Addresses(ips(&["10.0.0.1", "::1", "10.0.0.2"]))
                }
                ("a.b.", _) => MockResponse::Addresses(ips(&["10.0.0.3"])),
                ("half.", RecordType::AAAA) => MockResponse::Nothing,
                ("half.", _) => MockResponse::Addresses(ips(&["10.0.0.4"])),
                ("broken.corp.test.", _) => MockResponse::Code(ResponseCode::ServFail),
                _ => MockResponse::Code(ResponseCode::NXDomain),
            }
        };
        let second = |_: &Message, query: &Query| match query.name().to_ascii().as_str() {
            "other.test." => MockResponse::Addresses(ips(&["10.0.0.9"])),
            _ => MockResponse::Code(ResponseCode::NXDomain),
        };
        let one = NameServer::start("127.0.0.2", 0, first).await;
        let port = one.addr.port();
        let two = NameServer::start("127.0.0.3", port, second).await;
        let dir = tempfile::tempdir().unwrap();
        let (file, hosts) = (dir.path().join("resolv.conf"), dir.path().join("hosts"));
        fs::write(&file, conf).unwrap();
        let resolver = Resolver { hosts, dns: HostDns::of(&file, port) };
        Host { dir, servers: [one, two], resolver }
    }

    async fn addresses(&self, host: &str) -> Result<Vec<IpAddr>, String> {
        self.resolver.addresses(host).await.map_err(|error| error.to_string())
    }
}

#[tokio::test]
async fn a_short_name_is_looked_for_below_each_domain_of_the_search_list() {
    let host = Host::new("nameserver 127.0.0.2\nsearch lab.test corp.test\n").await;
    // Both address families alternate.
    assert_eq!(host.addresses("db").await, Ok(ips(&["::1", "10.0.0.1", "10.0.0.2"])));
    let mut asked = host.servers[0].asked();
    asked.sort();
    let both = ["db.corp.test. A", "db.corp.test. AAAA", "db.lab.test. A", "db.lab.test. AAAA"];
    assert_eq!(asked, both);
    assert_eq!(host.addresses("a.b").await, Ok(ips(&["10.0.0.3"])));
    assert_eq!(host.addresses("db.").await, Err("no such host".to_owned()));
    let broken = host.addresses("broken").await.unwrap_err();
    assert!(broken.ends_with("returned SERVFAIL"), "{broken}");
    assert_eq!(host.addresses("half").await, Ok(ips(&["10.0.0.4"])));
}

#[tokio::test]
async fn a_changed_resolv_conf_counts_at_once() {
    let host = Host::new("nameserver 127.0.0.2\nsearch corp.test\n").await;
    assert!(host.addresses("db").await.is_ok());
    assert!(host.addresses("other.test").await.is_err());
    fs::write(host.dir.path().join("resolv.conf"), "nameserver 127.0.0.3\n").unwrap();
    assert_eq!(host.addresses("other.test").await, Ok(ips(&["10.0.0.9"])));
    assert!(host.addresses("db").await.is_err());
}

#[tokio::test]
async fn the_hosts_file_comes_first_and_needs_no_server() {
    let host = Host::new("nameserver 127.0.0.2\nsearch corp.test\n").await;
    let text = "10.1.1.1 db my_db # mine\n#10.1.1.9 db\n10.1.1.2\tDB db.example\nfe80::1%lo x\n";
    fs::write(host.dir.path().join("hosts"), text).unwrap();
    assert_eq!(host.addresses("Db").await, Ok(ips(&["10.1.1.1", "10.1.1.2"])));
    assert_eq!(host.addresses("my_db").await, Ok(ips(&["10.1.1.1"])));
    assert_eq!(host.addresses("db.example.").await, Ok(ips(&["10.1.1.2"])));
    assert!(host.servers[0].asked().is_empty());
    fs::write(host.dir.path().join("hosts"), "10.1.1.3 db\n").unwrap();
    assert_eq!(host.addresses("db").await, Ok(ips(&["10.1.1.3"])), "a change counts at once");
    let local = host.addresses("app.localhost").await.unwrap();
    assert_eq!(local[0], ips(&["127.0.0.1"])[0]);
    // An empty image has neither file: the server on this host is asked, as by any program.
    let dns = HostDns::of(&host.dir.path().join("none"), 1);
    let bare = Resolver { hosts: host.dir.path().join("none"), dns };
    assert_eq!(bare.addresses("localhost").await.unwrap()[0], ips(&["127.0.0.1"])[0]);
    let why = bare.addresses("db.test").await.unwrap_err().to_string();
    assert!(why.contains("127.0.0.1:1") || why.contains("[::1]:1"), "{why}");
}

#[test]
fn a_name_with_ndots_dots_is_tried_as_absolute_first() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("resolv.conf");
    let tried = |conf: &str, host: &str| {
        fs::write(&file, conf).unwrap();
        let names = candidates(host, &HostDns::of(&file, 53).settings());
        names.iter().map(Name::to_ascii).collect::<Vec<_>>()
    };
    let search = "search a.test b.test\n";
    assert_eq!(tried(search, "db"), ["db.a.test.", "db.b.test.", "db."]);
    assert_eq!(tried(search, "db.x"), ["db.x.", "db.x.a.test.", "db.x.b.test."]);
    assert_eq!(tried(search, "db.x."), ["db.x."]);
    // As Kubernetes configures it.
    let many = format!("{search}options ndots:5\n");
    assert_eq!(tried(&many, "db.x"), ["db.x.a.test.", "db.x.b.test.", "db.x."]);
    assert_eq!(tried(&many, "a.b.c.d.e.f")[0], "a.b.c.d.e.f.");
    // The last line with `domain` or `search` wins; the root is a domain, too.
    assert_eq!(tried(&format!("{search}domain c.test\n"), "db"), ["db.c.test.", "db."]);
    assert_eq!(tried("search .\n", "db"), ["db."]);
    assert_eq!(tried(search, "my_db")[0], "my_db.a.test.");
}
