//! One HTTP connection: version, timeouts, buffers, bodies.

pub mod admission;
pub mod batch_writes;
pub mod detect_version;
pub mod drain_body;
pub mod h2_authority;
pub mod h2_path;
mod h2_rewrite;
pub mod inline_executor;
mod linger;
mod read_buffer;
pub mod timeouts;
pub mod work;
pub mod write_buffer;
