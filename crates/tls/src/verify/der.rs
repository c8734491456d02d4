//! The outer DER structure that certificates and revocation lists have in common.

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use webpki::RawPublicKeyEntity;
use x509_parser::asn1_rs::{Any, FromDer as _};

pub const SEQUENCE: u8 = 0x30;
/// More fields than a certificate or a revocation list has (RFC 5280, 4.1 and 5.1).
const MAX_FIELDS: usize = 12;

/// One DER element.
#[derive(Debug, Clone, Copy)]
pub struct Element<'d> {
    pub tag: u8,
    /// The encoding, with its tag and length.
    pub bytes: &'d [u8],
    pub contents: &'d [u8],
}

impl<'d> Element<'d> {
    /// Returns the first element of `input`, and the bytes after it.
    pub fn split(input: &'d [u8]) -> Option<(Element<'d>, &'d [u8])> {
        let (rest, any) = Any::from_der(input).ok()?;
        let bytes = input.get(..input.len() - rest.len())?;
        Some((Element { tag: *bytes.first()?, bytes, contents: any.data }, rest))
    }

    /// Returns the fields of a sequence.
    pub fn fields(self) -> Option<Vec<Element<'d>>> {
        let mut fields = Vec::new();
        let mut rest = self.contents;
        while !rest.is_empty() && fields.len() < MAX_FIELDS {
            let (field, after) = Element::split(rest)?;
            fields.push(field);
            rest = after;
        }
        (self.tag == SEQUENCE && rest.is_empty()).then_some(fields)
    }
}

/// Encodes a sequence of encoded elements.
pub fn sequence(fields: &[&[u8]]) -> Vec<u8> {
    let length: usize = fields.iter().map(|field| field.len()).sum();
    let digits: Vec<u8> = length.to_be_bytes().into_iter().skip_while(|byte| *byte == 0).collect();
    let mut encoded = vec![SEQUENCE];
    if length < 0x80 {
        encoded.push(length as u8);
    } else {
        encoded.push(0x80 | digits.len() as u8);
        encoded.extend(digits);
    }
    encoded.reserve_exact(length);
    for field in fields {
        encoded.extend_from_slice(field);
    }
    encoded
}

/// A certificate or a revocation list: data, and the signature over it.
#[derive(Debug, Clone, Copy)]
pub struct Signed<'d> {
    pub data: Element<'d>,
    pub algorithm: Element<'d>,
    pub signature: Element<'d>,
}

impl<'d> Signed<'d> {
    /// Returns none unless `der` is exactly one signed structure.
    pub fn parse(der: &'d [u8]) -> Option<Signed<'d>> {
        let (whole, rest) = Element::split(der)?;
        let [data, algorithm, signature] = <[Element<'d>; 3]>::try_from(whole.fields()?).ok()?;
        rest.is_empty().then_some(Signed { data, algorithm, signature })
    }

    /// Returns whether the signature's algorithm is supported.
    pub fn is_verifiable(&self) -> bool {
        !self.algorithms().is_empty()
    }

    pub fn is_signed_by(&self, key: &SubjectPublicKeyInfoDer<'_>) -> bool {
        let Ok(key) = RawPublicKeyEntity::try_from(key) else { return false };
        // A bit string begins with the number of its unused bits.
        let Some(signature) = self.signature.contents.strip_prefix(&[0]) else { return false };
        let mut algorithms = self.algorithms().into_iter();
        algorithms.any(|with| key.verify_signature(with, self.data.bytes, signature).is_ok())
    }

    fn algorithms(&self) -> Vec<&'static dyn SignatureVerificationAlgorithm> {
        let all = default_provider().signature_verification_algorithms.all.iter().copied();
        all.filter(|one| one.signature_alg_id().as_ref() == self.algorithm.contents).collect()
    }
}
