//! The value of the header `Date` (RFC 9110, section 6.6.1).

use std::cell::RefCell;
use std::time::{SystemTime, UNIX_EPOCH};

use http::HeaderValue;

/// Calls `write` with the current time, which each thread formats once per second.
pub fn with_date(write: impl FnOnce(&HeaderValue)) {
    thread_local! {
        static CACHED: RefCell<Option<(u64, HeaderValue)>> = const { RefCell::new(None) };
    }
    // Earlier times cannot be formatted.
    let now = SystemTime::now().max(UNIX_EPOCH);
    let second = now.duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs());
    CACHED.with_borrow_mut(|cached| {
        if cached.as_ref().is_none_or(|(formatted, _)| *formatted != second) {
            *cached = httpdate::fmt_http_date(now).try_into().ok().map(|date| (second, date));
        }
        if let Some((_, date)) = cached {
            write(date);
        }
    });
}
