//! Follows a certificate chain from a trusted key to the root that has succeeded it. Pure.
//!
//! At a rotation, the old root certifies the new one. Every chain has these links above its own
//! root, the newest first. After two rotations of a cluster with a bootstrap key, it is:
//!
//! ```text
//! leaf, signing key, root 2, root 2 by root 1, root 1 by root 0, root 0, root 0 by bootstrap, bootstrap
//! ```
//!
//! So whoever trusts an older key, such as the holder of an old join token, recognizes the cluster.
//! Trust never flows the other way: an agent that has pinned root 2 rejects all that root 1 signs.
//!
//! X.509 path validation cannot do this, because released roots limit the length of a path.

use x509_parser::prelude::{FromDer as _, X509Certificate};

use remora_model::Digest;

use super::key::{digest_of, is_signed};

/// How the common name of a root begins. A root signs this name only for itself and its successor.
pub(super) const ROOT_NAME: &str = "remora root ";

/// Returns the roots from the trusted key on, the oldest first. `above` is the chain without its
/// leaf. The result is empty if the chain has no root that the trusted key vouches for.
pub(super) fn roots(above: &[&[u8]], trusted: Digest) -> Vec<Digest> {
    let mut certificates = Vec::new();
    for der in above {
        let Ok((_, certificate)) = X509Certificate::from_der(der) else { return Vec::new() };
        let is_trusted = key_digest(&certificate) == trusted;
        certificates.push(certificate);
        if is_trusted {
            return follow_links(&certificates);
        }
    }
    Vec::new()
}

/// Walks down from the last certificate, which has the trusted key.
fn follow_links(certificates: &[X509Certificate<'_>]) -> Vec<Digest> {
    // The name ends the walk at the signing key. Otherwise any member could continue it with the
    // key of its own leaf.
    let is_link =
        |pair: &&[X509Certificate<'_>]| is_root(&pair[0]) && is_signed_by(&pair[0], &pair[1]);
    let successors = certificates.windows(2).rev().take_while(is_link).map(|pair| &pair[0]);
    let trusted = certificates.last().filter(|certificate| is_root(certificate));
    let mut roots: Vec<Digest> = trusted.into_iter().chain(successors).map(key_digest).collect();
    roots.dedup();
    roots
}

fn key_digest(certificate: &X509Certificate<'_>) -> Digest {
    digest_of(certificate.public_key().raw)
}

fn is_root(certificate: &X509Certificate<'_>) -> bool {
    let mut names = certificate.subject().iter_common_name();
    names.next().and_then(|name| name.as_str().ok()).is_some_and(|it| it.starts_with(ROOT_NAME))
}

fn is_signed_by(certificate: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    let key = &issuer.public_key().subject_public_key.data;
    is_signed(key, certificate.tbs_certificate.as_ref(), &certificate.signature_value.data)
}
