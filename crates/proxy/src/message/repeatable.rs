//! Decides whether a request may be sent twice. Pure.

/// The idempotency of a request, which decides whether it may be sent twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Repeatable {
    #[default]
    No,
    /// Sending the request twice has the same effect as sending it once (RFC 9110, section 9.2.2).
    Idempotent,
    /// The request has no effect at all, or the user has declared it safe.
    Safe,
}

impl Repeatable {
    /// Classifies a request by its method. A request with a body is never repeatable.
    pub(crate) fn of(method: &[u8], has_body: bool) -> Repeatable {
        match method {
            _ if has_body => Repeatable::No,
            b"GET" | b"HEAD" | b"OPTIONS" | b"TRACE" => Repeatable::Safe,
            b"PUT" | b"DELETE" => Repeatable::Idempotent,
            _ => Repeatable::No,
        }
    }
}
