//! The common name of a client certificate.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// The client's name in the verified certificate of its connection. A handler finds it in the
/// request's extensions. It is missing if no certificate was requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientName(pub Arc<str>);

/// Returns the common name of the certificate's subject. Returns none if there is none, or more
/// than one: which of them is the user would be a guess.
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<ClientName> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let mut names = certificate.subject().iter_common_name();
    let name = names.next().filter(|_| names.next().is_none())?;
    let name = name.as_str().ok()?;
    let plain = !name.is_empty() && !name.chars().any(char::is_control);
    plain.then(|| ClientName(name.into()))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair};

    use super::*;

    /// Returns the common name of a certificate whose subject has these attributes.
    fn name<const N: usize>(attributes: [(DnType, DnValue); N]) -> Option<String> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        for (kind, value) in attributes {
            params.distinguished_name.push(kind, value);
        }
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        common_name(certificate.der()).map(|name| name.0.to_string())
    }

    #[test]
    fn the_common_name_is_found_among_the_rest() {
        let text = |text: &str| DnValue::Utf8String(text.to_owned());
        let ops = || (DnType::OrganizationName, text("Ops"));
        let long = "n".repeat(300);
        for value in [text("ann"), DnValue::PrintableString("ann".try_into().unwrap())] {
            assert_eq!(name([ops(), (DnType::CommonName, value)]).as_deref(), Some("ann"));
        }
        assert_eq!(name([(DnType::CommonName, text(&long))]), Some(long));
        assert_eq!(name([ops()]), None);
    }

    #[test]
    fn a_name_is_never_guessed() {
        let common = |text: &str| (DnType::CommonName, DnValue::Utf8String(text.to_owned()));
        // The same type by its object id, because rcgen keeps each type once per subject.
        let again = DnType::CustomDnType(vec![2, 5, 4, 3]);
        assert_eq!(name([common("ann"), (again, DnValue::Utf8String("root".to_owned()))]), None);
        assert_eq!(name([common("")]), None);
        assert_eq!(name([common("root\0ann")]), None);
        let wide = DnValue::BmpString("ann".try_into().unwrap());
        assert_eq!(name([(DnType::CommonName, wide)]), None, "two bytes a letter");
        assert_eq!(common_name(&CertificateDer::from(&b"no certificate"[..])), None);
    }
}
