//! Certificates and revocation lists in forms that webpki does not accept, but OpenSSL's tools
//! create by default.
//!
//! webpki verifies a copy in a current form, and each signature is verified over the original. So
//! these forms pass through the same checks as all others. Only a certificate that is itself
//! configured as an authority may lack a chain or alternative names.

use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, ServerName, SignatureVerificationAlgorithm,
};
use x509_parser::oid_registry::{
    OID_X509_EXT_BASIC_CONSTRAINTS, OID_X509_EXT_CERTIFICATE_POLICIES,
};
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};

use super::der::{Element, SEQUENCE, Signed, sequence};

const INTEGER: u8 = 0x02;
/// The tags of `UTCTime` and `GeneralizedTime`.
const TIMES: [u8; 2] = [0x17, 0x18];
/// The tag of a certificate's version, and of a list's extensions.
const CONTEXT_0: u8 = 0xa0;
const TRUE: [u8; 3] = [0x01, 0x01, 0xff];
const CERTIFICATE_VERSION_3: [u8; 5] = [CONTEXT_0, 0x03, INTEGER, 0x01, 0x02];
const LIST_VERSION_2: [u8; 3] = [INTEGER, 0x01, 0x01];
/// The extension `cRLNumber = 0`: webpki requires one extension.
const LIST_EXTENSIONS: [u8; 16] =
    [CONTEXT_0, 14, 0x30, 12, 0x30, 10, 0x06, 3, 0x55, 0x1d, 0x14, 0x04, 3, INTEGER, 1, 0];

/// A certificate or a revocation list in a form that webpki accepts.
#[derive(Debug)]
pub struct Normalized {
    pub der: Vec<u8>,
    /// The bytes that the issuer has signed.
    original: Vec<u8>,
}

impl Normalized {
    /// Upgrades version 1, as `openssl x509 -req` creates it, and clears the critical flag of
    /// `certificatePolicies`: the agent requires no policy, so each is acceptable (RFC 5280,
    /// 6.1.1).
    ///
    /// `is_trusted_leaf` also clears `CA:TRUE`, which `openssl req -x509` always sets.
    pub fn certificate(der: &[u8], is_trusted_leaf: bool) -> Option<Normalized> {
        let signed = Signed::parse(der)?;
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let offset = |part: &[u8]| part.as_ptr().addr().checked_sub(der.as_ptr().addr());
        let mut copy = der.to_vec();
        for extension in certificate.extensions() {
            let value = offset(extension.value)?;
            let flag = if extension.oid == OID_X509_EXT_CERTIFICATE_POLICIES && extension.critical {
                // Only the value's tag and length are between the flag and the value.
                der.get(..value)?.windows(TRUE.len()).rposition(|bytes| bytes == TRUE)
            } else if extension.oid == OID_X509_EXT_BASIC_CONSTRAINTS && is_trusted_leaf {
                let fields = Element::split(extension.value)?.0.contents;
                offset(fields).filter(|_| fields.starts_with(&TRUE))
            } else {
                None
            };
            if let Some(flag) = flag {
                *copy.get_mut(flag + TRUE.len() - 1)? = 0;
            }
        }
        let fields = Signed::parse(&copy)?.data.fields()?;
        let mut fields: Vec<&[u8]> = fields.iter().map(|field| field.bytes).collect();
        if certificate.version() == X509Version::V1 {
            fields.retain(|field| field.first() != Some(&CONTEXT_0));
            fields.insert(0, &CERTIFICATE_VERSION_3);
        }
        Some(Normalized::new(&signed, &fields))
    }

    /// Upgrades version 1, as `openssl ca -gencrl` creates it, and replaces the extensions. They
    /// could only narrow the list's scope, and an entry counts in every scope. `issuer` is the
    /// issuer's name as its certificates encode it.
    pub fn list(signed: &Signed<'_>, issuer: &[u8]) -> Option<Normalized> {
        let fields = list_fields(signed)?;
        let [algorithm, _, this_update, rest @ ..] = fields.as_slice() else { return None };
        let rest = match rest {
            [next_update, rest @ ..] if TIMES.contains(&next_update.tag) => rest,
            rest => rest,
        };
        let entries: &[u8] = match rest {
            [] | [Element { tag: CONTEXT_0, .. }] => &[],
            [entries] | [entries, Element { tag: CONTEXT_0, .. }] if entries.tag == SEQUENCE => {
                entries.bytes
            }
            _ => return None,
        };
        // An overdue list still counts, so the time of the next update does not matter.
        let time = this_update.bytes;
        let fields: [&[u8]; 7] =
            [&LIST_VERSION_2, algorithm.bytes, issuer, time, time, entries, &LIST_EXTENSIONS];
        Some(Normalized::new(signed, &fields))
    }

    fn new(signed: &Signed<'_>, fields: &[&[u8]]) -> Normalized {
        let der = sequence(&[&sequence(fields), signed.algorithm.bytes, signed.signature.bytes]);
        Normalized { der, original: signed.data.bytes.to_vec() }
    }
}

/// Returns the fields of a revocation list after the version, which version 1 lacks.
pub fn list_fields<'d>(list: &Signed<'d>) -> Option<Vec<Element<'d>>> {
    let fields = list.data.fields()?.into_iter();
    Some(fields.skip_while(|field| field.bytes == LIST_VERSION_2).collect())
}

/// An algorithm that verifies the signatures of normalized copies over their originals.
#[derive(Debug)]
pub struct VerifyOriginals<'c> {
    pub algorithm: &'c dyn SignatureVerificationAlgorithm,
    pub copies: &'c [&'c Normalized],
}

impl SignatureVerificationAlgorithm for VerifyOriginals<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let copy = self.copies.iter().find(|copy| {
            Signed::parse(&copy.der).is_some_and(|signed| signed.data.bytes == message)
        });
        self.algorithm.verify_signature(key, &copy.ok_or(InvalidSignature)?.original, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

/// Returns whether the certificate is known only by its common name, to which webpki applies no
/// name constraints. `is_trusted`: it is configured as an authority.
pub fn escapes_name_constraints(certificate: &X509Certificate<'_>, is_trusted: bool) -> bool {
    certificate.version() == X509Version::V1 || (is_trusted && !has_alternative_names(certificate))
}

pub fn has_alternative_names(certificate: &X509Certificate<'_>) -> bool {
    !matches!(certificate.subject_alternative_name(), Ok(None))
}

/// Returns whether the host is the common name, where many tutorials put it.
pub fn has_common_name(certificate: &X509Certificate<'_>, host: &ServerName<'_>) -> bool {
    let mut names = certificate.subject().iter_common_name();
    names.any(|name| name.as_str().is_ok_and(|name| name.eq_ignore_ascii_case(&host.to_str())))
}

/// Returns whether the certificate is a root from before `basicConstraints`. As in OpenSSL, that is
/// one of version 1, or one whose `keyUsage` allows signing certificates.
pub fn is_authority_without_constraints(root: &X509Certificate<'_>) -> bool {
    let is_version_1 = root.version() == X509Version::V1 && root.issuer() == root.subject();
    is_version_1 || matches!(root.key_usage(), Ok(Some(usage)) if usage.value.key_cert_sign())
}
