//! Verifies the certificates that TLS peers show against configured authorities.
//!
//! An authority's own certificate is accepted from a peer that holds its key. So the one
//! self-signed certificate of a first `openssl req -x509` works for the server, the client and the
//! authority.

mod authorities;
mod chain;
mod der;
mod legacy;
mod revocation;

use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs as provider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use webpki::{EndEntityCert, RawPublicKeyEntity, VerifiedPath};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use chain::{Rules, Side};
use legacy::Normalized;

pub(crate) use authorities::Authorities;
pub(crate) use der::{Element, SEQUENCE};
pub(crate) use revocation::{ListError, Revocations};

/// Verifies the certificates of servers and of clients.
#[derive(Debug)]
pub(crate) struct Verifier {
    authorities: Authorities,
    revocations: Revocations,
    provider: Arc<CryptoProvider>,
}

impl Verifier {
    pub(crate) fn new(authorities: Authorities, revocations: Revocations) -> Arc<Verifier> {
        let provider = Arc::new(provider::default_provider());
        Arc::new(Verifier { authorities, revocations, provider })
    }

    /// Verifies that a trusted authority has issued the certificate and has not revoked it. Ignores
    /// its name.
    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        side: Side,
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        let leaf = read(certificate)?;
        if self.authorities.is_root(certificate) {
            self.verify_root(certificate, others, side, now)?;
            return chain::verify_key_usage(&leaf, side);
        }
        let is_trusted = self.authorities.include(certificate);
        let copy = Normalized::certificate(certificate, is_trusted).ok_or(webpki::Error::BadDer)?;
        let presented: Vec<Normalized> =
            others.iter().filter_map(|der| Normalized::certificate(der, false)).collect();
        let mut copies: Vec<&Normalized> = self.authorities.intermediates().collect();
        copies.extend(&presented);
        let intermediates: Vec<_> =
            copies.iter().map(|copy| CertificateDer::from(copy.der.as_slice())).collect();
        copies.push(&copy);
        let algorithms = self.provider.signature_verification_algorithms.all;
        let rules = Rules { algorithms, copies: &copies, side, now };
        let escapes_constraints = legacy::escapes_name_constraints(&leaf, is_trusted);
        let accept =
            |path: &VerifiedPath<'_>| self.verify_path(path, others, escapes_constraints, &rules);
        let der = CertificateDer::from(copy.der.as_slice());
        let end_entity = EndEntityCert::try_from(&der)?;
        match rules.find_path(&end_entity, &intermediates, &self.authorities.anchors, None, &accept)
        {
            // A self-signed certificate usually has CA:TRUE. Its fault is that it is not configured.
            Err(webpki::Error::CaUsedAsEndEntity) if leaf.issuer() == leaf.subject() => {
                Err(webpki::Error::UnknownIssuer)
            }
            found => found.and_then(|_| chain::verify_key_usage(&leaf, side)),
        }
    }

    /// Verifies a path that webpki has found: its root, its issuers' rights, and revocation.
    fn verify_path(
        &self,
        path: &VerifiedPath<'_>,
        others: &[CertificateDer<'_>],
        escapes_constraints: bool,
        rules: &Rules<'_>,
    ) -> Result<(), webpki::Error> {
        let root = self.authorities.root_of(path.anchor()).ok_or(webpki::Error::UnknownIssuer)?;
        self.verify_root(root, others, rules.side, rules.now)?;
        let intermediates: Vec<_> = path.intermediate_certificates().map(|one| one.der()).collect();
        let mut issuers = intermediates.iter().map(read).collect::<Result<Vec<_>, _>>()?;
        issuers.push(read(root)?);
        chain::verify_issuers(&issuers)?;
        let is_constrained = issuers.iter().any(|one| !matches!(one.name_constraints(), Ok(None)));
        if escapes_constraints && is_constrained {
            return Err(webpki::Error::NameConstraintViolation);
        }
        self.revocations.verify_path(path, rules)
    }

    /// Verifies the configured certificate at which a chain ends. Unless that is self-signed, its
    /// issuers may be among the `others` that the peer has sent, and must not be revoked either.
    fn verify_root(
        &self,
        der: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        side: Side,
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        let root = read(der)?;
        chain::verify_root(&root, side, now)?;
        if root.issuer() != root.subject() {
            others.iter().try_for_each(|other| self.revocations.verify_unchained(other))?;
        }
        self.revocations.verify_unchained(der)
    }
}

