//! Large responses that nobody reads together need bounded memory.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use tokio::runtime::Runtime;

use remora_model::limits;
use remora_testkit::Agent;

use super::{capped, get, http2, outcome, text};

const KEYS: usize = 32;
/// Their responses together are larger than the agent's memory.
const CLIENTS: usize = 40;

fn start_with_keys() -> Agent {
    let agent = Agent::start(capped());
    for n in 0..KEYS {
        let put = agent.client().put(&format!("/v1/kv/big/{n}"), text(limits::KV_VALUE));
        assert_eq!(outcome(put).0, 200);
    }
    agent
}

/// Returns the number of bytes in a response, and its gRPC status.
async fn drain(mut body: RecvStream) -> Result<(usize, String), h2::Error> {
    let mut len = 0;
    while let Some(data) = body.data().await {
        let received = data?.len();
        len += received;
        body.flow_control().release_capacity(received)?;
    }
    let trailers = body.trailers().await?.unwrap();
    Ok((len, trailers["grpc-status"].to_str().unwrap().to_owned()))
}

/// Calls a method of the KV service, and reads only the head of the response.
async fn call(
    agent: &Agent,
    client: &SendRequest<Bytes>,
    name: &str,
    message: &[u8],
) -> RecvStream {
    let mut client = client.clone().ready().await.unwrap();
    let request = http2::grpc_request(agent, &format!("KV/{name}"));
    let (response, mut body) = client.send_request(request, false).unwrap();
    let framed = [&http2::prefix(message.len())[..], message].concat();
    body.send_data(framed.into(), true).unwrap();
    response.await.unwrap().into_body()
}

#[test]
fn unread_grpc_responses_end_with_an_error_and_their_connection_goes_on() {
    let agent = start_with_keys();
    let range = [http2::field(1, b"big/"), http2::field(2, b"big0")].concat();
    let txn = http2::field(2, &http2::field(1, &range));
    Runtime::new().unwrap().block_on(async {
        let stream = tokio::net::TcpStream::connect(agent.spec.loopback.http()).await.unwrap();
        // The stalled streams must not use up the window of the connection.
        let mut builder = h2::client::Builder::new();
        builder.initial_connection_window_size(1 << 30).initial_window_size(1 << 20);
        let (client, connection) = builder.handshake::<_, Bytes>(stream).await.unwrap();
        tokio::spawn(connection);
        let mut stalled = Vec::new();
        for _ in 0..CLIENTS {
            stalled.push(call(&agent, &client, "Range", &range).await);
        }
        // A transaction may have written, so its response is never refused.
        let (len, status) = drain(call(&agent, &client, "Txn", &txn).await).await.unwrap();
        assert!(len > KEYS * limits::KV_VALUE && status == "0", "{len} {status}");
        let mut complete = 0;
        for body in stalled {
            match drain(body).await {
                Ok((len, status)) if status == "0" => {
                    assert!(len > KEYS * limits::KV_VALUE, "{len}");
                    complete += 1;
                }
                Ok(refused) => assert_eq!(refused, (0, "8".to_owned())),
                Err(error) => assert!(error.is_reset(), "{error}"),
            }
        }
        assert!(complete < CLIENTS / 4, "{complete}");
    });
    assert_eq!(get(&agent, "/readyz").0, 200);
}

/// All pages are requested before any is read, and together they are larger than the agent's memory.
#[test]
fn parallel_pages_of_large_values_are_all_served() {
    const VALUE: usize = 1_400_000;
    let agent = Agent::start(capped());
    let limit = vec![3 << 3, 100];
    let page = [http2::field(1, b"/registry/"), http2::field(2, b"/registry0"), limit].concat();
    Runtime::new().unwrap().block_on(async {
        let stream = tokio::net::TcpStream::connect(agent.spec.loopback.http()).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let mut builder = h2::client::Builder::new();
        builder.initial_connection_window_size(1 << 30);
        let (client, connection) = builder.handshake::<_, Bytes>(stream).await.unwrap();
        tokio::spawn(connection);
        for key in [b"/registry/a", b"/registry/b"] {
            let put = [http2::field(1, key), http2::field(2, &vec![b'v'; VALUE])].concat();
            assert_eq!(drain(call(&agent, &client, "Put", &put).await).await.unwrap().1, "0");
        }
        let mut pages = Vec::new();
        for _ in 0..(512 << 20) / VALUE + 1 {
            pages.push(call(&agent, &client, "Range", &page).await);
        }
        for body in pages.into_iter().step_by(8) {
            let (len, status) = drain(body).await.unwrap();
            assert!(len > VALUE && status == "0", "{len} {status}");
        }
    });
}

#[test]
fn unread_http1_responses_do_not_keep_smaller_ones_out() {
    let agent = start_with_keys();
    let stall = |_| {
        let mut stream = TcpStream::connect(agent.spec.loopback.http()).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let request = "GET /v1/kv/big/?recurse HTTP/1.1\r\nHost: localhost\r\n\r\n";
        stream.write_all(request.as_bytes()).unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).unwrap();
        assert!(status.ends_with(b"200") || status.ends_with(b"429"), "{status:?}");
        stream
    };
    let _stalled: Vec<TcpStream> = (0..CLIENTS / 3).map(stall).collect();
    assert!(get(&agent, "/v1/kv/big/0?raw") == (200, text(limits::KV_VALUE)));
}
