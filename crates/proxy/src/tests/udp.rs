//! UDP upstreams: clients keep their instance, and leave one that is gone.

use tokio::net::UdpSocket;

use super::*;

/// An instance that responds to each datagram with its name and the datagram.
async fn instance(name: &'static str) -> (SocketAddr, tokio::task::JoinHandle<()>) {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let addr = socket.local_addr().unwrap();
    let serving = tokio::spawn(async move {
        let mut datagram = [0; 100];
        loop {
            let (length, client) = socket.recv_from(&mut datagram).await.unwrap();
            let response = [name.as_bytes(), &datagram[..length]].concat();
            socket.send_to(&response, client).await.unwrap();
        }
    });
    (addr, serving)
}

async fn harness() -> Harness {
    let listen = Listen::Udp(([127, 0, 0, 1], 0).into());
    Harness::of(UpstreamConfig::new("api", listen, Protocol::Udp)).await
}

async fn client(harness: &Harness) -> UdpSocket {
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.connect(harness.addr).await.unwrap();
    client
}

/// Sends a datagram until there is a response. Returns its text.
async fn ask(client: &UdpSocket, text: &str) -> String {
    let mut response = [0; 100];
    loop {
        client.send(text.as_bytes()).await.unwrap();
        let received = timeout(Duration::from_millis(200), client.recv(&mut response)).await;
        if let Ok(length) = received {
            return String::from_utf8_lossy(&response[..length.unwrap()]).into_owned();
        }
    }
}

#[tokio::test]
async fn a_client_keeps_its_instance_and_others_get_others() {
    let harness = harness().await;
    let apps = [instance("one").await, instance("two").await];
    harness.register("one", "127.0.0.1", apps[0].0.port(), 1).await;
    harness.register("two", "127.0.0.1", apps[1].0.port(), 1).await;
    eventually("two instances", async || harness.metric("remora_proxy_endpoints", "api") == 2.0)
        .await;
    let mut seen = std::collections::BTreeSet::new();
    eventually("both get clients", async || {
        let client = client(&harness).await;
        let first = soon(ask(&client, "?")).await;
        for _ in 0..5 {
            assert_eq!(soon(ask(&client, "?")).await, first);
        }
        seen.insert(first);
        seen.len() == 2
    })
    .await;
}

#[tokio::test]
async fn a_client_leaves_an_instance_that_is_gone() {
    let harness = harness().await;
    let apps = [instance("one").await, instance("two").await];
    harness.register("one", "127.0.0.1", apps[0].0.port(), 1).await;
    let client = client(&harness).await;
    assert_eq!(soon(ask(&client, "?")).await, "one?");
    harness.register("two", "127.0.0.1", apps[1].0.port(), 1).await;
    harness.remove("one").await;
    eventually("the other responds", async || soon(ask(&client, "!")).await == "two!").await;
    // The instance's socket is closed, which the kernel reports to senders.
    harness.register("one", "127.0.0.1", apps[0].0.port(), 1).await;
    apps[1].1.abort();
    eventually("the first responds", async || soon(ask(&client, "!")).await == "one!").await;
}
