//! The `OTEL_*` environment variables. Each one that is set is either used or warned about. Pure.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// A variable that is set.
#[derive(Debug)]
pub(super) struct Variable {
    pub name: String,
    pub value: String,
}

/// The variables that nothing has used yet, and the warnings so far. A warning never has a value,
/// because some hold credentials.
#[derive(Debug)]
pub(super) struct Variables {
    unused: BTreeMap<String, String>,
    warnings: Vec<String>,
}

impl Variables {
    /// Keeps the `OTEL_*` variables of an environment. An empty one counts as unset.
    pub(super) fn new(environment: impl Iterator<Item = (String, String)>) -> Variables {
        let unused = environment
            .map(|(name, value)| (name, value.trim().to_owned()))
            .filter(|(name, value)| name.starts_with("OTEL_") && !value.is_empty())
            .collect();
        Variables { unused, warnings: Vec::new() }
    }

    pub(super) fn take(&mut self, name: &str) -> Option<Variable> {
        self.unused.remove_entry(name).map(|(name, value)| Variable { name, value })
    }

    /// Takes an option of the OTLP exporter. Its form for traces takes precedence.
    pub(super) fn take_otlp(&mut self, option: &str) -> Option<Variable> {
        let general = self.take(&format!("OTEL_EXPORTER_OTLP_{option}"));
        self.take(&format!("OTEL_EXPORTER_OTLP_TRACES_{option}")).or(general)
    }

    /// Returns a variable's number, or warns if it is not in the range.
    pub(super) fn number(
        &mut self,
        variable: Option<Variable>,
        range: RangeInclusive<u32>,
    ) -> Option<u32> {
        let variable = variable?;
        let number = variable.value.parse::<u32>().ok().filter(|number| range.contains(number));
        if number.is_none() {
            let why = format!("expected a number from {} to {}", range.start(), range.end());
            self.ignore(&variable, &why);
        }
        number
    }

    pub(super) fn take_number(&mut self, name: &str, range: RangeInclusive<u32>) -> Option<u32> {
        let variable = self.take(name);
        self.number(variable, range)
    }

    /// Returns the pairs of a list such as `a=1,b=2`, whose values are still percent-encoded.
    pub(super) fn pairs(&mut self, variable: Option<Variable>) -> Vec<(String, String)> {
        let Some(variable) = variable else { return Vec::new() };
        let mut pairs = Vec::new();
        let entries = variable.value.split(',').filter(|entry| !entry.trim().is_empty());
        for (position, entry) in (1..).zip(entries) {
            match entry.split_once('=').filter(|(key, _)| !key.trim().is_empty()) {
                Some((key, value)) => pairs.push((key.trim().to_owned(), value.trim().to_owned())),
                None => {
                    let name = &variable.name;
                    self.warn(format!("{name}: entry {position} is ignored: expected key=value"));
                }
            }
        }
        pairs
    }

    pub(super) fn ignore(&mut self, variable: &Variable, why: &str) {
        self.warn(format!("{} is ignored: {why}", variable.name));
    }

    pub(super) fn warn(&mut self, warning: String) {
        self.warnings.push(warning);
    }

    /// Returns all warnings. The last one lists the unused variables, after `unused`.
    pub(super) fn finish(mut self, unused: &str) -> Vec<String> {
        let names: Vec<String> = self.unused.into_keys().collect();
        if !names.is_empty() {
            self.warnings.push(format!("{unused}: {}", names.join(", ")));
        }
        self.warnings
    }
}

/// Decodes the `%XX` sequences of a value. Unlike in a form, `+` is not a space.
pub(super) fn percent_decode(value: &str) -> String {
    percent_encoding::percent_decode_str(value).decode_utf8_lossy().into_owned()
}
