//! Verifies the certificates of other agents. Pure.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage, VerifiedPath, anchor_from_trusted_cert};

use remora_model::{Digest, limits};
use remora_tls::validity;

use super::key::digest_of;
use super::spiffe::Holder;
use super::succession;

/// The key that a chain must lead up to, directly or through its successors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trust {
    /// For an agent that joins: the key that its token names. It is a root or a bootstrap key, of
    /// any cluster.
    Token(Digest),
    /// For a member: the root key of its cluster.
    Root { root: Digest, cluster: u128 },
}

/// The contents of a valid chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedCertificate {
    pub holder: Holder,
    /// The last second in which the leaf is valid.
    pub ends: SystemTime,
    /// The roots that lead to the leaf: first the oldest one that is trusted, last the one that has
    /// issued it. Empty if the holder is a candidate for bootstrapping a cluster.
    pub roots: Vec<Digest>,
}

/// Why a chain is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateRejected {
    #[error("there is no certificate")]
    Nothing,
    #[error("the certificates cannot be read: {0}")]
    Unreadable(String),
    #[error("the certificates do not chain to the trusted CA")]
    UnknownAuthority,
    #[error("the certificate is not valid yet: are the clocks right?")]
    NotYetValid,
    #[error("the certificate has expired: it can only be renewed")]
    InGrace(VerifiedCertificate),
    #[error("the certificate has expired, and too long ago to be renewed: are the clocks right?")]
    Expired,
    #[error("the certificate does not identify a cluster member")]
    NoName,
    #[error("the certificate is of another cluster ({theirs:032x}, not {ours:032x})")]
    WrongCluster { theirs: u128, ours: u128 },
    #[error("the certificate chain is not valid: {0}")]
    UnexpectedPath(&'static str),
}

/// Verifies a chain (DER, leaf first) at the time `now`. A leaf that expired no longer than `grace`
/// ago can still be renewed, and gives [`CertificateRejected::InGrace`].
pub fn verify_chain(
    chain: &[&[u8]],
    trust: &Trust,
    now: SystemTime,
    grace: Duration,
) -> Result<VerifiedCertificate, CertificateRejected> {
    let (&leaf, above) = chain.split_first().ok_or(CertificateRejected::Nothing)?;
    if chain.len() > limits::CHAIN || chain.iter().any(|der| der.len() > limits::CERTIFICATE) {
        return Err(CertificateRejected::Unreadable("too many or too large".to_owned()));
    }
    let (begins, ends) = validity(leaf)
        .ok_or_else(|| CertificateRejected::Unreadable("the leaf has no dates".to_owned()))?;
    if now < begins {
        return Err(CertificateRejected::NotYetValid);
    }
    let expired_for = now.duration_since(ends).unwrap_or(Duration::ZERO);
    // Dates are in whole seconds, and the last second counts as valid.
    let expired = expired_for >= Duration::from_secs(1);
    if expired && expired_for > grace {
        return Err(CertificateRejected::Expired);
    }
    let (holder, roots) = verify(leaf, above, trust, if expired { ends } else { now })?;
    let verified = VerifiedCertificate { holder, ends, roots };
    if expired { Err(CertificateRejected::InGrace(verified)) } else { Ok(verified) }
}

/// Like [`verify_chain`], for a holder that only wants a new certificate. Accepts a leaf in its
/// grace time, and one that is not valid yet, which a server has issued while its clock was ahead.
pub fn verify_for_renewal(
    chain: &[&[u8]],
    trust: &Trust,
    now: SystemTime,
    grace: Duration,
) -> Result<VerifiedCertificate, CertificateRejected> {
    match verify_chain(chain, trust, now, grace) {
        Err(CertificateRejected::InGrace(verified)) => Ok(verified),
        Err(CertificateRejected::NotYetValid) => {
            let dates = chain.first().and_then(|leaf| validity(leaf));
            verify_chain(chain, trust, dates.map_or(now, |(_, ends)| ends), grace)
        }
        result => result,
    }
}

/// Returns the holder that a certificate states. Nothing is verified, so the result may only
/// explain a rejection.
pub fn stated_holder(leaf: &[u8]) -> Option<Holder> {
    let der = CertificateDer::from(leaf);
    EndEntityCert::try_from(&der).ok()?.valid_uri_names().find_map(Holder::parse)
}

