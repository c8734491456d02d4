//! Connections to clients and endpoints, below HTTP.

pub(crate) mod connect;
pub(crate) mod dark_host;
pub(crate) mod idle_timeout;
pub(crate) mod socket;
pub(crate) mod stream;
