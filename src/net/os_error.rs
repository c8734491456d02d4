//! Texts for errors of the operating system and of TLS.

use std::error::Error;
use std::io;
use std::time::{Duration, UNIX_EPOCH};

use rustls::CertificateError;
use rustls::pki_types::UnixTime;

/// Describes why a connection failed: by the wrapped error, or else by the system's error.
pub fn reason(error: &io::Error) -> String {
    if error.get_ref().is_some() { error.to_string() } else { os_error_text(error) }
}

/// Describes an error as Go does, whose texts Consul's users know.
pub fn os_error_text(error: &io::Error) -> String {
    use io::ErrorKind as K;
    let known = match error.kind() {
        K::ConnectionRefused => "connection refused",
        K::ConnectionReset => "connection reset by peer",
        K::HostUnreachable => "no route to host",
        K::NetworkUnreachable => "network is unreachable",
        K::TimedOut => "connection timed out",
        K::NotFound => "no such file or directory",
        K::PermissionDenied => "permission denied",
        _ => {
            let text = error.to_string();
            return text.split(" (os error").next().unwrap_or(&text).to_owned();
        }
    };
    known.to_owned()
}

/// Returns the text of the TLS error that caused an error, if there is one.
pub fn tls_error_text(error: &(dyn Error + 'static)) -> Option<String> {
    let mut at = Some(error);
    while let Some(error) = at {
        if let Some(trouble) = error.downcast_ref::<rustls::Error>() {
            return Some(tls_text(trouble));
        }
        // `source` of an I/O error skips the error that it wraps.
        let io = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        at = match io {
            Some(wrapped) => Some(wrapped),
            None => error.source(),
        };
    }
    None
}

/// Describes a TLS error. For an invalid certificate the text includes the dates or hosts.
fn tls_text(error: &rustls::Error) -> String {
    use CertificateError as C;
    let date = |time: &UnixTime| {
        let date = UNIX_EPOCH.checked_add(Duration::from_secs(time.as_secs()));
        humantime::format_rfc3339_seconds(date.unwrap_or(UNIX_EPOCH))
    };
    let rustls::Error::InvalidCertificate(refusal) = error else { return error.to_string() };
    match refusal {
        C::ExpiredContext { not_after, .. } => {
            format!("the certificate has expired at {}", date(not_after))
        }
        C::NotValidYetContext { not_before, .. } => {
            format!("the certificate begins at {}", date(not_before))
        }
        C::NotValidForNameContext { expected, presented } if presented.is_empty() => {
            let expected = expected.to_str();
            format!("the certificate names no host (subjectAltName), {expected} was asked for")
        }
        C::NotValidForNameContext { expected, presented } => {
            let shown = presented.join(", ");
            format!("the certificate is for {shown}, not for {}", expected.to_str())
        }
        C::UnknownIssuer => "the certificate is signed by an unknown authority".to_owned(),
        C::Revoked => "the certificate has been revoked".to_owned(),
        C::InvalidPurpose => "the certificate is for other purposes (extendedKeyUsage)".to_owned(),
        C::UnhandledCriticalExtension => {
            "the certificate has a critical extension that is not understood here".to_owned()
        }
        C::BadEncoding => "the certificate cannot be read".to_owned(),
        C::BadSignature => "the signature does not match the certificate".to_owned(),
        _ => error.to_string(),
    }
}
