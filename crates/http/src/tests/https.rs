//! TLS on a real socket: names, versions, failed handshakes, reloaded certificates.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, RevokedCertParams, SerialNumber, date_time_ymd,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use tempfile::TempDir;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use remora_model::limits;
use remora_telemetry::Metrics;
use remora_tls::{PemError, ServerTls, TlsFiles};

use super::*;

/// A certificate authority.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    fn new() -> Authority {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        Authority { issuer: Issuer::new(params, key), pem }
    }

    /// Returns a certificate for `name` and its key, both PEM.
    fn issue(&self, name: &str) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(SerialNumber::from_slice(name.as_bytes()));
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        (certificate.pem(), key.serialize_pem())
    }

    /// Returns a list in PEM that revokes the certificate for `name`.
    fn revoke(&self, name: &str) -> String {
        let revoked = RevokedCertParams {
            serial_number: SerialNumber::from_slice(name.as_bytes()),
            revocation_time: date_time_ymd(2024, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2024, 1, 1),
            next_update: date_time_ymd(2024, 2, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).unwrap().pem().unwrap()
    }
}

fn write(dir: &Path, pair: &(String, String)) {
    for (name, text) in [("cert.pem", &pair.0), ("key.pem", &pair.1)] {
        fs::write(dir.join(name), text).unwrap();
        fs::set_permissions(dir.join(name), fs::Permissions::from_mode(0o600)).unwrap();
    }
}

struct Site {
    dir: TempDir,
    authority: Authority,
    tls: ServerTls,
    metrics: Metrics,
    addr: SocketAddr,
    context: TaskContext,
}

fn files(dir: &Path, client_ca: bool) -> TlsFiles {
    TlsFiles {
        certificate: remora_tls::CertificateSource::Files {
            cert: dir.join("cert.pem"),
            key: dir.join("key.pem"),
        },
        client_ca: client_ca.then(|| dir.join("ca.pem")),
        client_crl: None,
    }
}

impl Site {
    async fn new(client_ca: bool) -> Site {
        Site::with_files(|dir| files(dir, client_ca)).await
    }

    async fn with_files(files: impl FnOnce(&Path) -> TlsFiles) -> Site {
        let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
        write(dir.path(), &authority.issue("first"));
        fs::write(dir.path().join("ca.pem"), &authority.pem).unwrap();
        fs::write(dir.path().join("crl.pem"), authority.revoke("former")).unwrap();
        let metrics = Metrics::default();
        let tls = ServerTls::open(files(dir.path()), &metrics).unwrap();
        let wrap = |listener| HttpListener::Secure(listener, tls.clone());
        let (addr, context) = open(wrap, Limits::default()).await;
        Site { dir, authority, tls, metrics, addr, context }
    }

    /// Connects as a client, with a certificate or without.
    async fn connect(
        &self,
        pair: Option<(String, String)>,
        versions: &[&'static SupportedProtocolVersion],
    ) -> std::io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        let authority = CertificateDer::from_pem_slice(self.authority.pem.as_bytes()).unwrap();
        roots.add(authority).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)
            .unwrap()
            .with_root_certificates(roots);
        let config = match pair {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => {
                let chain = vec![CertificateDer::from_pem_slice(cert.as_bytes()).unwrap()];
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
                builder.with_client_auth_cert(chain, key).unwrap()
            }
        };
        let stream = TcpStream::connect(self.addr).await?;
        let name = ServerName::try_from("localhost").unwrap();
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }

    /// Returns the client's name as the server sees it; fails if the server rejects the client.
    async fn who(&self, pair: Option<(String, String)>) -> std::io::Result<String> {
        let mut stream = self.connect(pair, &[&rustls::version::TLS13]).await?;
        ask(&mut stream, "/who", true).await
    }
}

/// Returns the last line of the response. On a connection that is kept, the response must arrive in
/// one piece.
async fn ask(stream: &mut TlsStream<TcpStream>, path: &str, last: bool) -> std::io::Result<String> {
    let end = if last { "Connection: close\r\n" } else { "" };
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{end}\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = vec![0; 1024];
    let read = timeout(TIMEOUT, stream.read(&mut answer)).await.expect("answered in time")?;
    let answer = String::from_utf8_lossy(&answer[..read]).into_owned();
    Ok(answer.rsplit("\r\n").next().unwrap_or_default().to_owned())
}

