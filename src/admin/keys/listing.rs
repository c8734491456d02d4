//! Groups keys into folders, then searches, sorts and pages them.

use serde::Deserialize;

use remora_model::Revision;
use remora_state::{Key, KeyRow};

/// Number of entries on a page, unless the request has a `limit`.
const DEFAULT_PAGE: usize = 50;
/// Maximum entries on a page.
const MAX_PAGE: usize = 1000;
/// Maximum length of a search text, in bytes.
const MAX_SEARCH: usize = 256;

/// Which entries a request selects, and in which order.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Selection {
    /// Selects the keys at any depth that contain this text after the prefix, in any ASCII case.
    search: String,
    /// Selects the keys at any depth that are not UTF-8, which Consul's API cannot list.
    binary: bool,
    sort: Column,
    descending: bool,
    offset: usize,
    limit: Option<usize>,
}

#[derive(Debug, Default, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Column {
    /// Folders come before keys.
    #[default]
    Name,
    Size,
    Revision,
}

/// A key, or a folder with the totals of the keys below it.
pub struct Entry<'a> {
    /// The whole name. That of a folder ends in a slash.
    pub name: &'a [u8],
    /// `None` for a folder.
    pub row: Option<&'a KeyRow>,
    pub keys: usize,
    /// The size of the values in bytes.
    pub size: usize,
    /// The revision of the newest write.
    pub revision: Revision,
}

/// One page of entries.
#[derive(Default)]
pub struct Listing<'a> {
    /// The number of all keys, selected or not, and the size of their values in bytes.
    pub keys: usize,
    pub size: usize,
    /// The number of entries on all pages.
    pub total: usize,
    /// The position of the first entry. An offset past the end becomes that of the last page.
    pub offset: usize,
    pub entries: Vec<Entry<'a>>,
}

impl Selection {
    /// Checks the bounds. The error is a message for the client.
    pub fn validate(&self) -> Result<(), String> {
        if self.search.len() > MAX_SEARCH {
            return Err(format!("the search text is longer than {MAX_SEARCH} bytes"));
        }
        if self.limit.is_some_and(|limit| !(1..=MAX_PAGE).contains(&limit)) {
            return Err(format!("limit must be 1 to {MAX_PAGE}"));
        }
        Ok(())
    }

    fn is_recursive(&self) -> bool {
        self.binary || !self.search.is_empty()
    }

    fn matches(&self, key: &[u8], relative: &[u8]) -> bool {
        let search = self.search.as_bytes();
        let is_found = search.is_empty()
            || relative.windows(search.len()).any(|part| part.eq_ignore_ascii_case(search));
        is_found && (!self.binary || std::str::from_utf8(key).is_err())
    }
}

/// Returns one page of `keys`, which are in order and all start with `prefix`.
pub fn list<'a>(
    keys: impl Iterator<Item = (&'a Key, &'a KeyRow)>,
    prefix: &[u8],
    selection: &Selection,
) -> Listing<'a> {
    let mut listing = Listing::default();
    let mut entries: Vec<Entry<'a>> = Vec::new();
    for (key, row) in keys {
        let size = row.value.len();
        listing.keys += 1;
        listing.size += size;
        let relative = key.get(prefix.len()..).unwrap_or_default();
        if !selection.matches(key, relative) {
            continue;
        }
        let slash = relative.iter().position(|byte| *byte == b'/');
        let slash = slash.filter(|_| !selection.is_recursive());
        let folder = slash.and_then(|slash| key.get(..=prefix.len() + slash));
        match entries.last_mut() {
            // The keys of a folder are adjacent.
            Some(last) if Some(last.name) == folder => {
                last.keys += 1;
                last.size += size;
                last.revision = last.revision.max(row.modified);
            }
            _ => entries.push(Entry {
                name: folder.unwrap_or(key),
                row: folder.is_none().then_some(row),
                keys: 1,
                size,
                revision: row.modified,
            }),
        }
    }
    // The sorts are stable, so ties stay in the order of their names.
    match selection.sort {
        Column::Name => entries.sort_by_key(|entry| entry.row.is_some()),
        Column::Size => entries.sort_by_key(|entry| entry.size),
        Column::Revision => entries.sort_by_key(|entry| entry.revision),
    }
    if selection.descending {
        entries.reverse();
    }
    let limit = selection.limit.unwrap_or(DEFAULT_PAGE).max(1);
    let total = entries.len();
    let last_page = total.saturating_sub(1) / limit * limit;
    let offset = if selection.offset < total { selection.offset } else { last_page };
    let entries = entries.into_iter().skip(offset).take(limit).collect();
    Listing { total, offset, entries, ..listing }
}
