//! Parsers for the flags that take a size or a duration. They accept what the config file accepts.

use remora_text::units::UnitError;
pub(super) use remora_text::units::{parse_duration as duration, parse_size as size};

/// Parses a duration into whole seconds.
pub(super) fn seconds(text: &str) -> Result<u64, UnitError> {
    duration(text).map(|duration| duration.as_secs())
}

/// Parses a duration that is sent to the agent as text, and spells it so that every route reads it:
/// Consul's routes take Go's syntax, which has neither days nor spaces.
pub(super) fn duration_text(text: &str) -> Result<String, UnitError> {
    duration(text).map(remora_go::duration::format)
}
