//! Validity dates of certificates, and warnings before they expire. Pure.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use x509_parser::prelude::{ASN1Time, FromDer as _, X509Certificate};

/// How early to warn: enough time to have a certificate made by hand.
const SOON: Duration = Duration::from_secs(14 * 24 * 3600);

/// Returns the first and the last second of a certificate in DER; none if it cannot be parsed.
pub fn validity(der: &[u8]) -> Option<(SystemTime, SystemTime)> {
    let (_, cert) = X509Certificate::from_der(der).ok()?;
    let date = |time: ASN1Time| {
        // A date before 1970 becomes 1970.
        let seconds = u64::try_from(time.timestamp()).unwrap_or(0);
        UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
    };
    let validity = cert.validity();
    Some((date(validity.not_before)?, date(validity.not_after)?))
}

/// Returns a warning if the certificate has expired or expires soon.
pub fn expiry_warning(ends: SystemTime, now: SystemTime) -> Option<String> {
    let date = humantime::format_rfc3339_seconds(ends);
    match ends.duration_since(now) {
        Err(_) => Some(format!("the certificate has expired at {date}: clients refuse it")),
        Ok(left) if left <= SOON => {
            let days = left.as_secs() / (24 * 3600);
            Some(format!("the certificate expires at {date}, in {days} days"))
        }
        Ok(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_is_reported_from_two_weeks_before() {
        let day = Duration::from_secs(24 * 3600);
        let ends = UNIX_EPOCH + day * 20_000;
        assert_eq!(expiry_warning(ends, ends - day * 15), None);
        let warning = |now| expiry_warning(ends, now).unwrap();
        assert!(warning(ends - day * 14).ends_with("in 14 days"), "{}", warning(ends - day * 14));
        assert!(warning(ends - day / 2).contains("2024-10-04T00:00:00Z, in 0 days"));
        assert!(warning(ends + day).contains("has expired at 2024-10-04T00:00:00Z"));
    }
}
