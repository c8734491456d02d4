//! Snapshots and backups of a state: the format, its sections, and loading.

pub mod backup;
pub mod format;
pub mod head;
pub mod history_rows;
mod load_catalog;
pub mod sections;
