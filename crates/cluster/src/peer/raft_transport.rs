//! Sends Raft's messages to the servers of this cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::FutureExt;
use futures::future::{BoxFuture, ready};

use remora_model::{CallError, NodeId};
use remora_raft::Transport;
use remora_rpc::{ConnectionPool, NotHandled, RpcChannel};

use super::addresses::PeerAddresses;

/// Length of the header: cluster, sender and receiver.
const HEAD: usize = 16 + 8 + 8;

/// Raft's [`Transport`] over the connection pool.
pub struct RaftTransport {
    pub cluster: u128,
    pub me: NodeId,
    pub peer_addresses: Arc<PeerAddresses>,
    pub pool: ConnectionPool,
}

impl Transport for RaftTransport {
    fn call(
        &self,
        to: NodeId,
        channel: RpcChannel,
        body: Bytes,
        within: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        let Some(addr) = self.peer_addresses.addr(to) else {
            let why = format!("the address of server {to} is not known");
            return ready(Err(CallError::NotSent(why))).boxed();
        };
        let mut out = BytesMut::with_capacity(HEAD + body.len());
        out.put_u128_le(self.cluster);
        out.put_u64_le(self.me.0);
        out.put_u64_le(to.0);
        out.put_slice(&body);
        self.pool.call(addr, channel, out.freeze(), within).boxed()
    }
}

/// Splits a message into its sender and its body. Addresses move between clusters: a message for
/// another server or of another cluster must not reach the log.
pub fn open(mut body: Bytes, cluster: u128, me: NodeId) -> Result<(NodeId, Bytes), NotHandled> {
    if body.len() < HEAD {
        return Err(NotHandled("not a Raft message: too short".to_owned()));
    }
    let (theirs, from, to) = (body.get_u128_le(), body.get_u64_le(), body.get_u64_le());
    if theirs != cluster {
        return Err(NotHandled(format!("this server belongs to another cluster: {cluster:032x}")));
    }
    if to != me.0 {
        return Err(NotHandled(format!("this is server {me}, not {to}")));
    }
    Ok((NodeId(from), body))
}
