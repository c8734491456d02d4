//! Validity dates of certificates, and warnings before they expire. Pure.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use x509_parser::prelude::{ASN1Time, FromDer as _, X509Certificate};

/// How early to warn at most: enough time to have a certificate made by hand.
const SOON: Duration = Duration::from_secs(14 * 24 * 3600);
/// Warnings are limited to the last sixth of a lifetime, which automatic renewal does not reach.
/// The chart's alerts have the same rule.
const LAST_PART: u32 = 6;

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

/// Returns a warning if a certificate with this [`validity`] has expired or expires soon.
pub fn expiry_warning((begins, ends): (SystemTime, SystemTime), now: SystemTime) -> Option<String> {
    let lifetime = ends.duration_since(begins).unwrap_or_default();
    let date = humantime::format_rfc3339_seconds(ends);
    match ends.duration_since(now) {
        Err(_) => Some(format!("the certificate has expired at {date}: clients refuse it")),
        Ok(left) if left <= SOON.min(lifetime / LAST_PART) => {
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
        let dates = (ends - day * 365, ends);
        assert_eq!(expiry_warning(dates, ends - day * 15), None);
        let warning = |now| expiry_warning(dates, now).unwrap();
        assert!(warning(ends - day * 14).ends_with("in 14 days"), "{}", warning(ends - day * 14));
        assert!(warning(ends - day / 2).contains("2024-10-04T00:00:00Z, in 0 days"));
        assert!(warning(ends + day).contains("has expired at 2024-10-04T00:00:00Z"));
    }

    #[test]
    fn a_short_lived_certificate_is_reported_only_in_its_last_sixth() {
        let hour = Duration::from_secs(3600);
        let ends = UNIX_EPOCH + hour * 480_000;
        for (lifetime, threshold) in [(6, 1), (7 * 24, 28), (30 * 24, 5 * 24), (90 * 24, 14 * 24)] {
            let dates = (ends - hour * lifetime, ends);
            let first = ends - hour * threshold;
            assert_eq!(expiry_warning(dates, first - Duration::from_secs(1)), None, "{lifetime} h");
            assert!(expiry_warning(dates, first).is_some(), "{lifetime} h");
        }
    }
}