/// Verifies everything but the dates.
fn verify(
    leaf: &[u8],
    above: &[&[u8]],
    trust: &Trust,
    at: SystemTime,
) -> Result<(Holder, Vec<Digest>), CertificateRejected> {
    let trusted = match trust {
        Trust::Token(digest) => digest,
        Trust::Root { root, .. } => root,
    };
    let mut roots = succession::roots(above, *trusted);
    let anchor = roots.last().unwrap_or(trusted);
    let above: Vec<CertificateDer<'_>> =
        above.iter().map(|der| CertificateDer::from(*der)).collect();
    let mut anchors = Vec::new();
    for der in &above {
        let cert = EndEntityCert::try_from(der).map_err(unreadable)?;
        if digest_of(&cert.subject_public_key_info()) == *anchor {
            anchors.push(anchor_from_trusted_cert(der).map_err(unreadable)?);
        }
    }
    let der = CertificateDer::from(leaf);
    let cert = EndEntityCert::try_from(&der).map_err(unreadable)?;
    let at = UnixTime::since_unix_epoch(at.duration_since(UNIX_EPOCH).unwrap_or_default());
    let usage = KeyUsage::client_auth();
    let algs = &[webpki::aws_lc_rs::ECDSA_P256_SHA256];
    // Without an anchor, a search among the former roots would end with a misleading error.
    let issuers = if anchors.is_empty() { &[] } else { above.as_slice() };
    let path = cert
        .verify_for_usage(algs, &anchors, issuers, at, usage, None, None)
        .map_err(from_webpki)?;
    let mut names = path.end_entity().valid_uri_names();
    let holder = match (names.next(), names.next()) {
        (Some(name), None) => Holder::parse(name).ok_or(CertificateRejected::NoName)?,
        _ => return Err(CertificateRejected::NoName),
    };
    let root = root_of(&path, &holder, trust)?;
    if root != roots.last().copied() {
        roots = root.into_iter().collect();
    }
    Ok((holder, roots))
}

/// Returns the root key on a path. Three paths are valid: leaf, signing key and root; the same with
/// the bootstrap key above the root; and a candidate's leaf directly below the bootstrap key.
fn root_of(
    path: &VerifiedPath<'_>,
    holder: &Holder,
    trust: &Trust,
) -> Result<Option<Digest>, CertificateRejected> {
    let mut issuers: Vec<Digest> = path
        .intermediate_certificates()
        .map(|cert| digest_of(&cert.subject_public_key_info()))
        .collect();
    issuers.push(digest_of(&webpki::spki_for_anchor(path.anchor())));
    if let Trust::Root { cluster, .. } = trust {
        if issuers.len() != 2 {
            return Err(CertificateRejected::UnexpectedPath(
                "not issued by a signing key below the root",
            ));
        }
        if holder.cluster != *cluster {
            return Err(CertificateRejected::WrongCluster {
                theirs: holder.cluster,
                ours: *cluster,
            });
        }
    }
    let is_candidate = holder.cluster == 0;
    match (issuers.as_slice(), is_candidate) {
        ([_bootstrap], true) => Ok(None),
        ([_, root] | [_, root, _], false) => Ok(Some(*root)),
        ([_bootstrap], false) => Err(CertificateRejected::UnexpectedPath(
            "a member's certificate, but not issued by a signing key",
        )),
        _ => Err(CertificateRejected::UnexpectedPath(
            "a candidate's certificate, but not issued by the bootstrap key",
        )),
    }
}

fn unreadable(error: Error) -> CertificateRejected {
    CertificateRejected::Unreadable(error.to_string())
}

fn from_webpki(error: Error) -> CertificateRejected {
    match error {
        Error::UnknownIssuer | Error::InvalidSignatureForPublicKey => {
            CertificateRejected::UnknownAuthority
        }
        Error::CertNotValidYet { .. } => CertificateRejected::NotYetValid,
        Error::CertExpired { .. } => CertificateRejected::Expired,
        Error::CaUsedAsEndEntity => CertificateRejected::NoName,
        Error::EndEntityUsedAsCa | Error::PathLenConstraintViolated => {
            CertificateRejected::UnexpectedPath("issued by a key that may not issue")
        }
        error => CertificateRejected::Unreadable(error.to_string()),
    }
}
