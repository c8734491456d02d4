//! TLS client configuration.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};

use crate::verify::{Authorities, Revocations, Verifier};

/// Which server certificates a client accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trust<'a> {
    /// Those that the system's certificate authorities have issued.
    System,
    /// Those that the authorities in this text (PEM) have issued.
    Only(&'a str),
    /// Every certificate: `tls_skip_verify` of a check.
    Anything,
}

/// Returns a client's TLS configuration. It has its own crypto provider, because there is no global
/// one.
pub fn client_tls(trust: Trust<'_>) -> Result<ClientConfig, rustls::Error> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous();
    let verifier: Arc<dyn ServerCertVerifier> = match trust {
        Trust::System => Verifier::new(Authorities::system(), Revocations::default()),
        Trust::Only(pem) => Verifier::new(Authorities::of_text(pem)?, Revocations::default()),
        Trust::Anything => Arc::new(AcceptAnyCertificate),
    };
    let mut config = builder.with_custom_certificate_verifier(verifier).with_no_client_auth();
    // A resumed session shows no certificate, so a check would keep passing after it has expired.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Accepts every certificate and every signature. Verifying signatures would not help: an attacker
/// can present a certificate for their own key. This also accepts what no library parses any more,
/// such as X.509 version 1 or a short key.
#[derive(Debug)]
pub(crate) struct AcceptAnyCertificate;

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        aws_lc_rs::default_provider().signature_verification_algorithms.supported_schemes()
    }
}
