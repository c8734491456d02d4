//! The write-ahead log: numbered frames in recycled, zero-filled segments, group commit.
//!
//! A batch is written only after the one before it was synced. So a damaged frame at the very end
//! was never acknowledged, and is truncated. A damaged frame with a valid one after it was
//! acknowledged, so it is an error. An intact frame at the very end may exist only in the page
//! cache. It is written again before the log is used.

mod entry_reader;
mod error;
mod frame;
mod record;
mod recovery;
mod replay;
mod segment;
mod segment_pool;
mod segment_writer;
#[cfg(test)]
mod tests;
mod writer;

pub use entry_reader::EntryReader;
pub use error::WalError;
#[cfg(test)]
pub use frame::positions as frames;
pub use record::{Position, Record};
pub use replay::Recovered;
pub use segment::exists;
pub use writer::{FillLevel, FloorStore, Wal};
