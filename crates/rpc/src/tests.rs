//! Calls and streams between agents over loopback, and connections by strangers.

mod identities;
mod mutual_tls;
mod timeouts;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use remora_lifecycle::{Shutdown, Tasks};
use remora_model::{CallError, Role};
use remora_net::{PeerNetwork, Tcp, reserve_port};

use crate::{
    ConnectionPool, Handler, NotHandled, PeerTls, RpcChannel, Service, StreamSender, serve,
};
use identities::{Authority, TestCredentials};

/// One authority for all agents of these tests.
static AUTHORITY: LazyLock<Arc<Authority>> = LazyLock::new(Authority::new);

const SOON: Duration = Duration::from_secs(5);
/// The hang guard of calls that include a handshake or move much data.
const PATIENT: Duration = Duration::from_secs(30);

struct Server {
    addr: SocketAddr,
    tasks: Tasks,
    shutdown: Shutdown,
}

impl Server {
    fn start(at: &str, service: Service) -> Server {
        let listener = Tcp.listen("test", at.parse().unwrap()).unwrap();
        let addr = listener.local_addr().unwrap();
        let (tasks, shutdown) = (Tasks::default(), Shutdown::default());
        let services = BTreeMap::from([(RpcChannel::Control, service)]);
        let peer_tls = PeerTls::new(TestCredentials::of(&AUTHORITY, 1, Role::Server));
        serve(listener, &peer_tls, services, &tasks, &shutdown);
        Server { addr, tasks, shutdown }
    }

    async fn stop(&self) {
        self.shutdown.begin();
        assert!(self.tasks.join(SOON).await, "all tasks end");
    }
}

fn calls(
    handler: impl Fn(Bytes) -> futures::future::BoxFuture<'static, Result<Bytes, NotHandled>>
    + Send
    + Sync
    + 'static,
) -> Service {
    let handler: Handler = Arc::new(move |_, body| handler(body));
    Service::Calls(handler)
}

fn echo() -> Service {
    calls(|body| async move { Ok(body) }.boxed())
}

fn pool() -> ConnectionPool {
    pool_of(&TestCredentials::of(&AUTHORITY, 2, Role::Server))
}

fn pool_of(identities: &Arc<TestCredentials>) -> ConnectionPool {
    let peer_tls = PeerTls::new(identities.clone());
    ConnectionPool::new(&Tasks::default(), &Shutdown::default(), Arc::new(Tcp), &peer_tls)
}

async fn call(pool: &ConnectionPool, to: SocketAddr, body: &[u8]) -> Result<Bytes, CallError> {
    pool.call(to, RpcChannel::Control, Bytes::copy_from_slice(body), PATIENT).await
}

#[tokio::test]
async fn many_calls_share_a_connection_and_each_gets_its_own_answer() {
    let server = Server::start("127.0.0.1:0", echo());
    let pool = pool();
    let all = (0..500u32).map(|n| {
        let call =
            pool.call(server.addr, RpcChannel::Control, n.to_le_bytes().to_vec().into(), PATIENT);
        async move { assert_eq!(call.await.unwrap().as_ref(), n.to_le_bytes()) }
    });
    futures::future::join_all(all).await;
    let large = vec![7; 3 << 20];
    assert_eq!(call(&pool, server.addr, &large).await.unwrap(), large);
    server.stop().await;
}

#[tokio::test]
async fn handling_begins_in_the_order_of_the_calls_and_ends_in_any() {
    let begun = Arc::new(Mutex::new(Vec::new()));
    let seen = begun.clone();
    let (answered, told) = tokio::sync::watch::channel(0);
    let server = Server::start(
        "127.0.0.1:0",
        calls(move |body| {
            let (seen, mut told) = (seen.clone(), told.clone());
            async move {
                seen.lock().push(body[0]);
                // Each call ends once all later ones are answered.
                told.wait_for(|answered| *answered == 49 - body[0]).await.unwrap();
                Ok(body)
            }
            .boxed()
        }),
    );
    let pool = pool();
    // The futures are polled in reverse: only the order of the calls matters.
    let mut all: Vec<_> = (0..50u8)
        .map(|n| pool.call(server.addr, RpcChannel::Control, vec![n].into(), PATIENT))
        .collect();
    all.reverse();
    let all = all.into_iter().map(|call| async {
        call.await.expect("answers overtake each other");
        answered.send_modify(|answered| *answered += 1);
    });
    futures::future::join_all(all).await;
    assert_eq!(*begun.lock(), (0..50).collect::<Vec<u8>>());
}

