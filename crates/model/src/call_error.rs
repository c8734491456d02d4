//! The failure of a request to another process.

/// Why a request has no response. The variant decides whether it may be sent again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The peer has not handled the request and never will: safe to retry.
    #[error("{0}")]
    NotSent(String),
    /// The outcome is unknown: the peer may have handled the request, or may yet do so.
    #[error("{0}")]
    Lost(String),
}