/// Returns the certificate that the server presented.
fn server_certificate(stream: &TlsStream<TcpStream>) -> CertificateDer<'static> {
    stream.get_ref().1.peer_certificates().unwrap()[0].clone().into_owned()
}

#[tokio::test]
async fn a_handler_sees_the_name_in_a_verified_certificate() {
    let site = Site::new(true).await;
    assert_eq!(site.who(Some(site.authority.issue("ann"))).await.unwrap(), "ann");
    let error = site.who(None).await.unwrap_err().to_string();
    assert!(error.contains("CertificateRequired"), "{error}");
    let stranger = site.who(Some(Authority::new().issue("ann"))).await;
    assert!(stranger.is_err(), "another authority's: {stranger:?}");

    let open = Site::new(false).await;
    assert_eq!(open.who(Some(open.authority.issue("ann"))).await.unwrap(), "nobody");
    let metrics = site.metrics.encode();
    for line in ["{outcome=\"done\"} 1\n", "{outcome=\"failed\"} 2\n"] {
        assert!(metrics.contains(&format!("remora_http_tls_handshakes_total{line}")), "{metrics}");
    }
}

#[tokio::test]
async fn both_tls_versions_work_and_no_session_resumption_skips_the_certificate() {
    let site = Site::new(true).await;
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        let ann = Some(site.authority.issue("ann"));
        let mut stream = site.connect(ann, &[version]).await.unwrap();
        assert_eq!(ask(&mut stream, "/who", false).await.unwrap(), "ann", "{version:?}");
        assert_eq!(stream.get_ref().1.tls13_tickets_received(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_client_times_out_and_blocks_no_other() {
    let hold = hold_clock();
    let site = Site::new(false).await;
    let mut silent = Vec::new();
    for _ in 0..50 {
        silent.push(TcpStream::connect(site.addr).await.unwrap());
    }
    assert_eq!(site.who(None).await.unwrap(), "nobody");
    drop(hold);
    tokio::time::sleep(limits::TLS_HANDSHAKE * 3 / 2).await;
    tokio::time::resume();
    for mut stream in silent {
        let read = timeout(limits::TLS_HANDSHAKE / 2, stream.read(&mut [0; 8])).await;
        assert_eq!(read.expect("closed by the handshake timeout").unwrap_or(0), 0);
    }
}

#[tokio::test]
async fn a_handshake_does_not_wait_for_stalled_ones() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    // Nothing, and the start of a handshake record.
    for sent in [&b""[..], &b"\x16\x03\x01"[..]] {
        let site = Site::new(false).await;
        let mut stalled = Vec::new();
        for _ in 0..1100 {
            let mut stream = TcpStream::connect(site.addr).await.unwrap();
            stream.write_all(sent).await.unwrap();
            stalled.push(stream);
        }
        assert_eq!(site.who(None).await.unwrap(), "nobody");
        let metrics = site.metrics.encode();
        assert!(!metrics.contains("outcome=\"late\""), "served only after a timeout: {metrics}");
    }
}

#[tokio::test]
async fn valid_files_are_reloaded_invalid_ones_are_not_and_connections_stay() {
    let site = Site::new(false).await;
    site.context.tasks.spawn("tls", site.tls.clone().follow(site.context.clone()));
    let versions = [&rustls::version::TLS13];
    let mut kept = site.connect(None, &versions).await.unwrap();
    let first = server_certificate(&kept);

    let changes = async |what: &str, check: &dyn Fn(&CertificateDer<'static>) -> bool| {
        let begun = std::time::Instant::now();
        loop {
            let stream = site.connect(None, &versions).await.unwrap();
            if check(&server_certificate(&stream)) {
                return server_certificate(&stream);
            }
            assert!(begun.elapsed() < limits::TLS_RELOAD_INTERVAL * 10, "{what}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    write(site.dir.path(), &site.authority.issue("second"));
    let second =
        changes("the second is taken", &|server_certificate| *server_certificate != first).await;

    let (cert, _) = site.authority.issue("third");
    fs::write(site.dir.path().join("cert.pem"), cert).unwrap();
    let told = async |told: bool| {
        let begun = std::time::Instant::now();
        loop {
            let entries = site.context.status_board.entries();
            let found = entries.iter().find(|(subject, _)| subject == "http/tls");
            if found.is_some() == told {
                return found.map(|(_, entry)| entry.text.clone()).unwrap_or_default();
            }
            assert!(begun.elapsed() < limits::TLS_RELOAD_INTERVAL * 10, "{entries:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let text = told(true).await;
    assert!(text.contains("key.pem:1: this key is not the one of the certificate"), "{text}");
    assert!(site.metrics.encode().contains("remora_http_tls_stale 1\n"));
    changes("the second stays", &|server_certificate| *server_certificate == second).await;

    write(site.dir.path(), &site.authority.issue("fourth"));
    changes("the fourth is taken", &|server_certificate| *server_certificate != second).await;
    told(false).await;
    let metrics = site.metrics.encode();
    for line in ["stale 0\n", "reloads_total{outcome=\"taken\"} 2\n"] {
        assert!(metrics.contains(&format!("remora_http_tls_{line}")), "{metrics}");
    }
    assert_eq!(ask(&mut kept, "/still", true).await.unwrap(), "/still");
}

#[tokio::test]
async fn a_revocation_closes_the_connections_of_that_certificate_only() {
    let with_list =
        |dir: &Path| TlsFiles { client_crl: Some(dir.join("crl.pem")), ..files(dir, true) };
    let site = Site::with_files(with_list).await;
    site.context.tasks.spawn("tls", site.tls.clone().follow(site.context.clone()));
    let versions = [&rustls::version::TLS13];
    let mut revoked = site.connect(Some(site.authority.issue("alice")), &versions).await.unwrap();
    let mut kept = site.connect(Some(site.authority.issue("bob")), &versions).await.unwrap();
    assert_eq!(ask(&mut revoked, "/who", false).await.unwrap(), "alice");
    assert_eq!(ask(&mut kept, "/who", false).await.unwrap(), "bob");

    fs::write(site.dir.path().join("crl.pem"), site.authority.revoke("alice")).unwrap();
    let mut byte = [0; 1];
    let read = timeout(limits::TLS_RELOAD_INTERVAL * 10, revoked.read(&mut byte)).await;
    assert!(matches!(read, Ok(Ok(0) | Err(_))), "{read:?}");
    assert_eq!(ask(&mut kept, "/who", true).await.unwrap(), "bob");
}

#[tokio::test]
async fn removing_a_ca_closes_the_connections_of_its_clients_only() {
    let (other, versions) = (Authority::new(), [&rustls::version::TLS13]);
    let site = Site::with_files(|dir| {
        let own = fs::read_to_string(dir.join("ca.pem")).unwrap();
        fs::write(dir.join("ca.pem"), own + &other.pem).unwrap();
        files(dir, true)
    })
    .await;
    site.context.tasks.spawn("tls", site.tls.clone().follow(site.context.clone()));
    let mut removed = site.connect(Some(other.issue("alice")), &versions).await.unwrap();
    let mut kept = site.connect(Some(site.authority.issue("bob")), &versions).await.unwrap();
    assert_eq!(ask(&mut removed, "/who", false).await.unwrap(), "alice");
    assert_eq!(ask(&mut kept, "/who", false).await.unwrap(), "bob");

    fs::write(site.dir.path().join("ca.pem"), &site.authority.pem).unwrap();
    let read = timeout(limits::TLS_RELOAD_INTERVAL * 10, removed.read(&mut [0; 1])).await;
    assert!(matches!(read, Ok(Ok(0) | Err(_))), "{read:?}");
    assert_eq!(ask(&mut kept, "/who", true).await.unwrap(), "bob");
}

#[tokio::test]
async fn invalid_files_fail_the_start() {
    let site = Site::new(true).await;
    let dir = site.dir.path();
    let opened = || match ServerTls::open(files(dir, true), &Metrics::default()) {
        Ok(_) => String::new(),
        Err(error @ PemError::Provider(_)) => panic!("{error}"),
        Err(error) => error.to_string(),
    };
    assert_eq!(opened(), "");
    let other = site.authority.issue("other");
    fs::write(dir.join("key.pem"), &other.1).unwrap();
    let error = opened();
    assert!(error.starts_with("http.tls.key: ") && error.contains("is not the one"), "{error}");
    fs::set_permissions(dir.join("key.pem"), fs::Permissions::from_mode(0o644)).unwrap();
    assert!(opened().contains("chmod 600"), "{}", opened());
    write(dir, &other);
    fs::write(dir.join("ca.pem"), "garbage").unwrap();
    let error = opened();
    assert!(error.starts_with("http.tls.client_ca: ") && error.contains("ca.pem:1: "), "{error}");
}
