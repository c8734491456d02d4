//! TLS for HTTP listeners, reloaded when its files change.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use aws_lc_rs::digest;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use rustix::process::geteuid;
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs as provider;
use rustls::server::{NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::SingleCertAndKey;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use remora_lifecycle::TaskContext;
use remora_model::limits;
use remora_telemetry::Metrics;

use crate::certificate::{expiry_warning, validity};
use crate::client_name::{ClientName, common_name};
use crate::pem::{Pem, PemError};
use crate::revocation_watch::RevocationWatch;
use crate::verify::Verifier;

/// Where a listener's certificate comes from.
#[derive(Debug, Clone)]
pub enum CertificateSource {
    /// PEM files: the certificate followed by its intermediate certificates, and its key.
    Files { cert: PathBuf, key: PathBuf },
    /// An issuer that is asked at each handshake, and renews the certificate by itself.
    Issuer(Arc<dyn ResolvesServerCert>),
}

/// The certificate and the clients' authority. Files are PEM; the revocation list may also be DER.
#[derive(Debug, Clone)]
pub struct TlsFiles {
    pub certificate: CertificateSource,
    /// Clients must present a certificate that one of these authorities has issued.
    pub client_ca: Option<PathBuf>,
    /// Revoked certificates of clients, which are rejected although `client_ca` has issued them.
    pub client_crl: Option<PathBuf>,
}

/// A hash of the files' contents, which detects a change whatever their timestamps are.
type Fingerprint = [u8; 32];

/// The result of reloading the files. None: they have not changed.
type ReloadResult = Result<Option<LoadedConfig>, PemError>;

/// The subject on the status board for the certificate's expiry.
const END: &str = "http/tls/end";

/// The protocols that the listeners of the API offer (ALPN).
const API_PROTOCOLS: &[&[u8]] = &[b"h2", b"http/1.1"];

/// TLS for listeners. Clones share the certificate.
#[derive(Clone)]
pub struct ServerTls {
    files: Arc<TlsFiles>,
    /// The fingerprint of the files that were loaded first.
    opened: Fingerprint,
    current: Arc<Mutex<LoadedConfig>>,
    /// The verifier of clients, after each reload.
    reloaded: Arc<tokio::sync::watch::Sender<Option<Arc<Verifier>>>>,
    tls_metrics: TlsMetrics,
}

/// The TLS configuration that was loaded from the files.
struct LoadedConfig {
    config: ServerConfig,
    /// None if clients need no certificate.
    verifier: Option<Arc<Verifier>>,
    /// When the certificate becomes valid, and when it expires.
    dates: Option<(SystemTime, SystemTime)>,
    /// Other users can read the key's file, which belongs to another user than the agent's.
    exposed: bool,
}

impl LoadedConfig {
    fn warn_if_exposed(&self, files: &TlsFiles) {
        if self.exposed
            && let CertificateSource::Files { key, .. } = &files.certificate
        {
            tracing::warn!(key = %key.display(), "http.tls.key: others can read it");
        }
    }
}

impl fmt::Display for CertificateSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CertificateSource::Files { cert, .. } => write!(f, "{}", cert.display()),
            CertificateSource::Issuer(_) => f.write_str("auto"),
        }
    }
}

impl TlsFiles {
    /// Checks whether a listener could use the current files. Returns a warning if the certificate
    /// has expired or expires soon.
    pub fn check(&self) -> Result<Option<String>, PemError> {
        let loaded = Contents::read(self)?.load()?;
        Ok(loaded.dates.and_then(|dates| expiry_warning(dates, SystemTime::now())))
    }
}

#[derive(Clone)]
struct TlsMetrics {
    handshakes: Family<[(&'static str, &'static str); 1], Counter>,
    reloads: Family<[(&'static str, &'static str); 1], Counter>,
    /// 1 while the files are invalid.
    stale: Gauge,
    /// Seconds until the certificate expires; negative once expired.
    seconds: Gauge,
    /// Seconds for which the certificate is valid in all.
    lifetime: Gauge,
}

/// Why a TLS handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum AcceptError {
    #[error("TLS handshake not completed within {:?}", limits::TLS_HANDSHAKE)]
    Timeout,
    #[error("TLS handshake failed: {0}")]
    Failed(#[from] std::io::Error),
}

