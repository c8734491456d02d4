//! Connections to clients and endpoints, below HTTP.

pub(crate) mod connect;
pub(crate) mod http2;
pub(crate) mod idle_timeout;
pub(crate) mod socket;
pub(crate) mod stream;
