//! Bounds the memory of large answers to proposals, until they are sent.
//!
//! An outcome shares its rows with the state, but its encoding is a copy. One batch of the log may answer
//! thousands of transactions that each read a large key. They cannot be refused any more, so they wait.

use bytes::Bytes;

use remora_lifecycle::memory::{self, CopyPermit};
use remora_model::limits;

use crate::peer::messages::{self, PeerResponse};

/// An answer of up to this size never waits. All calls of a peer together then take 32 MiB.
const SMALL: usize = limits::PEER_FRAME / limits::PEER_IN_FLIGHT;

struct Unsent {
    bytes: Bytes,
    _memory: CopyPermit,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Encodes an answer, once there is memory for it. One of any size fits while there is no other.
pub(super) async fn encode(response: &PeerResponse) -> Bytes {
    let len = match response {
        PeerResponse::Proposed { .. } => postcard::serialized_size(response).unwrap_or_default(),
        _ => 0,
    };
    if len <= SMALL {
        return messages::encode(response);
    }
    // A buffer that doubles as it grows may take twice its content.
    let memory = memory::budget().answers.acquire(2 * len as u64).await;
    Bytes::from_owner(Unsent { bytes: messages::encode(response), _memory: memory })
}