fn read<'c>(certificate: &'c CertificateDer<'_>) -> Result<X509Certificate<'c>, webpki::Error> {
    let read = X509Certificate::from_der(certificate);
    read.map(|(_, read)| read).map_err(|_| webpki::Error::BadDer)
}

/// Verifies that the certificate is for `name`. One without alternative names is for its common
/// name, but only if the certificate itself is `trusted`.
fn verify_server_name(
    certificate: &CertificateDer<'_>,
    name: &ServerName<'_>,
    trusted: bool,
) -> Result<(), Error> {
    let read = read(certificate).map_err(refusal)?;
    let mut names = names(&read);
    if legacy::has_alternative_names(&read) {
        let copy = Normalized::certificate(certificate, false);
        let der = CertificateDer::from(copy.ok_or(CertificateError::BadEncoding)?.der);
        let end_entity = EndEntityCert::try_from(&der).map_err(refusal)?;
        match end_entity.verify_is_valid_for_subject_name(name) {
            Err(webpki::Error::CertNotValidForName(_)) => {}
            verdict => return verdict.map_err(refusal),
        }
    } else if !trusted {
        names.clear();
    } else if legacy::has_common_name(&read, name) {
        return Ok(());
    }
    let expected = name.to_owned();
    Err(CertificateError::NotValidForNameContext { expected, presented: names }.into())
}

/// Returns the hosts in a certificate's alternative names, or else in its common name.
fn names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let Ok(Some(names)) = certificate.subject_alternative_name() else {
        let names = certificate.subject().iter_common_name();
        return names.filter_map(|name| name.as_str().ok()).map(str::to_owned).collect();
    };
    let ip = |bytes: &[u8]| match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        _ => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
    };
    let names = names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => ip(bytes).map(|ip| ip.to_string()),
        _ => None,
    });
    names.collect()
}

/// Converts webpki's error into the one that rustls reports to the peer.
fn refusal(error: webpki::Error) -> Error {
    use webpki::Error as E;
    let refusal = match error {
        E::BadDer | E::BadDerTime | E::TrailingData(_) => CertificateError::BadEncoding,
        E::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        E::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        E::UnknownIssuer => CertificateError::UnknownIssuer,
        E::CertRevoked => CertificateError::Revoked,
        E::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        E::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        E::UnsupportedCriticalExtension => CertificateError::UnhandledCriticalExtension,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    };
    refusal.into()
}

pub(crate) fn public_key(
    certificate: &CertificateDer<'_>,
) -> Result<SubjectPublicKeyInfoDer<'static>, CertificateError> {
    let certificate = read(certificate).map_err(|_| CertificateError::BadEncoding)?;
    Ok(SubjectPublicKeyInfoDer::from(certificate.public_key().raw.to_vec()))
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(end_entity, intermediates, Side::Server, now).map_err(refusal)?;
        verify_server_name(end_entity, server_name, self.authorities.include(end_entity))?;
        Ok(ServerCertVerified::assertion())
    }

    /// Verifies that the peer holds the certificate's key. Parses only the key: webpki cannot parse
    /// every certificate that may be trusted.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(cert)?;
        let key = RawPublicKeyEntity::try_from(&key).map_err(refusal)?;
        let algorithms = self.provider.signature_verification_algorithms.mapping.iter();
        let algorithms = algorithms.filter(|(scheme, _)| *scheme == signed.scheme);
        for algorithm in algorithms.flat_map(|(_, algorithms)| algorithms.iter()) {
            if key.verify_signature(*algorithm, message, signed.signature()).is_ok() {
                return Ok(HandshakeSignatureValid::assertion());
            }
        }
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let (key, algorithms) =
            (public_key(cert)?, &self.provider.signature_verification_algorithms);
        verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.authorities.hints
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(end_entity, intermediates, Side::Client, now).map_err(refusal)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ServerCertVerifier::supported_verify_schemes(self)
    }
}
