//! The texts of errors and their causes.

use std::error::Error;
use std::io;

/// Formats an error with its causes. Skips a cause that the message already ends with.
pub fn error_message(error: &impl AsRef<dyn Error>) -> String {
    let error = error.as_ref();
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        let cause = cause.to_string();
        if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    without_errno(text)
}

/// Removes the numbers that the standard library appends to the texts of the system's errors.
pub fn without_errno(mut text: String) -> String {
    while let Some(at) = text.find(" (os error ") {
        let end = text[at..].find(')').map_or(text.len(), |end| at + end + 1);
        text.replace_range(at..end, "");
    }
    text
}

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
        _ => return without_errno(error.to_string()),
    };
    known.to_owned()
}

/// Returns the first error of type `E` among an error and its causes.
pub fn find_cause<'e, E: Error + 'static>(error: &'e (dyn Error + 'static)) -> Option<&'e E> {
    // `source` of an I/O error skips the error that it wraps.
    let wrapped = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    error.downcast_ref::<E>().or_else(|| match wrapped {
        Some(wrapped) => find_cause::<E>(wrapped),
        None => find_cause::<E>(error.source()?),
    })
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn an_error_message_has_each_cause_once_and_no_errno() {
        let error = anyhow!("no space").context("identity: no space").context("cannot start");
        assert_eq!(error_message(&error), "cannot start: identity: no space");
        let error = anyhow::Error::from(io::Error::from_raw_os_error(28)).context("a");
        assert_eq!(error_message(&error), "a: No space left on device");
    }
}
