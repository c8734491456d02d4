//! Errors at the start of upstreams.

use std::net::SocketAddr;

use remora_net::{BindError, UnixBindError};
use remora_tls::PemError;

/// Why the upstreams of a config cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error(transparent)]
    BindUnix(#[from] UnixBindError),
    #[error(transparent)]
    Certificate(#[from] PemError),
    #[error("{setting}: a listener with https:// needs `http.tls`, the agent's certificate")]
    NoCertificate { setting: String },
    #[error(
        "{setting}: {addr} can be reached from other hosts, and an upstream's listener has no \
         TLS; listen on 127.0.0.1 or with https://, or set `insecure: true` beside it"
    )]
    Insecure { setting: String, addr: SocketAddr },
}
