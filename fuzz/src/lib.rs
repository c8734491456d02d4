//! The fuzz targets. Each feeds one parser, and panics if a property of the result is violated.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a panic is a finding")]

mod backup;
mod certificate;
mod dns;
pub mod driver;
mod filter;
mod foreign_snapshot;
mod hcl;
mod hpack;
mod http1;
mod peer;
mod proxy_header;
mod sample_state;
mod template;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

/// A parser under test, with inputs to start from.
pub struct Target {
    pub name: &'static str,
    /// Returns none if the parser rejects the input.
    pub run: fn(&[u8]) -> Option<()>,
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Tokens that the seeds lack, separated by spaces.
    words: &'static str,
}

pub static TARGETS: [Target; 20] = [
    dns::QUERY,
    dns::FORWARD,
    http1::HEAD,
    http1::CHUNKED,
    hpack::HPACK,
    hcl::HCL,
    filter::FILTER,
    filter::REGEX,
    template::GO,
    template::JINJA,
    backup::BACKUP,
    backup::SNAPSHOT,
    peer::FRAME,
    peer::MESSAGE,
    peer::COMMAND,
    certificate::API_CHAIN,
    certificate::AGENT_CHAIN,
    proxy_header::PROXY_HEADER,
    foreign_snapshot::BBOLT,
    foreign_snapshot::ARCHIVE,
];

/// Separates the parts of an input. Unlike a length, it stays valid when bytes are inserted.
const SEPARATOR: &[u8] = b"\n~~\n";

impl Target {
    /// Returns the tokens that libFuzzer inserts: the target's own, and the words in its seeds.
    /// Without a sanitizer, libFuzzer cannot learn them from calls of `memcmp`.
    pub fn dictionary(&self) -> BTreeSet<Vec<u8>> {
        let mut words: BTreeSet<Vec<u8>> = self.words.split(' ').map(Vec::from).collect();
        words.remove(b"".as_slice());
        words.insert(SEPARATOR.to_vec());
        for seed in (self.seeds)() {
            let found = seed.split(|byte| !byte.is_ascii_alphanumeric() && !b"_-".contains(byte));
            words.extend(found.filter(|word| (3..=32).contains(&word.len())).map(Vec::from));
        }
        words
    }
}

/// Returns the input before and after its first separator. Without one, the second part is empty.
fn split_part(input: &[u8]) -> (&[u8], &[u8]) {
    match input.windows(SEPARATOR.len()).position(|window| window == SEPARATOR) {
        Some(at) => (&input[..at], &input[at + SEPARATOR.len()..]),
        None => (input, &[]),
    }
}

fn split_parts(mut input: &[u8]) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    while !input.is_empty() {
        let (part, rest) = split_part(input);
        parts.push(part);
        input = rest;
    }
    parts
}

/// Returns a size for the pieces in which an input arrives. It varies with the input.
fn piece_size(input: &[u8]) -> usize {
    1 + input.len() % 31
}

fn text_seeds(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}
