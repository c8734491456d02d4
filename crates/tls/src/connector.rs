//! TLS connections to servers. The certificates are read again while the agent runs, as they are
//! renewed.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio_rustls::client::TlsStream;

use remora_text::errors::reason;

use crate::client_files::ClientFiles;
use crate::error_text::tls_error_text;
use crate::pem::PemError;

/// How old the certificates may be for a new connection.
const RELOAD_AFTER: Duration = Duration::from_secs(60);

/// Why a TLS handshake with a server failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error("{0:?} is not a valid TLS server name")]
    ServerName(String),
    #[error("TLS: {}", describe_error(.0))]
    Failed(io::Error),
}

fn describe_error(error: &io::Error) -> String {
    tls_error_text(error).unwrap_or_else(|| reason(error))
}

/// Opens TLS connections as a client, and reloads its certificate files periodically.
#[derive(Debug)]
pub struct TlsConnector {
    loaded: Mutex<Loaded>,
}

/// A configuration with the files that it was read from.
#[derive(Debug, Clone)]
struct Loaded {
    files: Arc<ClientFiles>,
    read_at: Instant,
    config: Arc<ClientConfig>,
    error: Option<Arc<str>>,
}

impl TlsConnector {
    /// Reads the files.
    pub fn new(files: ClientFiles) -> Result<TlsConnector, PemError> {
        let config = Arc::new(files.config()?);
        let loaded =
            Loaded { files: Arc::new(files), read_at: Instant::now(), config, error: None };
        Ok(TlsConnector { loaded: Mutex::new(loaded) })
    }

    /// Returns why the files could not be read again, if so.
    pub fn error(&self) -> Option<Arc<str>> {
        self.loaded.lock().error.clone()
    }

    /// Uses what `newer` has read for all further connections.
    pub fn update(&self, newer: &TlsConnector) {
        let loaded = newer.loaded.lock().clone();
        *self.loaded.lock() = loaded;
    }

    /// Performs the handshake. `name`: the name that the server's certificate must have.
    /// `protocols`: those that are offered (ALPN).
    pub async fn connect(
        &self,
        name: &str,
        protocols: &[&[u8]],
        stream: TcpStream,
    ) -> Result<TlsStream<TcpStream>, HandshakeError> {
        let server = ServerName::try_from(name.to_owned())
            .map_err(|_| HandshakeError::ServerName(name.to_owned()))?;
        let mut config = ClientConfig::clone(&*self.config(RELOAD_AFTER).await);
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        let connected =
            tokio_rustls::TlsConnector::from(Arc::new(config)).connect(server, stream).await;
        connected.map_err(HandshakeError::Failed)
    }

    /// Returns the configuration, and reads the files again if it is old. If they cannot be read
    /// now, the last good ones stay in use.
    pub async fn config(&self, max_age: Duration) -> Arc<ClientConfig> {
        let Loaded { files, read_at, config: current, .. } = self.loaded.lock().clone();
        if read_at.elapsed() < max_age {
            return current;
        }
        self.loaded.lock().read_at = Instant::now();
        match spawn_blocking(move || files.config()).await {
            Ok(Ok(config)) => {
                let mut loaded = self.loaded.lock();
                // An update in the meantime may have newer files.
                if Arc::ptr_eq(&loaded.config, &current) {
                    (loaded.config, loaded.error) = (Arc::new(config), None);
                }
                loaded.config.clone()
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, "the last good TLS files stay in use");
                self.loaded.lock().error = Some(error.to_string().into());
                current
            }
            Err(_) => current,
        }
    }
}