impl ServerTls {
    /// Loads the current files.
    pub fn open(files: TlsFiles, metrics: &Metrics) -> Result<ServerTls, PemError> {
        let contents = Contents::read(&files)?;
        let (opened, loaded) = (contents.fingerprint(), contents.load()?);
        loaded.warn_if_exposed(&files);
        let tls_metrics = TlsMetrics {
            handshakes: metrics.register(
                "http_tls_handshakes",
                "TLS handshakes by outcome",
                Family::default(),
            ),
            reloads: metrics.register(
                "http_tls_reloads",
                "Reloads of the http.tls files by outcome",
                Family::default(),
            ),
            stale: metrics.gauge(
                "http_tls_stale",
                "1 while the http.tls files are invalid and the last good ones stay in use",
            ),
            seconds: match files.certificate {
                CertificateSource::Files { .. } => metrics.gauge(
                    "http_tls_certificate_seconds",
                    "Seconds until the http.tls certificate expires; negative once expired",
                ),
                // Short lifetimes would keep every alert on this metric firing.
                CertificateSource::Issuer(_) => Gauge::default(),
            },
            lifetime: match files.certificate {
                CertificateSource::Files { .. } => metrics.gauge(
                    "http_tls_certificate_lifetime_seconds",
                    "Seconds from the start to the end of the http.tls certificate's validity",
                ),
                CertificateSource::Issuer(_) => Gauge::default(),
            },
        };
        let current = Arc::new(Mutex::new(loaded));
        let reloaded = Arc::new(tokio::sync::watch::Sender::new(None));
        Ok(ServerTls { files: Arc::new(files), opened, current, reloaded, tls_metrics })
    }

    /// Begins to watch for revocations. It must precede the handshake, or one could be missed.
    pub fn watch_revocations(&self) -> RevocationWatch {
        RevocationWatch(self.reloaded.subscribe())
    }

    /// Performs the TLS handshake of an API listener; see [`ServerTls::accept_offering`].
    pub async fn accept(
        &self,
        stream: TcpStream,
    ) -> Result<(TlsStream<TcpStream>, Option<ClientName>), AcceptError> {
        self.accept_offering(API_PROTOCOLS, stream).await
    }

    /// Performs the TLS handshake. Returns the connection, and the client's name if its certificate
    /// has one. Only the listener's connection limit bounds concurrent handshakes: with a smaller
    /// limit, stalled clients would delay the others.
    ///
    /// `protocols` are offered by ALPN, the preferred one first. A client that lists only others is
    /// rejected. Without any, the client's list is ignored.
    pub async fn accept_offering(
        &self,
        protocols: &[&[u8]],
        stream: TcpStream,
    ) -> Result<(TlsStream<TcpStream>, Option<ClientName>), AcceptError> {
        let agreed = tokio::time::timeout(limits::TLS_HANDSHAKE, async {
            // A silent client gets no TLS state. An error recurs in the handshake.
            let _ = stream.readable().await;
            let mut config = self.current.lock().config.clone();
            config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
            TlsAcceptor::from(Arc::new(config)).accept(stream).into_fallible().await
        });
        let (outcome, result) = match agreed.await {
            Ok(Ok(stream)) => ("done", Ok(stream)),
            Ok(Err((error, stream))) => {
                close_after_failure(stream).await;
                ("failed", Err(error.into()))
            }
            Err(_) => ("late", Err(AcceptError::Timeout)),
        };
        self.tls_metrics.handshakes.get_or_create(&[("outcome", outcome)]).inc();
        let stream = result?;
        let presented = stream.get_ref().1.peer_certificates();
        let leaf = presented.and_then(|chain| chain.first());
        let name = leaf.and_then(|leaf| common_name(leaf));
        Ok((stream, name))
    }

    /// Checks the files until the agent stops, and loads them when they change. Open connections
    /// stay, unless their [`RevocationWatch`] ends them; new ones get the new certificate.
    pub async fn follow(self, context: TaskContext) {
        let (mut watch, mut reported) = (FileWatch::new(self.opened), None);
        let mut ticks = tokio::time::interval(limits::TLS_RELOAD_INTERVAL);
        while context.shutdown.or(ticks.tick()).await.is_some() {
            self.report_expiry(&context, &mut reported);
            let Some((print, made)) = self.check_files(watch.used).await else { continue };
            match (watch.check(print, made.is_ok()), made) {
                (FileChange::Restored, _) => self.report(&context, None),
                (FileChange::Changed, Ok(Some(loaded))) => {
                    loaded.warn_if_exposed(&self.files);
                    let verifier = loaded.verifier.clone();
                    *self.current.lock() = loaded;
                    self.reloaded.send_replace(verifier);
                    tracing::info!(cert = %self.files.certificate, "http.tls: changed");
                    self.tls_metrics.reloads.get_or_create(&[("outcome", "taken")]).inc();
                    self.report(&context, None);
                }
                (FileChange::Invalid, Err(error)) => {
                    self.tls_metrics.reloads.get_or_create(&[("outcome", "refused")]).inc();
                    self.report(&context, Some(&error));
                }
                _ => {}
            }
        }
    }

