//! TLS to clients and to instances, and what a reload changes about it.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tokio_rustls::client::TlsStream;

use remora_tls::{ClientFiles, HandshakeError, ServerTls, TlsConnector, TlsFiles};

use super::*;

/// Returns a new authority (PEM), and TLS with its certificate for `localhost`.
fn server_tls() -> (String, ServerTls) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = params.self_signed(&key).unwrap().pem();
    let issuer = Issuer::new(params, key);
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, "server");
    let dir = tempfile::tempdir().unwrap();
    let [cert, key_file] = ["cert.pem", "key.pem"].map(|name| dir.path().join(name));
    fs::write(&cert, params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
    fs::write(&key_file, key.serialize_pem()).unwrap();
    fs::set_permissions(&key_file, fs::Permissions::from_mode(0o600)).unwrap();
    let certificate = remora_tls::CertificateSource::Files { cert, key: key_file };
    let files = TlsFiles { certificate, client_ca: None, client_crl: None };
    (authority, ServerTls::open(files, &Metrics::default()).unwrap())
}

fn https_upstream(protocol: Protocol) -> UpstreamConfig {
    UpstreamConfig::new("api", Listen::Tls(([127, 0, 0, 1], 0).into()), protocol)
}

fn start_https(upstream: UpstreamConfig) -> Harness {
    let tls = Some(server_tls().1);
    Harness::with_resources(upstream, ListenerResources { tls, ..Default::default() })
}

fn reload(harness: &Harness, upstream: UpstreamConfig) {
    harness.proxy.apply(harness.proxy.bind(Config { upstreams: vec![upstream] }).unwrap());
}

/// Performs the handshake of a client that offers these protocols.
async fn handshake(
    stream: TcpStream,
    protocols: &[&str],
) -> Result<TlsStream<TcpStream>, HandshakeError> {
    let files = ClientFiles { skip_verify: true, ..Default::default() };
    let connector = TlsConnector::new(files).unwrap();
    let protocols: Vec<&[u8]> = protocols.iter().map(|name| name.as_bytes()).collect();
    soon(connector.connect("localhost", &protocols, stream)).await
}

#[tokio::test]
async fn alpn_follows_the_current_protocol_of_the_upstream() {
    let app = App::http("one").await;
    let harness = start_https(https_upstream(Protocol::Tcp));
    harness.register("one", "127.0.0.1", app.addr.port(), 1).await;
    for protocol in [Protocol::Tcp, Protocol::Http, Protocol::Tcp] {
        reload(&harness, https_upstream(protocol));
        for (offered, over_http) in [
            (&["http/1.1", "h2"][..], "h2"),
            (&["http/1.0", "http/1.1"][..], "http/1.1"),
            (&["http/1.0"][..], "http/1.0"),
            (&["postgresql"][..], "rejected"),
            (&[][..], ""),
        ] {
            let stream = TcpStream::connect(harness.addr).await.unwrap();
            let chosen = match handshake(stream, offered).await {
                Ok(stream) => {
                    let name = stream.get_ref().1.alpn_protocol().unwrap_or_default();
                    String::from_utf8_lossy(name).into_owned()
                }
                Err(_) => "rejected".to_owned(),
            };
            let expected = if protocol == Protocol::Http { over_http } else { "" };
            assert_eq!(chosen, expected, "{protocol:?}, {offered:?}");
        }
    }
}

#[tokio::test]
async fn a_tls_client_beyond_the_connection_limit_gets_a_reset() {
    let harness = start_https(UpstreamConfig { connections: 0, ..https_upstream(Protocol::Http) });
    // The reset may arrive before `connect` returns.
    let read = async { TcpStream::connect(harness.addr).await?.read(&mut [0]).await };
    assert_eq!(soon(read).await.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
}

/// Returns an HTTP upstream that trusts the authority in this file. `position`: its position in the
/// config.
fn trusting_upstream(service: &str, ca: PathBuf, position: usize) -> UpstreamConfig {
    let ca = Some((format!("upstreams[{position}].tls.ca"), ca));
    let files = ClientFiles { ca, ..Default::default() };
    let tls = Some(InstanceTls { files, server_name: Some("localhost".to_owned()) });
    UpstreamConfig { service: service.to_owned(), tls, ..upstream(Protocol::Http) }
}

#[tokio::test]
async fn a_reload_applies_new_tls_files_at_once() {
    let (right, tls) = server_tls();
    let (wrong, _) = server_tls();
    let app = App::tcp("one", move |stream| {
        let tls = tls.clone();
        async move {
            let Ok((mut stream, _)) = tls.accept_offering(&[], stream).await else { return };
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            let response = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
            stream.write_all(response).await.unwrap();
            let _ = stream.shutdown().await;
        }
    })
    .await;
    for service in ["api", EVERY_SERVICE] {
        for changes_setting in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let ca = dir.path().join("ca.pem");
            fs::write(&ca, &wrong).unwrap();
            let mut config = trusting_upstream(service, ca.clone(), 0);
            let harness = Harness::with(config.clone(), &[&app]).await;
            assert_eq!(harness.get("/").await.status, 502, "{service}");
            for (authority, status) in [(&right, 200), (&wrong, 502)] {
                fs::write(&ca, authority).unwrap();
                config.pending += usize::from(changes_setting);
                reload(&harness, config.clone());
                assert_eq!(harness.get("/").await.status, status, "{service}, {changes_setting}");
            }
        }
    }
}

