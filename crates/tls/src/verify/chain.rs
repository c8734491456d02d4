//! Verifies a chain with webpki, and adds the checks of RFC 5280 that webpki leaves out: key usage,
//! and the root's own certificate.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use webpki::{
    BorrowedCertRevocationList, CertRevocationList, EndEntityCert, Error, KeyUsage,
    RequiredEkuNotFoundContext, RevocationOptionsBuilder, UnknownStatusPolicy, VerifiedPath,
};
use x509_parser::prelude::{ASN1Time, X509Certificate};

use super::legacy::{Normalized, VerifyOriginals, is_authority_without_constraints};

/// The side that presents a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Server,
    Client,
}

/// The parameters for verifying one peer's chain.
pub struct Rules<'r> {
    pub algorithms: &'r [&'static dyn SignatureVerificationAlgorithm],
    /// All certificates that the chain may have, but for its root.
    pub copies: &'r [&'r Normalized],
    pub side: Side,
    pub now: UnixTime,
}

impl Rules<'_> {
    /// Searches a path from `leaf` to one of the anchors that `list` does not revoke and that
    /// `accept` accepts.
    pub fn find_path(
        &self,
        leaf: &EndEntityCert<'_>,
        intermediates: &[CertificateDer<'_>],
        anchors: &[TrustAnchor<'_>],
        list: Option<&Normalized>,
        accept: &dyn Fn(&VerifiedPath<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let copies: Vec<&Normalized> = self.copies.iter().copied().chain(list).collect();
        let algorithms = self.algorithms.iter();
        let algorithms: Vec<VerifyOriginals<'_>> =
            algorithms.map(|one| VerifyOriginals { algorithm: *one, copies: &copies }).collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            algorithms.iter().map(|algorithm| algorithm as _).collect();
        let list = list.map(|list| BorrowedCertRevocationList::from_der(&list.der)).transpose()?;
        let list = list.map(CertRevocationList::from);
        let lists: Vec<&CertRevocationList<'_>> = list.iter().collect();
        // An authority without a list has revoked nothing.
        let revocation = RevocationOptionsBuilder::new(&lists)
            .ok()
            .map(|options| options.with_status_policy(UnknownStatusPolicy::Allow).build());
        let usage = self.side.usage();
        let accept = Some(accept);
        leaf.verify_for_usage(
            &algorithms,
            anchors,
            intermediates,
            self.now,
            usage,
            revocation,
            accept,
        )
        .map(drop)
    }
}

impl Side {
    fn usage(self) -> KeyUsage {
        match self {
            Side::Server => KeyUsage::server_auth(),
            Side::Client => KeyUsage::client_auth(),
        }
    }

    fn wrong_purpose(self) -> Error {
        let context = RequiredEkuNotFoundContext { required: self.usage(), present: Vec::new() };
        Error::RequiredEkuNotFoundContext(context)
    }
}

/// Verifies that the `keyUsage` of a peer's certificate allows a TLS handshake.
pub fn verify_key_usage(leaf: &X509Certificate<'_>, side: Side) -> Result<(), Error> {
    let usage = leaf.key_usage().map_err(|_| Error::BadDer)?;
    let is_allowed = usage.is_none_or(|usage| {
        usage.value.digital_signature()
            || usage.value.key_agreement()
            || (side == Side::Server && usage.value.key_encipherment())
    });
    if is_allowed { Ok(()) } else { Err(side.wrong_purpose()) }
}

/// Verifies the dates, purposes and critical extensions of a root, which webpki does not read.
pub fn verify_root(root: &X509Certificate<'_>, side: Side, now: UnixTime) -> Result<(), Error> {
    let date = |time: ASN1Time| {
        let seconds = u64::try_from(time.timestamp()).unwrap_or(0);
        UnixTime::since_unix_epoch(Duration::from_secs(seconds))
    };
    let not_before = date(root.validity().not_before);
    let not_after = date(root.validity().not_after);
    if now < not_before {
        return Err(Error::CertNotValidYet { time: now, not_before });
    }
    if now > not_after {
        return Err(Error::CertExpired { time: now, not_after });
    }
    if root.extensions().iter().any(|one| one.critical && one.parsed_extension().unsupported()) {
        return Err(Error::UnsupportedCriticalExtension);
    }
    let purposes = root.extended_key_usage().map_err(|_| Error::BadDer)?;
    let is_allowed = purposes.is_none_or(|purposes| match side {
        Side::Server => purposes.value.any || purposes.value.server_auth,
        Side::Client => purposes.value.any || purposes.value.client_auth,
    });
    if is_allowed { Ok(()) } else { Err(side.wrong_purpose()) }
}

/// Verifies that each issuer of a path may sign certificates. The leaf's issuer is the first, and
/// the root is the last.
pub fn verify_issuers(issuers: &[X509Certificate<'_>]) -> Result<(), Error> {
    let mut authorities_below = 0;
    for issuer in issuers {
        let constraints = issuer.basic_constraints().map_err(|_| Error::BadDer)?;
        let constraints = constraints.map(|extension| extension.value);
        let usage = issuer.key_usage().map_err(|_| Error::BadDer)?;
        let is_authority = match constraints {
            Some(constraints) => constraints.ca,
            // webpki has required the extension of every issuer but the root.
            None => is_authority_without_constraints(issuer),
        };
        if !is_authority || usage.is_some_and(|usage| !usage.value.key_cert_sign()) {
            return Err(Error::EndEntityUsedAsCa);
        }
        let max = constraints.and_then(|constraints| constraints.path_len_constraint);
        if max.is_some_and(|max| authorities_below > max) {
            return Err(Error::PathLenConstraintViolated);
        }
        authorities_below += u32::from(issuer.issuer() != issuer.subject());
    }
    Ok(())
}
