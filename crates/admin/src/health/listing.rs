//! Searches, filters, sorts and pages the rows of a table, so that a client fetches only one page.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_admin_api::Status;

const DEFAULT_ROWS: usize = 50;
const MAX_ROWS: usize = 500;
/// Maximum number of tags that a page offers as filters. The search finds the others.
const MAX_TAGS: usize = 200;

/// The query parameters of a table.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Selection {
    /// Words that must all occur in a row, in any case.
    search: String,
    status: Option<Status>,
    tag: Option<String>,
    /// A column. Rows are sorted by status if the table has no such column.
    sort: String,
    descending: bool,
    offset: usize,
    limit: Option<usize>,
}

/// A part of a sort key. Text is split at its numbers, so that `web-2` precedes `web-10`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SortPart {
    Number(u64),
    Text(String),
}

pub fn text_key(text: &str) -> Vec<SortPart> {
    let chunks = text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    let part = |chunk: &[u8]| {
        let text = String::from_utf8_lossy(chunk).to_lowercase();
        text.parse().map_or(SortPart::Text(text), SortPart::Number)
    };
    chunks.map(part).collect()
}

pub fn number_key(number: usize) -> Vec<SortPart> {
    vec![SortPart::Number(number as u64)]
}

/// A row of a table.
pub trait Row {
    fn status(&self) -> Status;
    fn tags(&self) -> impl Iterator<Item = &Arc<str>>;
    /// Returns the text that the search covers, besides the tags.
    fn search_text(&self) -> String;
    /// Returns the sort key of a column, or `None` if there is no such column. Every table has the
    /// column `name`, which orders rows that are otherwise equal.
    fn sort_key(&self, column: &str) -> Option<Vec<SortPart>>;
}

/// One page of a table, with totals over all rows that the caller may see.
#[derive(Debug, Serialize)]
pub struct Page<R> {
    total: usize,
    statuses: BTreeMap<Status, usize>,
    /// The most frequent tags, in alphabetical order.
    tags: Vec<Arc<str>>,
    /// The number of rows that pass the search and the filters.
    matched: usize,
    /// The position of the first row. An offset beyond the end selects the last page.
    offset: usize,
    rows: Vec<R>,
}

impl Selection {
    pub fn page<R: Row>(&self, mut rows: Vec<R>) -> Page<R> {
        let total = rows.len();
        let tags = frequent_tags(&mut rows.iter().flat_map(|row| row.tags()));
        let mut statuses = BTreeMap::new();
        for row in &rows {
            *statuses.entry(row.status()).or_default() += 1;
        }
        let search = self.search.to_lowercase();
        rows.retain(|row| self.passes_filters(row) && contains_words(row, &search));
        rows.sort_by_cached_key(|row| {
            let key = row.sort_key(&self.sort).ok_or(row.status());
            (key, row.sort_key("name"))
        });
        if self.descending {
            rows.reverse();
        }
        let matched = rows.len();
        let limit = self.limit.unwrap_or(DEFAULT_ROWS).clamp(1, MAX_ROWS);
        let last_page = matched.saturating_sub(1) / limit * limit;
        let offset = if self.offset < matched { self.offset } else { last_page };
        let rows = rows.into_iter().skip(offset).take(limit).collect();
        Page { total, statuses, tags, matched, offset, rows }
    }

    fn passes_filters(&self, row: &impl Row) -> bool {
        let has_tag = |tag: &str| row.tags().any(|own| **own == *tag);
        self.status.is_none_or(|status| status == row.status())
            && self.tag.as_deref().is_none_or(has_tag)
    }
}

fn contains_words(row: &impl Row, search: &str) -> bool {
    if search.is_empty() {
        return true;
    }
    let text = row.tags().fold(row.search_text(), |text, tag| text + " " + tag).to_lowercase();
    search.split_whitespace().all(|word| text.contains(word))
}

fn frequent_tags(tags: &mut dyn Iterator<Item = &Arc<str>>) -> Vec<Arc<str>> {
    let mut counts: BTreeMap<&Arc<str>, usize> = BTreeMap::new();
    for tag in tags {
        *counts.entry(tag).or_default() += 1;
    }
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_unstable_by_key(|&(tag, count)| (std::cmp::Reverse(count), tag));
    let mut tags: Vec<_> = counts.into_iter().take(MAX_TAGS).map(|(tag, _)| tag.clone()).collect();
    tags.sort_unstable();
    tags
}

/// Returns `KEY=VALUE` for each entry, for the search.
pub fn meta_text(meta: &BTreeMap<&String, &String>) -> String {
    meta.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ")
}
