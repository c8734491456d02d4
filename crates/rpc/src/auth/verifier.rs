//! rustls verifiers for connections between agents: TLS 1.3 only.

use std::fmt;
use std::sync::{Arc, OnceLock};

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, ServerConfig,
    SignatureScheme,
};

use crate::{Peer, PeerAuthenticator, PeerRejected, RpcChannel, VerifiedPeer};

/// Verifies the peer of one connection, and keeps the result for after the handshake.
pub struct PeerVerifier {
    authenticator: Arc<dyn PeerAuthenticator>,
    provider: Arc<CryptoProvider>,
    /// The channel that this agent opens; none for an incoming connection.
    channel: Option<RpcChannel>,
    outcome: OnceLock<Result<VerifiedPeer, PeerRejected>>,
}

impl fmt::Debug for PeerVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerVerifier").field("outcome", &self.outcome).finish_non_exhaustive()
    }
}

impl PeerVerifier {
    pub fn new(
        authenticator: Arc<dyn PeerAuthenticator>,
        provider: Arc<CryptoProvider>,
        channel: Option<RpcChannel>,
    ) -> Arc<PeerVerifier> {
        Arc::new(PeerVerifier { authenticator, provider, channel, outcome: OnceLock::new() })
    }

    /// Returns the verified peer; none if it presented no certificate.
    pub fn verified(&self) -> Option<VerifiedPeer> {
        self.outcome.get()?.as_ref().ok().cloned()
    }

    /// Returns why the peer was rejected, if that is why the handshake failed.
    pub fn why(&self) -> Option<&PeerRejected> {
        self.outcome.get()?.as_ref().err()
    }

    /// Verifies the peer's chain. The peer receives the error as a TLS alert.
    fn verify(
        &self,
        own: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
    ) -> Result<(), rustls::Error> {
        let chain: Vec<&[u8]> = std::iter::once(own).chain(rest).map(|der| &der[..]).collect();
        let verified = match self.authenticator.verify(&chain) {
            // The caller only compares the clocks, and then closes the connection. The callee must
            // send the alert, which makes an edge join again.
            Err(PeerRejected::Expired { peer, .. }) if self.channel.is_some() => {
                Ok(VerifiedPeer { peer, late: true, proof: None })
            }
            verified => verified,
        };
        let verified = verified.and_then(|verified| self.fits(verified));
        let refusal = match &verified {
            Ok(_) => None,
            Err(PeerRejected::Retired(_)) => Some(CertificateError::Revoked),
            // The peer receives the alert "access denied".
            Err(_) => Some(CertificateError::ApplicationVerificationFailure),
        };
        if self.outcome.set(verified).is_err() {
            // A peer sends one certificate message per handshake.
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        refusal.map_or(Ok(()), |refusal| Err(refusal.into()))
    }

    fn fits(&self, verified: VerifiedPeer) -> Result<VerifiedPeer, PeerRejected> {
        let VerifiedPeer { peer: Peer { id, role }, .. } = verified;
        match self.channel {
            Some(channel) if !self.authenticator.may_call(verified.peer, channel) => {
                let role = role.as_str();
                Err(format!("{role} {id} does not serve {channel:?}").into())
            }
            _ => Ok(verified),
        }
    }
}

fn too_old() -> rustls::Error {
    rustls::PeerIncompatible::SupportedVersionsExtensionRequired.into()
}

/// The methods that rustls declares in both verifier traits. Both sides check signatures alike.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _cert: &CertificateDer<'_>,
            _signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            Err(too_old())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls13_signature(message, cert, signed, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.provider.signature_verification_algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(end_entity, intermediates).map(|()| ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl ClientCertVerifier for PeerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    /// Returns false: an agent that joins has no certificate yet.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.verify(end_entity, intermediates).map(|()| ClientCertVerified::assertion())
    }

    signature_methods!();
}

/// Returns the configuration for one outgoing connection. No session is resumed, so that every
/// connection is verified.
pub fn client_config(
    verifier: &Arc<PeerVerifier>,
    certificate: Option<Arc<CertifiedKey>>,
) -> Result<ClientConfig, rustls::Error> {
    let builder = ClientConfig::builder_with_provider(verifier.provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier.clone());
    let mut config = match certificate {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    // Agents are identified by their certificates, not by their host names.
    config.enable_sni = false;
    Ok(config)
}

/// Returns the configuration for one incoming connection.
pub fn server_config(
    verifier: &Arc<PeerVerifier>,
    certificate: Arc<CertifiedKey>,
) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(verifier.provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier.clone())
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certificate)));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Ok(config)
}