    /// Warns if the certificate in use has expired or expires soon. `reported` is the last
    /// warning in the log.
    fn report_expiry(&self, context: &TaskContext, reported: &mut Option<String>) {
        let Some((begins, ends)) = self.current.lock().dates else { return };
        let lifetime = ends.duration_since(begins).unwrap_or_default();
        self.tls_metrics.lifetime.set(i64::try_from(lifetime.as_secs()).unwrap_or(i64::MAX));
        let now = SystemTime::now();
        let seconds = match ends.duration_since(now) {
            Ok(left) => i64::try_from(left.as_secs()).unwrap_or(i64::MAX),
            Err(over) => -i64::try_from(over.duration().as_secs()).unwrap_or(i64::MAX),
        };
        self.tls_metrics.seconds.set(seconds);
        let text = expiry_warning((begins, ends), now);
        let problem = text.as_ref().map(|text| format!("http.tls.cert: {text}"));
        context.status_board.warn_or_clear(END, problem);
        if *reported != text {
            if let Some(text) = &text {
                tracing::warn!(cert = %self.files.certificate, "http.tls.cert: {text}");
            }
            *reported = text;
        }
    }

    fn report(&self, context: &TaskContext, trouble: Option<&PemError>) {
        self.tls_metrics.stale.set(i64::from(trouble.is_some()));
        if let Some(error) = trouble {
            tracing::warn!(%error, "http.tls: the last good files stay in use");
        }
        let problem = trouble.map(|error| format!("{error}; the last good files stay in use"));
        context.status_board.warn_or_clear("http/tls", problem);
    }

    /// Reads the files, and loads them if they are not those in use. Returns none if the agent is
    /// about to stop.
    async fn check_files(&self, used: Fingerprint) -> Option<(Fingerprint, ReloadResult)> {
        let files = self.files.clone();
        let read = move || match Contents::read(&files) {
            Ok(contents) => match contents.fingerprint() {
                print if print == used => (print, Ok(None)),
                print => (print, contents.load().map(Some)),
            },
            Err(error) => (fingerprint([error.to_string().as_bytes()]), Err(error)),
        };
        tokio::task::spawn_blocking(read).await.ok()
    }
}

/// Closes a rejected connection, but lets the client read the alert first: closing with unread
/// bytes would lose it.
async fn close_after_failure(mut stream: TcpStream) {
    let mut rest = [0; 1024];
    let drain = async {
        // The reads below show whether the client is still connected.
        let _ = stream.shutdown().await;
        while stream.read(&mut rest).await.is_ok_and(|read| read > 0) {}
    };
    let _: Result<(), _> = tokio::time::timeout(limits::TLS_SHUTDOWN, drain).await;
}

/// The result of a check of the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FileChange {
    Unchanged,
    /// The files are those in use again.
    Restored,
    Changed,
    Invalid,
}

/// Remembers the last checks, so that each change is reported once. Two files cannot be replaced at
/// the same instant, so invalid files are reported only if the next check finds them unchanged.
#[derive(Debug)]
struct FileWatch {
    used: Fingerprint,
    suspect: Option<Fingerprint>,
    refused: Option<Fingerprint>,
}

impl FileWatch {
    fn new(used: Fingerprint) -> FileWatch {
        FileWatch { used, suspect: None, refused: None }
    }

    fn check(&mut self, seen: Fingerprint, usable: bool) -> FileChange {
        if usable {
            let known = self.used == seen;
            let troubled = self.refused.is_some();
            *self = FileWatch::new(seen);
            return match (known, troubled) {
                (false, _) => FileChange::Changed,
                (true, true) => FileChange::Restored,
                (true, false) => FileChange::Unchanged,
            };
        }
        if self.refused == Some(seen) {
            return FileChange::Unchanged;
        }
        if self.suspect == Some(seen) {
            self.refused = Some(seen);
            return FileChange::Invalid;
        }
        self.suspect = Some(seen);
        FileChange::Unchanged
    }
}