#[tokio::test]
async fn the_order_holds_for_more_calls_than_a_task_may_handle_in_one_go() {
    let (begun, mut order) = tokio::sync::mpsc::channel(4096);
    let server = Server::start(
        "127.0.0.1:0",
        calls(move |body| {
            let begun = begun.clone();
            async move {
                let number = u16::from_be_bytes([body[0], body[1]]);
                // Calls use up different amounts of tokio's budget.
                for _ in 0..number % 3 {
                    tokio::task::consume_budget().await;
                }
                begun.send(number).await.unwrap();
                Ok(body)
            }
            .boxed()
        }),
    );
    let pool = pool();
    let all = (0..2000u16).map(|n| {
        let body = n.to_be_bytes().to_vec().into();
        pool.call(server.addr, RpcChannel::Control, body, PATIENT)
    });
    for answer in futures::future::join_all(all.collect::<Vec<_>>()).await {
        answer.unwrap();
    }
    let mut seen = Vec::new();
    order.recv_many(&mut seen, 4096).await;
    assert_eq!(seen, (0..2000).collect::<Vec<u16>>());
    server.stop().await;
}

#[tokio::test]
async fn an_unhandled_call_fails_as_not_sent() {
    let addr = reserve_port().unwrap();
    let pool = pool();
    assert!(matches!(call(&pool, addr, b"x").await, Err(CallError::NotSent(_))));

    let refusing = calls(|_| async { Err(NotHandled("not yet".to_owned())) }.boxed());
    let server = Server::start("127.0.0.1:0", refusing);
    let refused = call(&pool, server.addr, b"x").await;
    assert_eq!(refused, Err(CallError::NotSent("not yet".to_owned())));
    server.stop().await;
}

