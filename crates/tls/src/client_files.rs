//! TLS client configuration from PEM files.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::aws_lc_rs;
use rustls::sign::SingleCertAndKey;

use crate::client::AcceptAnyCertificate;
use crate::pem::{Pem, PemError};
use crate::verify::{Authorities, Revocations, Verifier};

/// PEM files, each with the name that errors use for it.
#[derive(Debug, Clone, Default)]
pub struct ClientFiles {
    /// Servers must present a certificate that one of these authorities has issued. None: the
    /// system's authorities.
    pub ca: Option<(String, PathBuf)>,
    /// The client's certificate and its key.
    pub pair: Option<[(String, PathBuf); 2]>,
    /// Accept every server certificate.
    pub skip_verify: bool,
}

/// Ignores the names. They contain a position in the config, which an unrelated edit can change.
impl PartialEq for ClientFiles {
    fn eq(&self, other: &ClientFiles) -> bool {
        self.paths() == other.paths() && self.skip_verify == other.skip_verify
    }
}

impl Eq for ClientFiles {}

impl ClientFiles {
    /// Returns none if only one of `cert` and `key` is given.
    pub fn new(
        ca: Option<(String, PathBuf)>,
        cert: Option<(String, PathBuf)>,
        key: Option<(String, PathBuf)>,
    ) -> Option<ClientFiles> {
        let pair = match (cert, key) {
            (Some(cert), Some(key)) => Some([cert, key]),
            (None, None) => None,
            _ => return None,
        };
        Some(ClientFiles { ca, pair, skip_verify: false })
    }

    fn paths(&self) -> (Option<&PathBuf>, Option<[&PathBuf; 2]>) {
        let ca = self.ca.as_ref().map(|(_, path)| path);
        let pair = self.pair.as_ref().map(|[(_, cert), (_, key)]| [cert, key]);
        (ca, pair)
    }

    /// Returns a configuration with its own crypto provider, because there is no global one.
    pub fn config(&self) -> Result<ClientConfig, PemError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let verifier: Arc<dyn ServerCertVerifier> = match &self.ca {
            _ if self.skip_verify => Arc::new(AcceptAnyCertificate),
            Some((name, file)) => {
                Verifier::new(Pem::read(name, file)?.authorities()?, Revocations::default())
            }
            None => Verifier::new(Authorities::system(), Revocations::default()),
        };
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| PemError::Provider(error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let Some([(cert_name, cert), (key_name, key)]) = &self.pair else {
            return Ok(builder.with_no_client_auth());
        };
        let (cert, key) = (Pem::read(cert_name, cert)?, Pem::read(key_name, key)?);
        let presented = SingleCertAndKey::from(cert.certified(&key, &provider)?);
        Ok(builder.with_client_cert_resolver(Arc::new(presented)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_and_its_key_belong_together() {
        let cert = ("cert".to_owned(), PathBuf::from("cert.pem"));
        let key = ("key".to_owned(), PathBuf::from("key.pem"));
        for (cert, key, expected) in [
            (None, None, Some(None)),
            (Some(cert.clone()), None, None),
            (None, Some(key.clone()), None),
            (Some(cert.clone()), Some(key.clone()), Some(Some([cert, key]))),
        ] {
            assert_eq!(ClientFiles::new(None, cert, key).map(|files| files.pair), expected);
        }
    }
}
