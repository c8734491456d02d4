//! Verifies chains whose certificates have critical policy extensions.
//!
//! RFC 5280 (4.2.1.4) allows such extensions, but webpki rejects the certificate without reading
//! it. The agent requires no policy, so every policy is acceptable (6.1.1). webpki reads a copy in
//! which the extension is not critical, and the signature is verified over the original.

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName,
    SignatureVerificationAlgorithm, TrustAnchor, UnixTime,
};
use webpki::{EndEntityCert, KeyUsage};
use x509_parser::oid_registry::OID_X509_EXT_CERTIFICATE_POLICIES;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// The head of a critical extension `certificatePolicies`: its object id and the critical flag.
const MARKED: [u8; 8] = [0x06, 0x03, 0x55, 0x1d, 0x20, 0x01, 0x01, 0xff];

/// A copy of a certificate, without the critical flag.
#[derive(Debug)]
struct NonCriticalCopy {
    der: CertificateDer<'static>,
    /// The signed part of the copy, and the same part of the original.
    signed: Vec<u8>,
    original: Vec<u8>,
}

impl NonCriticalCopy {
    /// Returns none if the certificate has no critical policies.
    fn of(der: &[u8]) -> Option<NonCriticalCopy> {
        let (_, cert) = X509Certificate::from_der(der).ok()?;
        let policies = cert.get_extension_unique(&OID_X509_EXT_CERTIFICATE_POLICIES).ok()??;
        let place = |part: &[u8]| (part.as_ptr() as usize).checked_sub(der.as_ptr() as usize);
        // The flag is before the value, with only the value's length between them.
        let before = der.get(..place(policies.value)?)?;
        let at = before.windows(MARKED.len()).rposition(|head| head == MARKED)?;
        let mut copy = der.to_vec();
        *copy.get_mut(at + MARKED.len() - 1)? = 0;
        let original = cert.tbs_certificate.as_ref();
        let begin = place(original)?;
        let signed = copy.get(begin..begin + original.len())?.to_vec();
        Some(NonCriticalCopy { der: copy.into(), signed, original: original.to_vec() })
    }
}

/// An algorithm that verifies the signatures of copies over their originals.
#[derive(Debug)]
struct VerifyOriginals<'c> {
    algorithm: &'c dyn SignatureVerificationAlgorithm,
    unmarked: &'c [NonCriticalCopy],
}

impl SignatureVerificationAlgorithm for VerifyOriginals<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let unmarked = self.unmarked.iter().find(|cert| cert.signed == message);
        let message = unmarked.map_or(message, |cert| &cert.original);
        self.algorithm.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

/// The parameters for verifying a chain.
pub(super) struct Rules<'a> {
    pub anchors: &'a [TrustAnchor<'static>],
    pub algorithms: &'a [&'static dyn SignatureVerificationAlgorithm],
    pub usage: KeyUsage,
    pub now: UnixTime,
}

/// Verifies that `cert` leads to one of the anchors, over some of the `others`.
pub(super) fn verify_chain(
    cert: &CertificateDer<'_>,
    others: &[CertificateDer<'_>],
    rules: Rules<'_>,
) -> Result<(), webpki::Error> {
    let Rules { anchors, algorithms, usage, now } = rules;
    let unmarked: Vec<NonCriticalCopy> =
        std::iter::once(cert).chain(others).filter_map(|der| NonCriticalCopy::of(der)).collect();
    let cert = readable(cert);
    let others: Vec<_> = others.iter().map(readable).collect();
    let over = |algorithm: &&'static dyn SignatureVerificationAlgorithm| VerifyOriginals {
        algorithm: *algorithm,
        unmarked: &unmarked,
    };
    let algorithms: Vec<VerifyOriginals<'_>> = algorithms.iter().map(over).collect();
    let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
        algorithms.iter().map(|algorithm| algorithm as _).collect();
    let cert = EndEntityCert::try_from(&cert)?;
    cert.verify_for_usage(&algorithms, anchors, &others, now, usage, None, None).map(drop)
}

/// Verifies that the alternative names of `cert` include `name`.
pub(super) fn verify_name(
    cert: &CertificateDer<'_>,
    name: &ServerName<'_>,
) -> Result<(), webpki::Error> {
    let cert = readable(cert);
    EndEntityCert::try_from(&cert)?.verify_is_valid_for_subject_name(name)
}

fn readable<'c>(cert: &'c CertificateDer<'_>) -> CertificateDer<'c> {
    match NonCriticalCopy::of(cert) {
        Some(unmarked) => unmarked.der,
        None => CertificateDer::from(&cert[..]),
    }
}