/// The files' contents.
struct Contents {
    certificate: Certificate,
    client_ca: Option<Pem>,
    client_crl: Option<Pem>,
}

enum Certificate {
    Files { cert: Pem, key: Pem },
    Issuer(Arc<dyn ResolvesServerCert>),
}

fn fingerprint<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Fingerprint {
    let mut context = digest::Context::new(&digest::SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_le_bytes());
        context.update(part);
    }
    let mut print = Fingerprint::default();
    print.copy_from_slice(context.finish().as_ref());
    print
}

impl Contents {
    fn read(files: &TlsFiles) -> Result<Contents, PemError> {
        let (ca, crl) = (files.client_ca.as_ref(), files.client_crl.as_ref());
        let list = |file| Pem::read_at_most(limits::CRL_FILE, "http.tls.client_crl", file);
        Ok(Contents {
            certificate: match &files.certificate {
                CertificateSource::Files { cert, key } => Certificate::Files {
                    key: Pem::read("http.tls.key", key)?.check_mode(geteuid().as_raw())?,
                    cert: Pem::read("http.tls.cert", cert)?,
                },
                CertificateSource::Issuer(issuer) => Certificate::Issuer(issuer.clone()),
            },
            client_ca: ca.map(|file| Pem::read("http.tls.client_ca", file)).transpose()?,
            client_crl: crl.map(|file| list(file)).transpose()?,
        })
    }

    fn fingerprint(&self) -> Fingerprint {
        let mut files: Vec<&Pem> = self.client_ca.iter().chain(&self.client_crl).collect();
        if let Certificate::Files { cert, key } = &self.certificate {
            files.extend([cert, key]);
        }
        fingerprint(files.iter().map(|pem| pem.text.as_slice()))
    }

    fn load(&self) -> Result<LoadedConfig, PemError> {
        let provider = Arc::new(provider::default_provider());
        let (resolver, dates, exposed): (Arc<dyn ResolvesServerCert>, _, _) =
            match &self.certificate {
                Certificate::Files { cert, key } => {
                    let presented = cert.certified(key, &provider)?;
                    let dates = presented.cert.first().and_then(|leaf| validity(leaf));
                    (Arc::new(SingleCertAndKey::from(presented)), dates, key.is_exposed())
                }
                Certificate::Issuer(issuer) => (issuer.clone(), None, false),
            };
        let builder = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| PemError::Provider(error.to_string()))?;
        let verifier = match &self.client_ca {
            None => None,
            Some(pem) => {
                let authorities = pem.authorities()?;
                let lists = self.client_crl.as_ref().map(|pem| pem.revocations(&authorities));
                let revocations = lists.transpose()?.unwrap_or_default();
                Some(Verifier::new(authorities, revocations))
            }
        };
        let builder = match verifier.clone() {
            None => builder.with_no_client_auth(),
            Some(verifier) => builder.with_client_cert_verifier(verifier),
        };
        let mut config = builder.with_cert_resolver(resolver);
        if self.client_ca.is_some() {
            // The client's certificate is not verified again when a session is resumed.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        Ok(LoadedConfig { config, verifier, dates, exposed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_is_reported_once_and_a_partial_one_not_at_all() {
        let [a, b, bad, worse] = [[1; 32], [2; 32], [3; 32], [4; 32]];
        let mut watch = FileWatch::new(a);
        assert_eq!(watch.check(a, true), FileChange::Unchanged);
        assert_eq!(watch.check(bad, false), FileChange::Unchanged, "perhaps half replaced");
        assert_eq!(watch.check(b, true), FileChange::Changed);
        assert_eq!(watch.check(bad, false), FileChange::Unchanged);
        assert_eq!(watch.check(bad, false), FileChange::Invalid);
        assert_eq!(watch.check(bad, false), FileChange::Unchanged, "already reported");
        assert_eq!(watch.check(worse, false), FileChange::Unchanged);
        assert_eq!(watch.check(worse, false), FileChange::Invalid);
        assert_eq!(watch.check(b, true), FileChange::Restored);
        assert_eq!(watch.check(b, true), FileChange::Unchanged);
    }
}
