//! Texts for errors of TLS.

use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};

use rustls::pki_types::UnixTime;
use rustls::{CertificateError, InvalidMessage};

use remora_text::errors::find_cause;

/// Returns the text of the TLS error that caused an error, if there is one.
pub fn tls_error_text(error: &(dyn Error + 'static)) -> Option<String> {
    find_cause(error).map(tls_text)
}

/// Returns whether a TLS handshake failed because the peer sent something other than TLS.
pub fn is_not_tls(error: &(dyn Error + 'static)) -> bool {
    find_cause(error).is_some_and(is_other_protocol)
}

/// Returns whether the peer has ended the connection with an alert.
pub fn is_alert(error: &(dyn Error + 'static)) -> bool {
    matches!(find_cause(error), Some(rustls::Error::AlertReceived(_)))
}

fn is_other_protocol(error: &rustls::Error) -> bool {
    use InvalidMessage::{InvalidContentType, UnknownProtocolVersion};
    matches!(error, rustls::Error::InvalidMessage(InvalidContentType | UnknownProtocolVersion))
}

/// Describes a TLS error. For an invalid certificate the text includes the dates or hosts.
fn tls_text(error: &rustls::Error) -> String {
    if is_other_protocol(error) {
        return "the peer does not use TLS on this port".to_owned();
    }
    let chain_error: Option<&webpki::Error> = match error {
        rustls::Error::InvalidCertificate(CertificateError::Other(other)) => other.0.downcast_ref(),
        _ => None,
    };
    match chain_error {
        Some(webpki::Error::NameConstraintViolation) => {
            "an authority of the chain may not certify this name (nameConstraints)".to_owned()
        }
        Some(webpki::Error::InvalidCrlSignatureForPublicKey) => {
            "a revocation list is not signed by the certificate's issuer".to_owned()
        }
        _ => certificate_fault(error).unwrap_or_else(|| error.to_string()),
    }
}

/// Returns what is wrong with the peer's certificate, if the error is a known fault of it.
pub fn certificate_fault(error: &rustls::Error) -> Option<String> {
    use CertificateError as C;
    let date = |time: &UnixTime| {
        let date = UNIX_EPOCH.checked_add(Duration::from_secs(time.as_secs()));
        humantime::format_rfc3339_seconds(date.unwrap_or(UNIX_EPOCH))
    };
    let rustls::Error::InvalidCertificate(refusal) = error else { return None };
    Some(match refusal {
        C::ExpiredContext { not_after, .. } => {
            format!("the certificate has expired at {}", date(not_after))
        }
        C::NotValidYetContext { not_before, .. } => {
            format!("the certificate is not valid before {}", date(not_before))
        }
        C::NotValidForNameContext { expected, presented } if presented.is_empty() => {
            let expected = expected.to_str();
            format!("the certificate has no host name (subjectAltName), expected {expected}")
        }
        C::NotValidForNameContext { expected, presented } => {
            let shown = presented.join(", ");
            format!("the certificate is for {shown}, not for {}", expected.to_str())
        }
        C::UnknownIssuer => "the certificate is signed by an unknown authority".to_owned(),
        C::Revoked => "the certificate has been revoked".to_owned(),
        C::InvalidPurpose => {
            "the certificate is for other purposes (keyUsage, extendedKeyUsage)".to_owned()
        }
        C::UnhandledCriticalExtension => {
            "the certificate has a critical extension that is not understood here".to_owned()
        }
        C::BadEncoding => "the certificate cannot be read".to_owned(),
        C::BadSignature => "the signature does not match the certificate".to_owned(),
        C::Other(other) => other.0.downcast_ref().and_then(chain_text)?.to_owned(),
        _ => return None,
    })
}

/// Describes an invalid chain for which rustls has no error of its own.
fn chain_text(error: &webpki::Error) -> Option<&'static str> {
    use webpki::Error as E;
    Some(match error {
        E::CaUsedAsEndEntity => {
            "the certificate is an authority's (basicConstraints CA:TRUE): issue it with CA:FALSE"
        }
        E::EndEntityUsedAsCa => {
            "the certificate's issuer may not sign certificates (basicConstraints, keyUsage)"
        }
        E::PathLenConstraintViolated => "the chain is longer than an authority allows (pathlen)",
        E::UnsupportedSignatureAlgorithmContext(_) => {
            "the certificate has an unsupported signature algorithm, such as SHA-1"
        }
        _ => return None,
    })
}