#[tokio::test]
async fn a_written_call_without_a_response_fails_as_lost() {
    let (received, mut count) = tokio::sync::watch::channel(0u32);
    let silent = calls(move |_| {
        received.send_modify(|count| *count += 1);
        futures::future::pending().boxed()
    });
    let server = Server::start("127.0.0.1:0", silent);
    let pool = pool();
    let within = Duration::from_millis(50);
    // A call is queued at once, but its timeout starts only when it is first polled.
    let late = pool.call(server.addr, RpcChannel::Control, Bytes::from_static(b"x"), within);
    let cut = tokio::spawn(pool.call(server.addr, RpcChannel::Control, Bytes::new(), PATIENT));
    tokio::time::timeout(PATIENT, count.wait_for(|count| *count == 2)).await.unwrap().unwrap();
    let late = late.await;
    assert!(matches!(late, Err(CallError::Lost(_))), "{late:?}");
    let again = pool.call(server.addr, RpcChannel::Control, Bytes::new(), within);
    tokio::time::timeout(PATIENT, count.wait_for(|count| *count == 3)).await.unwrap().unwrap();
    let again = again.await;
    assert!(matches!(again, Err(CallError::Lost(_))), "{again:?}");
    server.stop().await;
    let cut = cut.await.unwrap();
    assert!(matches!(cut, Err(CallError::Lost(_))), "{cut:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_call_is_lost_when_a_peer_stops_gracefully() {
    for _ in 0..20 {
        let slow = calls(|body| {
            let answered = async {
                tokio::time::sleep(Duration::from_millis(2)).await;
                Ok(body)
            };
            answered.boxed()
        });
        let server = Server::start("127.0.0.1:0", slow);
        let (pool, addr) = (pool(), server.addr);
        let (answered, mut answers) = tokio::sync::mpsc::unbounded_channel();
        let callers: Vec<_> = (0..8)
            .map(|_| {
                let (pool, answered) = (pool.clone(), answered.clone());
                tokio::spawn(async move {
                    loop {
                        match call(&pool, addr, b"x").await {
                            Ok(_) => answered.send(()).unwrap(),
                            Err(error) => return error,
                        }
                    }
                })
            })
            .collect();
        drop(answered);
        for _ in 0..64 {
            answers.recv().await.expect("calls are answered until the peer stops");
        }
        server.stop().await;
        for caller in callers {
            let error = caller.await.unwrap();
            assert!(matches!(error, CallError::NotSent(_)), "{error}");
        }
    }
}

#[tokio::test]
async fn a_peer_that_comes_back_is_found_again() {
    let server = Server::start(&reserve_port().unwrap().to_string(), echo());
    let pool = pool();
    assert!(call(&pool, server.addr, b"x").await.is_ok());
    server.stop().await;
    assert!(call(&pool, server.addr, b"x").await.is_err());
    let server = Server::start(&server.addr.to_string(), echo());
    let found = async {
        while call(&pool, server.addr, b"x").await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(SOON, found).await.expect("found again");
}

#[tokio::test]
async fn foreign_protocols_are_rejected_without_affecting_peers() {
    let server = Server::start("127.0.0.1:0", echo());
    let pool = pool();
    assert!(call(&pool, server.addr, b"x").await.is_ok());
    let garbage: [&[u8]; 3] = [b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n", &[0; 64], &[0xff; 64]];
    for bytes in garbage {
        let mut stream = TcpStream::connect(server.addr).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        let mut answer = Vec::new();
        // A reset counts as well: the server closed with unread bytes.
        let _ = stream.read_to_end(&mut answer).await;
        assert!(answer.len() <= 7, "closed with no more than an alert of TLS: {answer:?}");
    }
    let peer_tls = PeerTls::new(TestCredentials::of(&AUTHORITY, 9, Role::Server));
    let hellos: [&[u8]; 3] = [
        &[0; 64],
        // The right length and kind, but another magic.
        b"\x14\0\0\0\x01\0\0\0\0\0\0\0\0notremora\x01\0\x03",
        // An unknown protocol version.
        b"\x14\0\0\0\x01\0\0\0\0\0\0\0\0rmrpeer\0\x09\0\x03",
    ];
    for bytes in hellos {
        let stream = Tcp.connect(server.addr).await.unwrap();
        let mut secured = peer_tls.call(stream, server.addr, RpcChannel::Control).await.unwrap();
        secured.stream.write_all(bytes).await.unwrap();
        secured.stream.flush().await.unwrap();
        let mut answer = Vec::new();
        let _ = secured.stream.read_to_end(&mut answer).await;
        assert_eq!(answer, b"", "closed without a response");
    }
    let purpose = pool.call(server.addr, RpcChannel::Raft, Bytes::new(), SOON).await;
    assert!(matches!(purpose, Err(CallError::NotSent(_))), "not served there: {purpose:?}");
    assert!(call(&pool, server.addr, b"x").await.is_ok());
}

#[tokio::test]
async fn a_stream_brings_everything_in_order_and_ends() {
    let count = |_, ask: Bytes, mut pushes: StreamSender| {
        async move {
            for n in 0..ask[0] {
                pushes.push(vec![n].into()).await.unwrap();
            }
        }
        .boxed()
    };
    let server = Server::start("127.0.0.1:0", Service::Stream(Arc::new(count)));
    let mut pushed = pool()
        .open_stream(server.addr, RpcChannel::Control, Bytes::from_static(&[9]))
        .await
        .unwrap();
    for n in 0..9 {
        assert_eq!(pushed.next_within(PATIENT).await.unwrap().unwrap(), vec![n]);
    }
    assert_eq!(pushed.next_within(PATIENT).await.unwrap(), None);
}

#[tokio::test]
async fn calls_over_the_limits_are_rejected_before_they_are_sent() {
    let server = Server::start("127.0.0.1:0", calls(|_| futures::future::pending().boxed()));
    let pool = pool();
    let waiting: Vec<_> = (0..remora_model::limits::PEER_IN_FLIGHT)
        .map(|_| pool.call(server.addr, RpcChannel::Control, Bytes::new(), SOON))
        .collect();
    let refused = call(&pool, server.addr, b"x").await;
    assert!(matches!(refused, Err(CallError::NotSent(why)) if why.contains("too many")));
    drop(waiting);
    let long = Bytes::from(vec![0; remora_model::limits::PEER_FRAME]);
    let refused = pool.call(server.addr, RpcChannel::Control, long, SOON).await;
    assert!(matches!(refused, Err(CallError::NotSent(why)) if why.contains("bytes")));
}

#[tokio::test]
async fn a_dedicated_connection_never_reconnects() {
    let server = Server::start("127.0.0.1:0", echo());
    let mut exchange = pool().exchange(server.addr, RpcChannel::Control).await.unwrap();
    for word in ["who", "are", "you"] {
        let answer = exchange.call(Bytes::from(word), SOON).await;
        assert_eq!(answer.unwrap(), word);
    }
    server.stop().await;
    let after = exchange.call(Bytes::from("still there?"), SOON).await;
    assert!(matches!(after, Err(CallError::Lost(_))), "{after:?}");
}
