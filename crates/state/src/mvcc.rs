//! Keys by revision: ranges, history, compaction, size.

pub mod folder;
pub mod hash;
pub mod history;
pub mod key_table;
pub mod past;
pub mod quota_usage;
pub mod range;
pub mod recent_revisions;
pub mod revision_log;
