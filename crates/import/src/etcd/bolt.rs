//! Reads a bbolt database, the format of etcd's snapshots.
//!
//! The file is not trusted. No page is read twice and the entries of a page cannot overlap, so the
//! work is bounded by the file's size. One page is in memory at a time.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// Size of a page's header, of an element, and of a bucket's header.
const HEADER: usize = 16;
/// Size of a meta page up to its checksum.
const META: usize = HEADER + 56;
/// The number of bytes that [`has_magic`] needs.
pub const MAGIC_END: u64 = HEADER as u64 + 4;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("etcd's snapshot is damaged ({0}): take another with `etcdctl snapshot save`")]
    Damaged(&'static str),
    #[error("this is not a database of etcd v3: check that it comes from etcd")]
    Foreign,
    #[error("cannot read etcd's snapshot: {0}")]
    Io(#[from] io::Error),
}

const TRUNCATED: Error = Error::Damaged("it is truncated");
const INVALID_PAGE: Error = Error::Damaged("a page is invalid");

/// Returns whether a file that starts with these bytes is a bbolt database.
pub fn has_magic(start: &[u8]) -> bool {
    u32_at(start, HEADER).is_ok_and(|magic| magic == MAGIC)
}

pub(super) struct Database<'a> {
    file: &'a File,
    meta: Meta,
    visited: BTreeSet<u64>,
}

struct Meta {
    page_size: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

/// The location of a bucket's entries.
pub(super) enum Bucket {
    Page(u64),
    /// The bytes of a page, and their offset in the file.
    Inline(Vec<u8>, u64),
}

impl Bucket {
    /// Parses the value of an entry of the root bucket.
    pub(super) fn parse(entry: Entry<'_>) -> Result<Bucket, Error> {
        match u64_at(entry.value, 0)? {
            0 => {
                let page = entry.value.get(HEADER..).ok_or(INVALID_PAGE)?;
                Ok(Bucket::Inline(page.to_vec(), entry.offset + HEADER as u64))
            }
            page => Ok(Bucket::Page(page)),
        }
    }
}

impl<'a> Database<'a> {
    /// Opens the database in the first `len` bytes of a file.
    pub(super) fn open(file: &'a File, len: u64) -> Result<Database<'a>, Error> {
        // bbolt would use the other meta page if one is invalid, and so lose a transaction.
        let first = Meta::read(file, 0)?;
        let second = Meta::read(file, first.page_size)?;
        let meta = if second.transaction > first.transaction { second } else { first };
        if meta.pages.checked_mul(meta.page_size).is_none_or(|size| size > len) {
            return Err(TRUNCATED);
        }
        Ok(Database { file, meta, visited: BTreeSet::new() })
    }

    /// Returns the bucket whose entries are the named buckets.
    pub(super) fn root(&self) -> Bucket {
        Bucket::Page(self.meta.root)
    }

    /// Visits the keys and values of a bucket in ascending order.
    pub(super) fn for_each(
        &mut self,
        bucket: Bucket,
        mut visit: impl FnMut(Entry<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut pending = vec![bucket];
        let mut previous = Vec::new();
        while let Some(next) = pending.pop() {
            let (page, offset) = match next {
                Bucket::Page(id) => (self.read_page(id)?, id * self.meta.page_size),
                Bucket::Inline(page, offset) => (page, offset),
            };
            let count = usize::from(u16::from_le_bytes(array_at(&page, 10)?));
            match u16::from_le_bytes(array_at(&page, 8)?) {
                BRANCH if count > 0 => {
                    for index in (1..=count).rev() {
                        pending.push(Bucket::Page(u64_at(&page, index * HEADER + 8)?));
                    }
                }
                LEAF => {
                    for entry in leaf_entries(&page, offset, count)? {
                        if entry.key <= previous.as_slice() {
                            return Err(Error::Damaged("its keys are out of order"));
                        }
                        entry.key.clone_into(&mut previous);
                        visit(entry)?;
                    }
                }
                _ => return Err(INVALID_PAGE),
            }
        }
        Ok(())
    }

    /// Reads a page together with its overflow pages.
    fn read_page(&mut self, id: u64) -> Result<Vec<u8>, Error> {
        let Meta { page_size, pages, .. } = self.meta;
        if id >= pages {
            return Err(INVALID_PAGE);
        }
        let header = read_at(self.file, id * page_size, HEADER)?;
        let span = u64::from(u32_at(&header, 12)?) + 1;
        if u64_at(&header, 0)? != id || span > pages - id {
            return Err(INVALID_PAGE);
        }
        if !(id..id + span).all(|page| self.visited.insert(page)) {
            return Err(Error::Damaged("a page is used twice"));
        }
        let len = usize::try_from(span * page_size).map_err(|_| INVALID_PAGE)?;
        read_at(self.file, id * page_size, len)
    }
}

impl Meta {
    fn read(file: &File, offset: u64) -> Result<Meta, Error> {
        let page = read_at(file, offset, META + 8)?;
        let page_size = u64::from(u32_at(&page, HEADER + 8)?);
        let is_valid = has_magic(&page)
            && u32_at(&page, HEADER + 4)? == VERSION
            && page_size >= 512
            && page.get(HEADER..META).map(fnv1a) == Some(u64_at(&page, META)?);
        if !is_valid {
            return Err(Error::Damaged("its header is invalid"));
        }
        Ok(Meta {
            page_size,
            root: u64_at(&page, HEADER + 16)?,
            pages: u64_at(&page, HEADER + 40)?,
            transaction: u64_at(&page, HEADER + 48)?,
        })
    }
}

#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    /// Where the value begins in the file.
    pub offset: u64,
}

fn leaf_entries(page: &[u8], page_offset: u64, count: usize) -> Result<Vec<Entry<'_>>, Error> {
    let mut entries = Vec::new();
    // bbolt writes the entries after the elements, without gaps.
    let mut rest = page.get((count + 1) * HEADER..).ok_or(INVALID_PAGE)?;
    for element in (1..=count).map(|index| index * HEADER) {
        let field = |offset| u32_at(page, element + offset).map(|number| number as usize);
        if element.checked_add(field(4)?) != Some(page.len() - rest.len()) {
            return Err(INVALID_PAGE);
        }
        let key = rest.split_off(..field(8)?).ok_or(INVALID_PAGE)?;
        let offset = page_offset + (page.len() - rest.len()) as u64;
        let value = rest.split_off(..field(12)?).ok_or(INVALID_PAGE)?;
        entries.push(Entry { key, value, offset });
    }
    Ok(entries)
}

pub(super) fn read_at(file: &File, offset: u64, len: usize) -> Result<Vec<u8>, Error> {
    let mut bytes = vec![0; len];
    match file.read_exact_at(&mut bytes, offset) {
        Ok(()) => Ok(bytes),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(TRUNCATED),
        Err(error) => Err(error.into()),
    }
}

fn array_at<const N: usize>(bytes: &[u8], offset: usize) -> Result<[u8; N], Error> {
    bytes.get(offset..).and_then(<[u8]>::first_chunk).copied().ok_or(INVALID_PAGE)
}

fn u32_at(bytes: &[u8], offset: usize) -> Result<u32, Error> {
    array_at(bytes, offset).map(u32::from_le_bytes)
}

fn u64_at(bytes: &[u8], offset: usize) -> Result<u64, Error> {
    array_at(bytes, offset).map(u64::from_le_bytes)
}

pub fn fnv1a(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}
