//! Opens connections to an endpoint, in a version of HTTP that it supports.

use std::sync::Arc;

use super::Upstream;
use super::endpoint::EndpointTarget;
use super::http2::{Http2Connection, Lease, Opening};
use super::pool::Pool;
use super::versions::Versions;
use crate::message::Break;
use crate::transport::connect::{Alpn, ClientAddr, ConnectError, ConnectErrorKind};
use crate::transport::stream::Stream;

/// What a new connection to an instance is made for.
#[derive(Clone, Copy)]
pub(crate) struct Route<'r> {
    pub upstream: &'r Arc<Upstream>,
    pub target: &'r Arc<EndpointTarget>,
    pub client: &'r ClientAddr,
}

impl Route<'_> {
    /// Returns a stream of an HTTP/2 connection, and whether that was open before. Returns none if
    /// the instance does not support HTTP/2.
    pub(crate) async fn lease_http2(
        self,
        pool: &Pool,
        is_grpc: bool,
    ) -> Result<Option<(Lease, bool)>, ConnectError> {
        loop {
            let connection = match pool.lease(|| Http2Connection::open(self, is_grpc)) {
                Ok(lease) => return Ok(Some((lease, true))),
                Err(connection) => connection,
            };
            match connection.opened().await {
                Opening::Ready => {}
                Opening::NotHttp2 => return Ok(None),
                Opening::Failed(error) => return Err(error),
            }
            if let Some(lease) = connection.lease() {
                return Ok(Some((lease, false)));
            }
            if connection.is_closed() {
                return Err(ConnectError::unreachable(Break::Closed.to_string()));
            }
            // Other requests have filled the connection.
        }
    }

    /// Opens a connection for HTTP/1. Returns none if the instance supports only HTTP/2.
    pub(crate) async fn connect_http1(self) -> Result<Option<Stream>, ConnectError> {
        match self.upstream.connect(self.target, self.client, Alpn::Http1).await {
            Ok(stream) => Ok(Some(stream)),
            Err(error) if error.kind == ConnectErrorKind::NoProtocol => {
                *self.target.versions.lock() = Versions::Http2Only;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
