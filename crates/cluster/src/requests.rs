//! Requests on their way to the leader: retries, batching, reads of past revisions.

pub mod backend_slot;
pub(super) mod client_forwarding;
pub mod history;
pub mod propagation;
pub mod read_batch;
pub mod read_index_batch;
pub mod retry;
mod server_requests;