#[tokio::test]
async fn a_tcp_instance_that_answers_no_handshake_is_suspect() {
    let (authority, tls) = server_tls();
    let frozen = App::frozen("one");
    let working = App::tcp("two", move |stream| {
        let tls = tls.clone();
        async move {
            let (mut stream, _) = tls.accept_offering(&[], stream).await.unwrap();
            while let Ok(byte) = stream.read_u8().await {
                stream.write_u8(byte).await.unwrap();
            }
        }
    });
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("ca.pem"), authority).unwrap();
    let trusting = trusting_upstream("api", dir.path().join("ca.pem"), 0);
    let config =
        UpstreamConfig { protocol: Protocol::Tcp, balance: Policy::RoundRobin, ..trusting };
    let (frozen, working) = (frozen.await, working.await);
    let harness = Harness::with(config, &[&frozen, &working]).await;
    harness.wait_for_instances(2).await;
    let mut clients = Vec::new();
    for _ in 0..30 {
        let mut client = TcpStream::connect(harness.addr).await.unwrap();
        client.write_u8(1).await.unwrap();
        clients.push(client);
    }
    let states = || Vec::from_iter(harness.proxy.status().into_iter().map(|row| row.state));
    eventually("the frozen one is suspect", async || states() == ["suspect", "ok"]).await;
}

#[tokio::test]
async fn a_request_that_is_abandoned_during_the_handshake_is_an_error() {
    let app = App::frozen("one").await;
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("ca.pem"), server_tls().0).unwrap();
    let harness =
        Harness::with(trusting_upstream("api", dir.path().join("ca.pem"), 0), &[&app]).await;
    let mut client = TcpStream::connect(harness.addr).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nHost: api\r\n\r\n").await.unwrap();
    eventually("the instance has the connection", async || app.connections() == 1).await;
    skip(Duration::from_secs(1)).await;
    drop(client);
    let last_error = || harness.proxy.calls(&|_| false).pop()?.last_error;
    eventually("it is counted", async || {
        last_error().is_some_and(|it| it.text.contains("gave up"))
    })
    .await;
}

#[tokio::test]
async fn a_tcp_client_that_leaves_during_the_handshake_is_an_error_if_it_misses_an_answer() {
    let (authority, tls) = server_tls();
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("ca.pem"), authority).unwrap();
    let second = Duration::from_secs(1);
    // A prompt close only ends the client's message, and a client that only writes misses nothing.
    for (patience, reply, errors) in
        [(second, "answer", 1), (Duration::ZERO, "answer", 0), (second, "", 0)]
    {
        let tls = tls.clone();
        let app = App::tcp("one", move |stream| {
            let tls = tls.clone();
            async move {
                tokio::time::sleep(2 * second).await;
                let (mut stream, _) = tls.accept_offering(&[], stream).await.unwrap();
                stream.read_to_end(&mut Vec::new()).await.unwrap();
                stream.write_all(reply.as_bytes()).await.unwrap();
                let _ = stream.shutdown().await;
            }
        })
        .await;
        let mut config = trusting_upstream("api", dir.path().join("ca.pem"), 0);
        config.protocol = Protocol::Tcp;
        config.timeouts.connect = DEADLINE;
        let harness = Harness::with(config, &[&app]).await;
        let mut client = TcpStream::connect(harness.addr).await.unwrap();
        client.write_all(b"call").await.unwrap();
        tokio::time::sleep(patience).await;
        client.shutdown().await.unwrap();
        let mut received = String::new();
        soon(client.read_to_string(&mut received)).await.unwrap();
        assert_eq!(received, reply);
        harness.wait_until_inactive().await;
        let counts = harness.proxy.calls(&|_| false).remove(0).counts;
        assert_eq!((counts.requests, counts.errors), (1, errors), "{patience:?}, {reply:?}");
    }
}

#[tokio::test]
async fn only_other_tls_paths_restart_an_upstream() {
    let dir = tempfile::tempdir().unwrap();
    let (authority, _) = server_tls();
    let config = |file: &str, position: usize| {
        let ca = dir.path().join(file);
        fs::write(&ca, &authority).unwrap();
        trusting_upstream("api", ca, position)
    };
    let harness = Harness::of(config("a.pem", 0)).await;
    let running = || harness.proxy.configured_upstream(0);
    for (file, position, is_kept) in [("a.pem", 0, true), ("a.pem", 1, true), ("b.pem", 1, false)] {
        let before = running();
        reload(&harness, config(file, position));
        assert_eq!(Arc::ptr_eq(&before, &running()), is_kept, "{file} at {position}");
    }
}
