//! Notices that the certificate of a connected client has been revoked, or its CA is no longer trusted.

use std::future::pending;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::server::TlsStream;

use crate::verify::Verifier;

/// The reloads of a listener's files since before a handshake.
pub struct RevocationWatch(pub(crate) watch::Receiver<Option<Arc<Verifier>>>);

impl RevocationWatch {
    /// Returns a future that completes once the client's certificate is revoked, or none if the
    /// client has presented no certificate.
    pub fn until_revoked(
        self,
        stream: &TlsStream<TcpStream>,
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        let (leaf, others) = stream.get_ref().1.peer_certificates()?.split_first()?;
        let others = others.iter().map(|other| other.clone().into_owned()).collect();
        Some(self.wait(leaf.clone().into_owned(), others, UnixTime::now()))
    }

    /// Only a change of the files may fail the certificate. So it may be valid at the handshake,
    /// although it has expired since, or now, although its CA's renewed certificate is younger.
    async fn wait(
        mut self,
        leaf: CertificateDer<'static>,
        others: Vec<CertificateDer<'static>>,
        accepted: UnixTime,
    ) {
        while self.0.changed().await.is_ok() {
            let Some(verifier) = self.0.borrow_and_update().clone() else { continue };
            let fails_at = |time| verifier.verify_client_cert(&leaf, &others, time).is_err();
            if fails_at(accepted) && fails_at(UnixTime::now()) {
                return;
            }
        }
        pending::<()>().await;
    }
}
