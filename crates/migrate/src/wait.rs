//! Reads `wait` of consul-template and envconsul.

use std::time::Duration;

use remora_access::hcl::Value;

use super::note::{Note, Place};
use super::settings::{Block, parse_duration};

/// `wait { min = "5s" max = "10s" }` or `wait = "5s:10s"`.
#[derive(Default)]
pub(super) struct Wait {
    enabled: Option<bool>,
    min: Option<Duration>,
    max: Option<Duration>,
    place: Option<Place>,
}

/// A `wait` that is in effect.
#[derive(Clone)]
pub(super) struct Bounds {
    pub(super) min: Duration,
    pub(super) max: Duration,
    pub(super) place: Place,
}

impl Wait {
    /// Takes over the fields that the `wait` of a file or template sets.
    pub(super) fn merge(&mut self, parent: &mut Block, notes: &mut Vec<Note>) {
        if matches!(parent.peek("wait"), Some(Value::Text(_))) {
            let Some((min, max)) = parent.string("wait").and_then(|text| parse_range(&text)) else {
                parent.note("wait", "ignored: must be like \"5s\" or \"5s:10s\"");
                return;
            };
            self.min = Some(min);
            self.max = Some(max);
            self.place = Some(parent.place_of("wait"));
        } else if let Some(mut block) = parent.block("wait") {
            // consul-template's decoder has the name `bool` for the field `Enabled`.
            self.enabled = block.flag("bool").or(block.flag("enabled")).or(self.enabled);
            self.min = block.duration("min").or(self.min);
            self.max = block.duration("max").or(self.max);
            self.place = Some(block.place.clone());
            notes.extend(block.finish(&[]));
        }
    }

    /// Returns `None` if the tool does not wait.
    pub(super) fn bounds(self) -> Option<Bounds> {
        let min = self.min.unwrap_or_default();
        if !self.enabled.unwrap_or(!min.is_zero()) {
            return None;
        }
        // consul-template waits for `min` even if `max` is less.
        let max = self.max.unwrap_or(default_max(min)).max(min);
        Some(Bounds { min, max, place: self.place? })
    }
}

fn default_max(min: Duration) -> Duration {
    min.saturating_mul(4)
}

fn parse_range(text: &str) -> Option<(Duration, Duration)> {
    match text.split_once(':') {
        Some((min, max)) => parse_duration(min).zip(parse_duration(max)),
        None => parse_duration(text).map(|min| (min, default_max(min))),
    }
}
