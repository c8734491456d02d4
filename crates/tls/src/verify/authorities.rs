//! The trusted certificate authorities.

use std::path::Path;

use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, TrustAnchor};
use rustls::{DistinguishedName, Error, RootCertStore};
use x509_parser::prelude::X509Certificate;

use super::der::Signed;
use super::legacy::Normalized;
use super::read;
use crate::pem::Pem;

/// The environment variable that replaces the system's bundle of authorities.
const CERT_FILE: &str = "SSL_CERT_FILE";
/// The environment variable that lists directories of authorities, which count besides that file.
const CERT_DIR: &str = "SSL_CERT_DIR";

/// Configured certificates: roots, and the intermediates below them.
#[derive(Debug, Default)]
pub struct Authorities {
    pub(super) anchors: Vec<TrustAnchor<'static>>,
    /// The certificate of each anchor, in the same order.
    roots: Vec<CertificateDer<'static>>,
    /// Certificates that another configured one has issued. They are no anchors, so that the dates,
    /// constraints and revocations above them count.
    intermediates: Vec<(CertificateDer<'static>, Normalized)>,
    /// Names of all authorities, by which a client chooses its certificate.
    pub(super) hints: Vec<DistinguishedName>,
}

impl Authorities {
    /// Returns the authorities that this machine trusts, each as a root. A container image may have
    /// none: then every handshake fails and says so.
    pub fn system() -> Authorities {
        let file = std::env::var_os(CERT_FILE);
        let pem = file.and_then(|file| Pem::read(CERT_FILE, Path::new(&file)).ok());
        let has_directories = std::env::var_os(CERT_DIR).is_some();
        let mut authorities = Authorities::default();
        for certificate in system_certificates(pem.as_ref(), has_directories, load_native) {
            // One that cannot be parsed is no reason to trust none.
            let _ = authorities.add(certificate, false);
        }
        authorities
    }

    /// Parses the authorities in a PEM text, at least one.
    pub fn of_text(pem: &str) -> Result<Authorities, Error> {
        Pem::of_text("authorities", pem)
            .authorities()
            .map_err(|error| Error::General(error.to_string()))
    }

    /// Sorts certificates into roots and intermediates. An error has the certificate's position.
    pub fn new(certificates: &[CertificateDer<'static>]) -> Result<Authorities, (usize, Error)> {
        let parsed: Vec<_> = certificates.iter().filter_map(|der| read(der).ok()).collect();
        let mut authorities = Authorities::default();
        for (position, der) in certificates.iter().enumerate() {
            let is_intermediate = is_issued_by_another(der, &parsed);
            authorities.add(der.clone(), is_intermediate).map_err(|error| (position, error))?;
        }
        Ok(authorities)
    }

    fn add(&mut self, der: CertificateDer<'static>, is_intermediate: bool) -> Result<(), Error> {
        let mut store = RootCertStore::empty();
        store.add(der.clone())?;
        self.hints.extend(store.subjects());
        if is_intermediate {
            let copy = Normalized::certificate(&der, false);
            self.intermediates.extend(copy.map(|copy| (der, copy)));
        } else {
            self.anchors.extend(store.roots);
            self.roots.push(der);
        }
        Ok(())
    }

    pub(super) fn certificates(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.roots.iter().chain(self.intermediates.iter().map(|(der, _)| der))
    }

    pub(super) fn intermediates(&self) -> impl Iterator<Item = &Normalized> {
        self.intermediates.iter().map(|(_, copy)| copy)
    }

    pub(super) fn include(&self, certificate: &[u8]) -> bool {
        self.certificates().any(|der| der.as_ref() == certificate)
    }

    pub(super) fn is_root(&self, certificate: &[u8]) -> bool {
        self.roots.iter().any(|der| der.as_ref() == certificate)
    }

    /// Returns the certificate of one of `self.anchors`. The anchor is identified by its address,
    /// because a renewed root has an equal anchor.
    pub(super) fn root_of(&self, anchor: &TrustAnchor<'_>) -> Option<&CertificateDer<'static>> {
        let position = self.anchors.iter().position(|one| std::ptr::addr_eq(one, anchor))?;
        self.roots.get(position)
    }
}

/// Returns each certificate of the system once. `file` is that of `CERT_FILE`. It is not left to
/// the library, which skips a certificate that follows a byte order mark.
fn system_certificates(
    file: Option<&Pem>,
    has_directories: bool,
    load_native: impl FnOnce() -> Vec<CertificateDer<'static>>,
) -> Vec<CertificateDer<'static>> {
    let in_file = file.and_then(|pem| pem.certificates().ok()).unwrap_or_default();
    let mut found: Vec<_> = in_file.into_iter().map(|(_, der)| der).collect();
    // The library also reports the errors of a damaged file, and returns its valid certificates.
    if found.is_empty() || has_directories {
        found.extend(load_native());
    }
    found.sort_unstable_by(|a, b| a.as_ref().cmp(b.as_ref()));
    found.dedup();
    found
}

fn load_native() -> Vec<CertificateDer<'static>> {
    let found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::warn!(%error, "a certificate authority of the system cannot be read");
    }
    found.certs
}

fn is_issued_by_another(der: &CertificateDer<'_>, authorities: &[X509Certificate<'_>]) -> bool {
    let Ok(certificate) = read(der) else { return false };
    let Some(signed) = Signed::parse(der) else { return false };
    let issuer = certificate.issuer().as_raw();
    let mut issuers = authorities.iter().filter(|one| one.subject().as_raw() == issuer);
    issuer != certificate.subject().as_raw()
        && issuers
            .any(|one| signed.is_signed_by(&SubjectPublicKeyInfoDer::from(one.public_key().raw)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_library_loads_only_what_the_file_does_not_provide() {
        let [own, native] = ["own", "native"].map(|name| {
            let params = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
            params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap()
        });
        let valid = Pem::of_text(CERT_FILE, &format!("\u{feff}{}", own.pem()).repeat(2));
        let damaged = Pem::of_text(CERT_FILE, "-----BEGIN CERTIFICATE-----\n");
        for (file, has_directories, expected) in [
            (Some(&valid), false, vec![own.der()]),
            (Some(&valid), true, vec![own.der(), native.der()]),
            (Some(&damaged), false, vec![own.der(), native.der()]),
            (None, false, vec![own.der(), native.der()]),
        ] {
            let load = || vec![native.der().clone(), own.der().clone()];
            let found = system_certificates(file, has_directories, load);
            assert_eq!(found.len(), expected.len());
            assert!(expected.into_iter().all(|der| found.contains(der)));
        }
    }
}
