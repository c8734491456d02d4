//! Flow control of the HTTP/2 connections on both sides of the proxy.

/// The flow-control window of one stream, in bytes.
pub(crate) const STREAM_WINDOW: u32 = 256 * 1024;
/// The flow-control window of a connection. Stalled streams must not use it up, or they would block
/// the others: it is enough for a thousand.
pub(crate) const CONNECTION_WINDOW: u32 = 1024 * STREAM_WINDOW;
