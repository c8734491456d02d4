//! Compares docs/reference/limits.md with the program's constants.

mod table;

use std::collections::BTreeSet;
use std::time::Duration;

use regex::Regex;

const PAGE: &str = include_str!("../../docs/reference/limits.md");
const CONSTANTS: &str = include_str!("../../crates/model/src/limits.rs");

/// A constant that the page describes.
struct Limit {
    constant: &'static str,
    /// The first cell of its row, without the setting in parentheses.
    title: &'static str,
    notations: Vec<String>,
}

/// A row of the page.
pub struct Row {
    pub section: &'static str,
    pub constant: &'static str,
    pub value: &'static str,
    /// The ways to write the constant's value.
    notations: Vec<String>,
}

/// Returns the rows of the page. Panics if one describes no constant.
pub fn rows() -> Vec<Row> {
    let limits = table::documented();
    let mut rows = Vec::new();
    let mut section = "";
    for line in PAGE.lines() {
        section = line.strip_prefix("## ").unwrap_or(section);
        let Some(cells) = line.strip_prefix("| ") else { continue };
        let cells: Vec<&str> = cells.split(" | ").collect();
        let title = cells[0].split_once(" (").map_or(cells[0], |(title, _)| title);
        if title == "limit" {
            continue;
        }
        let limit = limits.iter().find(|limit| limit.title == title);
        let limit = limit.unwrap_or_else(|| panic!("table.rs has no constant for {title:?}"));
        let notations = limit.notations.clone();
        rows.push(Row { section, constant: limit.constant, value: cells[1], notations });
    }
    rows
}

#[test]
fn the_documented_limits_match_the_program() {
    for Row { constant, value, notations, .. } in rows() {
        assert!(notations.contains(&value.to_owned()), "{constant} is {notations:?}, not {value}");
    }
}

#[test]
fn every_limit_is_documented_or_declared_internal() {
    let declaration = Regex::new("pub const ([A-Z0-9_]+):").unwrap();
    let declared: BTreeSet<&str> =
        declaration.captures_iter(CONSTANTS).map(|found| found.get(1).unwrap().as_str()).collect();
    let mut listed: BTreeSet<&str> = rows().iter().map(|row| row.constant).collect();
    listed.extend(table::DOCUMENTED_ELSEWHERE.split_whitespace());
    listed.extend(table::INTERNAL.split_whitespace());
    let differences: Vec<_> = declared.symmetric_difference(&listed).collect();
    assert!(differences.is_empty(), "update limits.md and table.rs for {differences:?}");
}

/// A value, in the notations that the page may use.
trait Notations {
    fn notations(&self) -> Vec<String>;
}

/// Formats `number` in the largest unit of which it is a multiple.
fn in_units(number: u128, units: &[(u128, &str)]) -> String {
    let fits = units.iter().rfind(|(size, _)| number.is_multiple_of(*size)).unwrap_or(&units[0]);
    format!("{} {}", grouped(number / fits.0), fits.1)
}

/// Formats a number with thousands separators: `100,000`.
fn grouped(number: u128) -> String {
    if number < 1000 {
        return number.to_string();
    }
    format!("{},{:03}", grouped(number / 1000), number % 1000)
}

macro_rules! number {
    ($($type:ty)*) => {$(
        impl Notations for $type {
            /// A count, a size, or the divisor of a share.
            fn notations(&self) -> Vec<String> {
                let number = *self as u128;
                let units = [(1, "bytes"), (1 << 10, "KiB"), (1 << 20, "MiB"), (1 << 30, "GiB")];
                vec![grouped(number), in_units(number, &units), format!("1/{number}")]
            }
        }
    )*};
}
number! { u32 u64 usize }

impl Notations for Duration {
    fn notations(&self) -> Vec<String> {
        let units = [(1, "ms"), (1000, "s"), (60_000, "min"), (3_600_000, "h")];
        (1..=units.len()).map(|count| in_units(self.as_millis(), &units[..count])).collect()
    }
}

impl<T: Notations> Notations for (T, T) {
    fn notations(&self) -> Vec<String> {
        let mut ranges = Vec::new();
        for min in self.0.notations() {
            ranges.extend(self.1.notations().iter().map(|max| format!("{min} to {max}")));
        }
        ranges
    }
}
