//! Mutual TLS between agents: which certificates are accepted and which are rejected.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use remora_lifecycle::{Shutdown, Tasks};
use remora_model::{CallError, NodeId, Role, limits};
use remora_net::{PeerNetwork, Tcp};

use super::identities::{Authority, TestCredentials, later};
use super::{PATIENT, SOON, call, pool_of};
use crate::{
    ConnectionPool, Handler, Peer, PeerCaller, PeerTls, RpcChannel, Service, StreamSender, serve,
};

/// A server that answers on every channel, and records its last caller.
struct Server {
    addr: SocketAddr,
    identities: Arc<TestCredentials>,
    peer_tls: PeerTls,
    last: Arc<Mutex<Option<PeerCaller>>>,
    _tasks: Tasks,
}

impl Server {
    fn start(identities: Arc<TestCredentials>) -> Server {
        let listener = Tcp.listen("test", "127.0.0.1:0".parse().unwrap()).unwrap();
        let addr = listener.local_addr().unwrap();
        let last = Arc::new(Mutex::new(None));
        let seen = last.clone();
        let calls: Handler = Arc::new(move |caller, body| {
            *seen.lock() = Some(caller);
            async move { Ok(body) }.boxed()
        });
        let endless = |_, _, mut pushes: StreamSender| {
            async move {
                while pushes.push(Bytes::from_static(b"tick")).await.is_ok() {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
            .boxed()
        };
        let services = BTreeMap::from([
            (RpcChannel::Raft, Service::Calls(calls.clone())),
            (RpcChannel::Control, Service::Calls(calls.clone())),
            (RpcChannel::Join, Service::Calls(calls)),
            (RpcChannel::Replication, Service::Stream(Arc::new(endless))),
        ]);
        let (tasks, shutdown) = (Tasks::default(), Shutdown::default());
        let peer_tls = PeerTls::new(identities.clone());
        serve(listener, &peer_tls, services, &tasks, &shutdown);
        Server { addr, identities, peer_tls, last, _tasks: tasks }
    }

    fn last(&self) -> PeerCaller {
        self.last.lock().expect("somebody called")
    }
}

async fn at(
    pool: &ConnectionPool,
    to: SocketAddr,
    channel: RpcChannel,
) -> Result<Bytes, CallError> {
    pool.call(to, channel, Bytes::from_static(b"x"), SOON).await
}

fn not_sent_reason(answer: Result<Bytes, CallError>) -> String {
    match answer {
        Err(CallError::NotSent(why)) => why,
        other => panic!("it must not have been sent: {other:?}"),
    }
}

#[tokio::test]
async fn both_sides_authenticate_and_share_the_channel_binding() {
    let authority = Authority::new();
    let server = Server::start(TestCredentials::of(&authority, 1, Role::Server));
    let edge = pool_of(&TestCredentials::of(&authority, 7, Role::Edge));
    let mut exchange = edge.exchange(server.addr, RpcChannel::Control).await.unwrap();
    assert_eq!(exchange.call(Bytes::from_static(b"hi"), SOON).await.unwrap(), "hi");
    let (here, there) = (exchange.caller, server.last());
    assert_eq!(here.peer, Some(Peer { id: NodeId(1), role: Role::Server }));
    assert_eq!(there.peer, Some(Peer { id: NodeId(7), role: Role::Edge }));
    assert_eq!(here.binding, there.binding);
    let other = edge.exchange(server.addr, RpcChannel::Control).await.unwrap();
    assert_ne!(other.caller.binding, here.binding, "one connection, one binding");
}

#[tokio::test]
async fn unauthenticated_peers_may_only_join_and_roles_limit_channels() {
    let authority = Authority::new();
    let server = Server::start(TestCredentials::of(&authority, 1, Role::Server));
    let stranger = pool_of(&TestCredentials::with_certificate(&authority, None));
    assert!(at(&stranger, server.addr, RpcChannel::Join).await.is_ok());
    assert_eq!(server.last().peer, None);
    for channel in [RpcChannel::Control, RpcChannel::Raft] {
        let why = not_sent_reason(at(&stranger, server.addr, channel).await);
        assert!(why.contains("without a certificate"), "{why}");
    }
    let pushed = stranger.open_stream(server.addr, RpcChannel::Replication, Bytes::new()).await;
    assert!(pushed.err().unwrap().to_string().contains("without a certificate"));
    let edge = pool_of(&TestCredentials::of(&authority, 7, Role::Edge));
    assert!(at(&edge, server.addr, RpcChannel::Control).await.is_ok());
    let why = not_sent_reason(at(&edge, server.addr, RpcChannel::Raft).await);
    assert!(why.contains("not for the role edge"), "{why}");
    // An edge is not accepted as a server just because it listens.
    let edge = Server::start(TestCredentials::of(&authority, 8, Role::Edge));
    let other = pool_of(&TestCredentials::of(&authority, 2, Role::Server));
    let why = not_sent_reason(at(&other, edge.addr, RpcChannel::Raft).await);
    assert!(why.contains("edge 8 does not serve Raft"), "{why}");
}

#[tokio::test]
async fn unauthenticated_peers_get_short_frames_and_few_connections() {
    let authority = Authority::new();
    let server = Server::start(TestCredentials::of(&authority, 1, Role::Server));
    let stranger = pool_of(&TestCredentials::with_certificate(&authority, None));
    let member = pool_of(&TestCredentials::of(&authority, 7, Role::Edge));
    let enter = async |pool: &ConnectionPool| pool.exchange(server.addr, RpcChannel::Join).await;
    let short = || Bytes::from_static(b"x");
    // Besides these connections, one more is accepted.
    let from = server.addr.ip();
    let others = 1..limits::PEER_UNAUTHENTICATED_PER_SOURCE;
    let others: Vec<_> =
        others.map(|_| server.peer_tls.admit_unauthenticated(from).unwrap()).collect();
    let mut last = enter(&stranger).await.unwrap();
    last.call(short(), SOON).await.unwrap();
    let late = async { enter(&stranger).await.ok()?.call(short(), SOON).await.ok() };
    assert_eq!(late.await, None, "no permit is free while the last one is open");
    let long = || Bytes::from(vec![0; limits::PEER_UNAUTHENTICATED_FRAME]);
    assert!(enter(&member).await.unwrap().call(long(), SOON).await.is_ok());
    assert!(last.call(short(), SOON).await.is_ok());
    assert!(last.call(long(), SOON).await.is_err());
    let gone = async {
        while server.peer_tls.admit_unauthenticated(from).is_none() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(SOON, gone).await.expect("a closed connection frees its permit");
    drop(others);
}

#[test]
fn permits_are_limited_per_address_and_in_total() {
    let peer_tls = PeerTls::new(TestCredentials::with_certificate(&Authority::new(), None));
    let from = |n: usize| IpAddr::from(u32::try_from(n).unwrap().to_be_bytes());
    let per = limits::PEER_UNAUTHENTICATED_PER_SOURCE;
    let acquire = PeerTls::admit_unauthenticated;
    let mut held: Vec<_> = (0..per).map(|_| acquire(&peer_tls, from(1)).unwrap()).collect();
    assert!(acquire(&peer_tls, from(1)).is_none());
    held.extend(
        (0..limits::PEER_HANDSHAKES - per).map(|n| acquire(&peer_tls, from(2 + n)).unwrap()),
    );
    assert!(acquire(&peer_tls, from(0)).is_none(), "no room at all");
    held.remove(0);
    assert!(acquire(&peer_tls, from(1)).is_some());
}

#[tokio::test]
async fn certificates_of_another_authority_are_refused_on_both_sides() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    let server = Server::start(TestCredentials::of(&ours, 1, Role::Server));
    // It presents a certificate of their authority, and would accept ours.
    let presented = theirs.issue(2, Role::Server, later());
    let intruder = pool_of(&TestCredentials::with_certificate(&ours, Some(presented)));
    let why = not_sent_reason(at(&intruder, server.addr, RpcChannel::Join).await);
    assert!(why.contains("rejected this agent's certificate"), "{why}");
    let deceived = pool_of(&TestCredentials::with_certificate(&theirs, None));
    let why = not_sent_reason(at(&deceived, server.addr, RpcChannel::Join).await);
    assert!(why.contains("Issuer") || why.contains("Signature"), "{why}");
    // An agent without a certificate accepts no connections.
    let bare = Server::start(TestCredentials::with_certificate(&ours, None));
    not_sent_reason(
        at(&pool_of(&TestCredentials::of(&ours, 3, Role::Server)), bare.addr, RpcChannel::Control)
            .await,
    );
    assert!(bare.last.lock().is_none());
}

#[tokio::test]
async fn a_recently_expired_certificate_allows_only_renewal() {
    let authority = Authority::new();
    let server = Server::start(TestCredentials::of(&authority, 1, Role::Server));
    let ago = |seconds| SystemTime::now() - Duration::from_secs(seconds);
    let late = authority.issue(7, Role::Edge, ago(5));
    let late = pool_of(&TestCredentials::with_certificate(&authority, Some(late)));
    assert!(at(&late, server.addr, RpcChannel::Join).await.is_ok());
    assert!(not_sent_reason(at(&late, server.addr, RpcChannel::Control).await).contains("expired"));
    let over = authority.issue(7, Role::Edge, ago(500));
    let over = pool_of(&TestCredentials::with_certificate(&authority, Some(over)));
    not_sent_reason(at(&over, server.addr, RpcChannel::Join).await);
    // A server with an expired certificate is not called at all.
    let old = authority.issue(1, Role::Server, ago(5));
    let old = Server::start(TestCredentials::with_certificate(&authority, Some(old)));
    let edge = pool_of(&TestCredentials::of(&authority, 7, Role::Edge));
    assert!(not_sent_reason(at(&edge, old.addr, RpcChannel::Control).await).contains("expired"));
}

#[tokio::test]
async fn a_renewed_certificate_is_used_at_once_and_no_call_fails_over_it() {
    let authority = Authority::new();
    let server = Server::start(TestCredentials::of(&authority, 1, Role::Server));
    let identities = TestCredentials::of(&authority, 7, Role::Edge);
    let pool = pool_of(&identities);
    let first = at(&pool, server.addr, RpcChannel::Control).await;
    assert!(first.is_ok());
    for n in 0..200u64 {
        if n % 20 == 10 {
            let renewed = authority.issue(1, Role::Server, later());
            *server.identities.presented.lock() = Some(renewed);
            let renewed = authority.issue(100 + n, Role::Edge, later());
            *identities.presented.lock() = Some(renewed);
        }
        let again = at(&pool, server.addr, RpcChannel::Control).await;
        assert!(again.is_ok(), "{again:?}");
    }
    assert_eq!(server.last().peer.unwrap().id, NodeId(7), "the old connection lives on");
    let mut exchange = pool.exchange(server.addr, RpcChannel::Control).await.unwrap();
    exchange.call(Bytes::new(), SOON).await.unwrap();
    assert_eq!(server.last().peer.unwrap().id, NodeId(290), "a new one has the newest");
}

#[tokio::test]
async fn removed_members_are_disconnected_in_both_directions_and_others_are_not() {
    let authority = Authority::new();
    let server = Server::start(TestCredentials::of(&authority, 1, Role::Server));
    let identities = TestCredentials::of(&authority, 7, Role::Edge);
    let peer_tls = PeerTls::new(identities.clone());
    let new = |peer_tls| {
        ConnectionPool::new(&Tasks::default(), &Shutdown::default(), Arc::new(Tcp), peer_tls)
    };
    let (edge, other) =
        (new(&peer_tls), pool_of(&TestCredentials::of(&authority, 2, Role::Server)));
    let mut cut = edge.exchange(server.addr, RpcChannel::Control).await.unwrap();
    let mut kept = other.exchange(server.addr, RpcChannel::Control).await.unwrap();
    let stays =
        other.open_stream(server.addr, RpcChannel::Replication, Bytes::new()).await.unwrap();
    cut.call(Bytes::new(), SOON).await.unwrap();
    server.identities.retire(7);
    server.peer_tls.recheck();
    let gone = async { while cut.call(Bytes::new(), SOON).await.is_ok() {} };
    tokio::time::timeout(SOON, gone).await.expect("its connection is cut");
    let why = not_sent_reason(at(&edge, server.addr, RpcChannel::Control).await);
    assert!(why.contains("rejected this agent"), "and it does not come back: {why}");
    kept.call(Bytes::new(), SOON).await.unwrap();
    let mut stays = stays;
    assert!(stays.next_within(PATIENT).await.unwrap().is_some());
    // The other direction: the caller learns that the server was removed.
    let identities = TestCredentials::of(&authority, 3, Role::Server);
    let peer_tls = PeerTls::new(identities.clone());
    let pool = new(&peer_tls);
    assert!(at(&pool, server.addr, RpcChannel::Control).await.is_ok());
    let mut pushed =
        pool.open_stream(server.addr, RpcChannel::Replication, Bytes::new()).await.unwrap();
    identities.retire(1);
    peer_tls.recheck();
    let ended = async { while pushed.next_within(PATIENT).await.is_ok() {} };
    tokio::time::timeout(SOON, ended).await.expect("the stream is cut");
    // The call may have been in flight when its connection was closed.
    let refused = at(&pool, server.addr, RpcChannel::Control).await.unwrap_err();
    let (CallError::NotSent(why) | CallError::Lost(why)) = refused;
    assert!(why.contains("1 was retired") || why.contains("no longer a member"), "{why}");
}

#[tokio::test]
async fn old_tls_garbage_and_slow_clients_block_no_peer() {
    let authority = Authority::new();
    let server = Server::start(TestCredentials::of(&authority, 1, Role::Server));
    // Stalled handshakes from the caller's own address hold every slot.
    let from = server.addr.ip();
    let _stalled: Vec<_> =
        (0..limits::PEER_HANDSHAKES).map(|_| server.peer_tls.handshake(from)).collect();
    let mut slow = Vec::new();
    for _ in 0..50 {
        slow.push(TcpStream::connect(server.addr).await.unwrap());
    }
    let pool = pool_of(&TestCredentials::of(&authority, 7, Role::Edge));
    assert!(call(&pool, server.addr, b"x").await.is_ok(), "nobody waits behind them");
    let mut config = remora_tls::client_tls(remora_tls::Trust::Anything).unwrap();
    config.resumption = rustls::client::Resumption::disabled();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let old = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_root_certificates(rustls::RootCertStore::empty())
        .with_no_client_auth();
    let stream = TcpStream::connect(server.addr).await.unwrap();
    let name = ServerName::try_from("localhost").unwrap();
    let refused = TlsConnector::from(Arc::new(old)).connect(name.clone(), stream).await;
    assert!(refused.unwrap_err().to_string().contains("ProtocolVersion"));
    // TLS 1.3 of a foreign client, and then no valid hello.
    let stream = TcpStream::connect(server.addr).await.unwrap();
    let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    assert_eq!(answer, b"");
    assert!(call(&pool, server.addr, b"x").await.is_ok());
}

#[tokio::test]
async fn a_plaintext_caller_gives_a_readable_error() {
    let authority = Authority::new();
    let peer_tls = PeerTls::new(TestCredentials::of(&authority, 1, Role::Server));
    let (mut near, far) = tokio::io::duplex(1024);
    near.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    let Err(error) = peer_tls.take(Box::new(far)).await else { panic!("that was no TLS") };
    assert!(error.to_string().contains("no TLS"), "{error}");
}
