//! Key paths: which stored keys a path in a template, in `files` or in `--env` refers to.
//!
//! etcd stores a key byte for byte, and its users write `/app/x`. Consul drops leading and doubled
//! slashes, and stores `app/x`. One key space holds both, so a path has up to three *spellings*. If
//! several have a key of the same name, the earliest wins:
//!
//! | dialect | `app/x` | `/app/x` | `app//x` |
//! |---|---|---|---|
//! | native | `app/x` | `/app/x`, `app/x` | `app//x`, `app/x` |
//! | consul-template | `app/x` | `app/x`, `/app/x` | `app//x`, `app/x` |
//! | confd | `app/x`, `/app/x` | `app/x`, `/app/x` | `app//x`, `/app//x` |
//!
//! A prefix is a folder: `app` and `app/` contain `app/x`, and not `app-admin/x`. A key that ends
//! in a slash marks a folder, as Consul's UI creates them, and is not listed.

use bytes::Bytes;

use super::KeyRange;

/// The tool whose rules for slashes apply to a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathDialect<'a> {
    /// Jinja's functions, `files` and `--env`.
    Native,
    ConsulTemplate,
    /// Every path is absolute and below `prefix`. A stored key is known by its name without doubled
    /// slashes.
    Confd {
        prefix: &'a str,
    },
}

/// A key, or all keys with a prefix, that must be read and watched to resolve a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeySource {
    /// The key or the prefix.
    pub text: String,
    pub range: KeyRange,
    /// False for a prefix such as `app//`, which is only searched for keys with doubled slashes.
    is_spelling: bool,
}

impl KeySource {
    fn key(text: &str) -> KeySource {
        let range = KeyRange::one(Bytes::copy_from_slice(text.as_bytes()));
        KeySource { text: text.to_owned(), range, is_spelling: true }
    }

    fn prefix(text: &str) -> KeySource {
        let range = KeyRange::prefix(&Bytes::copy_from_slice(text.as_bytes()));
        KeySource { text: text.to_owned(), range, is_spelling: true }
    }

    /// Returns the empty key, which only a rule for all keys lets an agent read.
    fn default_rule_probe() -> KeySource {
        KeySource::key("")
    }

    pub fn is_prefix(&self) -> bool {
        !self.range.end.is_empty()
    }
}

/// A stored key that a path refers to. `R` is the row with its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedKey<R> {
    /// The name relative to the folder; empty if the path is that of a key.
    pub name: Bytes,
    /// The whole key, as it is stored.
    pub key: Bytes,
    pub row: R,
}

/// The result of resolving a path.
#[derive(Debug)]
pub struct KeyListing<R> {
    /// The keys, sorted by name. The path of a key has at most one.
    pub keys: Vec<NamedKey<R>>,
    /// The keys that end in a slash.
    pub folder_keys: Vec<NamedKey<R>>,
    /// The keys whose name an earlier spelling has too.
    pub shadowed: Vec<NamedKey<R>>,
    /// The number of stored keys that were examined.
    pub scanned: usize,
}

impl<R> Default for KeyListing<R> {
    fn default() -> KeyListing<R> {
        KeyListing { keys: Vec::new(), folder_keys: Vec::new(), shadowed: Vec::new(), scanned: 0 }
    }
}

/// The path of a key or of a folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyPath {
    /// The first spelling.
    name: String,
    is_folder: bool,
    naming: Naming,
    /// Names with more parts are not all listed: see [`KeyPath::to_depth`].
    depth: Option<usize>,
    /// In the order of precedence.
    sources: Vec<KeySource>,
}

/// How a stored key gets its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Naming {
    AsStored,
    WithoutLeadingSlashes,
    WithoutEmptyParts,
}

impl KeyPath {
    /// Returns the path of one key.
    pub fn key(path: &str, dialect: PathDialect<'_>) -> KeyPath {
        KeyPath::new(spellings(path, dialect), false, dialect)
    }

    /// Returns the path of all keys below a folder, whether or not `path` ends in a slash.
    pub fn folder(path: &str, dialect: PathDialect<'_>) -> KeyPath {
        let spellings = match dialect {
            // Only confd's listings clean their argument.
            PathDialect::Confd { .. } => spellings(&collapse_slashes(path), dialect),
            PathDialect::Native | PathDialect::ConsulTemplate => spellings(path, dialect),
        };
        let with_slash = |mut path: String| {
            if !path.is_empty() && !path.ends_with('/') {
                path.push('/');
            }
            path
        };
        KeyPath::new(spellings.into_iter().map(with_slash).collect(), true, dialect)
    }

    fn new(spellings: Vec<String>, is_folder: bool, dialect: PathDialect<'_>) -> KeyPath {
        let naming = match dialect {
            PathDialect::Native => Naming::AsStored,
            PathDialect::ConsulTemplate => Naming::WithoutLeadingSlashes,
            PathDialect::Confd { .. } => Naming::WithoutEmptyParts,
        };
        let mut sources: Vec<KeySource> = Vec::new();
        for spelling in &spellings {
            let is_new = sources.iter().all(|source| source.text != *spelling);
            if is_new && is_folder {
                sources.push(KeySource::prefix(spelling));
            } else if is_new && !spelling.is_empty() {
                sources.push(KeySource::key(spelling));
            }
        }
        if naming == Naming::WithoutEmptyParts {
            sources.extend(spellings.iter().flat_map(|spelling| doubled_prefixes(spelling)));
        }
        let name = spellings.into_iter().next().unwrap_or_default();
        KeyPath { name, is_folder, naming, depth: None, sources }
    }

    /// Limits a folder to the names with at most `depth` parts. Of each stored folder that is
    /// deeper, only the first key is listed, and the others are not read.
    pub fn to_depth(self, depth: usize) -> KeyPath {
        KeyPath { depth: Some(depth), ..self }
    }

    /// Returns the spelling that messages show.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns everything that [`KeyPath::readable`] may ask for and [`KeyPath::list`] may read.
    pub fn watched(&self) -> Vec<KeySource> {
        let probe = (self.sources.len() > 1).then(KeySource::default_rule_probe);
        self.sources.iter().cloned().chain(probe).collect()
    }

    /// Drops the sources after the first key that exists: they cannot change the result.
    pub fn until_found(mut self, exists: impl Fn(&[u8]) -> bool) -> KeyPath {
        let is_found = |source: &KeySource| !source.is_prefix() && exists(source.text.as_bytes());
        if let Some(at) = self.sources.iter().position(is_found) {
            self.sources.truncate(at + 1);
        }
        self
    }

    /// Returns the path without the sources that policies deny. `holds` is called for every source.
    ///
    /// Policies usually grant one spelling, and that is enough. A denial is returned if no spelling
    /// is left, or if the first spelling is an exception to a rule for all keys: the others are
    /// then readable only by default, and a denied key would seem to be missing.
    pub fn readable<E>(
        &self,
        mut holds: impl FnMut(&KeySource) -> Result<(), E>,
        is_denied: impl Fn(&E) -> bool,
    ) -> Result<KeyPath, E> {
        let results: Vec<Result<(), E>> = self.sources.iter().map(&mut holds).collect();
        let mut sources = Vec::new();
        let mut first_denied = None;
        for (at, (source, result)) in self.sources.iter().zip(results).enumerate() {
            match result {
                Ok(()) => sources.push(source.clone()),
                Err(error) if !is_denied(&error) => return Err(error),
                Err(denial) if at == 0 => first_denied = Some(denial),
                Err(_) => {}
            }
        }
        if let Some(denial) = first_denied {
            if !sources.iter().any(|source| source.is_spelling) {
                return Err(denial);
            }
            match holds(&KeySource::default_rule_probe()) {
                Ok(()) => return Err(denial),
                Err(error) if !is_denied(&error) => return Err(error),
                Err(_) => {}
            }
        }
        Ok(KeyPath { name: self.name.clone(), sources, ..*self })
    }

    /// Resolves the path. `keys_in` returns the stored keys of a range in their order.
    pub fn list<'a, R, I>(&self, keys_in: impl Fn(&KeyRange) -> I) -> KeyListing<R>
    where
        R: Clone + 'a,
        I: Iterator<Item = (&'a Bytes, &'a R)>,
    {
        let mut listing = KeyListing::default();
        let mut found: Vec<NamedKey<R>> = Vec::new();
        for source in &self.sources {
            let mut keys = keys_in(&source.range);
            while let Some((key, row)) = keys.next() {
                listing.scanned += 1;
                let mut skipped = self.closer_prefix(key, source);
                if let (None, Some(name)) = (skipped, self.name_of(key, source)) {
                    let named = NamedKey { name, key: key.clone(), row: row.clone() };
                    if source.is_prefix() && key.ends_with(b"/") {
                        listing.folder_keys.push(named);
                    } else {
                        skipped = self.folder_below_depth(key, &named.name);
                        found.push(named);
                    }
                }
                if let Some(prefix) = skipped {
                    let Some(rest) = source.range.after_prefix(prefix) else { break };
                    keys = keys_in(&rest);
                }
            }
        }
        // The sort is stable, so equal names stay in the order of their sources.
        found.sort_by(|a, b| a.name.cmp(&b.name));
        for named in found {
            match listing.keys.last_mut() {
                Some(last) if last.name == named.name => {
                    // Within one source, `a//b` sorts before `a/b`.
                    let is_cleaner = self.naming == Naming::WithoutEmptyParts
                        && has_doubled_slash(&last.key)
                        && !has_doubled_slash(&named.key);
                    let loser = if is_cleaner { std::mem::replace(last, named) } else { named };
                    listing.shadowed.push(loser);
                }
                _ => listing.keys.push(named),
            }
        }
        if self.naming == Naming::WithoutLeadingSlashes {
            for named in &mut listing.keys {
                let slashes = named.name.iter().take_while(|byte| **byte == b'/').count();
                named.name = named.name.slice(slashes..);
            }
        }
        listing
    }

    /// Returns the prefix of another source, if the key is listed from there. Prefixes can contain
    /// each other, as "" does "/". A key belongs to the longest.
    fn closer_prefix(&self, key: &[u8], source: &KeySource) -> Option<&[u8]> {
        let prefixes = self.sources.iter().filter(|other| source.is_prefix() && other.is_prefix());
        let mut prefixes = prefixes.map(|other| other.text.as_bytes());
        prefixes.find(|prefix| prefix.len() > source.text.len() && key.starts_with(prefix))
    }

    /// Returns the stored folder at the maximum depth that contains the key, if the key is deeper.
    fn folder_below_depth<'k>(&self, key: &'k [u8], name: &[u8]) -> Option<&'k [u8]> {
        let is_slash = |byte: &u8| *byte == b'/';
        let leading = match self.naming {
            Naming::WithoutLeadingSlashes => name.iter().take_while(|byte| is_slash(byte)).count(),
            Naming::AsStored | Naming::WithoutEmptyParts => 0,
        };
        let depth = self.depth?;
        let rest = name.get(leading..)?.splitn(depth.checked_add(1)?, is_slash).nth(depth)?;
        let mut folder = key;
        // The key ends in the same parts, but may have more slashes between them than the name.
        for part in rest.rsplit(is_slash) {
            while self.naming == Naming::WithoutEmptyParts && !folder.ends_with(part) {
                folder = folder.strip_suffix(b"/")?;
            }
            folder = folder.strip_suffix(part)?.strip_suffix(b"/")?;
        }
        key.get(..=folder.len())
    }

    /// Returns the name of a key of a source, or `None` if the key is not listed from there.
    fn name_of(&self, key: &Bytes, source: &KeySource) -> Option<Bytes> {
        if !source.is_prefix() {
            return Some(Bytes::new());
        }
        if self.naming != Naming::WithoutEmptyParts {
            return key.get(source.text.len()..).map(|name| key.slice_ref(name));
        }
        let parts = key.split(|byte| *byte == b'/').filter(|part| !part.is_empty());
        let clean = parts.collect::<Vec<&[u8]>>().join(&b'/');
        let name = clean.strip_prefix(self.name.as_bytes())?;
        (self.is_folder || name.is_empty()).then(|| Bytes::copy_from_slice(name))
    }
}

/// Returns the spellings of a path in the order of precedence. Some may be equal.
fn spellings(path: &str, dialect: PathDialect<'_>) -> Vec<String> {
    let collapsed = collapse_slashes(path);
    let relative = collapsed.trim_start_matches('/').to_owned();
    match dialect {
        // `/` is the folder of etcd's keys. Its other spelling would hand over all keys.
        PathDialect::Native if relative.is_empty() => vec![path.to_owned(), collapsed],
        PathDialect::Native => vec![path.to_owned(), collapsed, relative],
        PathDialect::ConsulTemplate => {
            vec![path.strip_prefix('/').unwrap_or(path).to_owned(), relative, collapsed]
        }
        PathDialect::Confd { prefix } => {
            let prefix = collapse_slashes(prefix);
            let joined = format!("{}/{}", prefix.trim_matches('/'), path.trim_matches('/'));
            let joined = joined.trim_matches('/');
            vec![joined.to_owned(), format!("/{joined}")]
        }
    }
}

/// Returns the prefixes of the keys that differ from `path` by a doubled slash: `a//` and `a/b//`
/// for `a/b/c`. They are nearly always empty, so they cost less than a watch of the whole folder.
fn doubled_prefixes(path: &str) -> Vec<KeySource> {
    let folders = path.trim_end_matches('/').match_indices('/');
    let folders = folders.filter_map(|(at, _)| path.get(..at));
    let source = |folder: &str| KeySource::prefix(&format!("{folder}//"));
    folders.map(|folder| KeySource { is_spelling: false, ..source(folder) }).collect()
}

fn collapse_slashes(path: &str) -> String {
    let mut collapsed = String::with_capacity(path.len());
    for c in path.chars() {
        if c != '/' || !collapsed.ends_with('/') {
            collapsed.push(c);
        }
    }
    collapsed
}

fn has_doubled_slash(key: &[u8]) -> bool {
    key.windows(2).any(|pair| pair == b"//")
}

/// Returns a key's name as a variable that every shell accepts: `DB_HOST` for `db/host`.
pub fn shell_variable_name(name: &str) -> String {
    let valid = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    let name: String = name.chars().map(valid).collect();
    if name.is_empty() || name.starts_with(|c: char| c.is_ascii_digit()) {
        return format!("_{name}");
    }
    name
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::PathDialect::{Confd, ConsulTemplate, Native};
    use super::*;

    const CONFD: PathDialect<'static> = Confd { prefix: "" };

    /// Returns `name=key` for each key that a path has among the stored ones.
    fn listed(path: &KeyPath, stored: &[&'static str]) -> String {
        let stored: BTreeMap<Bytes, ()> =
            stored.iter().map(|key| (Bytes::from(*key), ())).collect();
        let listing = path.list(|range| stored.range::<[u8], _>(range.bounds()));
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        let rows = listing.keys.iter().map(|row| format!("{}={}", text(&row.name), text(&row.key)));
        rows.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_depth_skips_deeper_keys_and_loses_no_name_or_folder() {
        // All keys of up to eight of these bytes.
        let key = |len: u32, bits: u32| -> Bytes {
            (0..len).map(|at| if bits & (1_u32 << at) == 0 { b'a' } else { b'/' }).collect()
        };
        let stored: BTreeMap<Bytes, ()> =
            (1..=8).flat_map(|len| (0..1 << len).map(move |bits| (key(len, bits), ()))).collect();
        let list = |path: &KeyPath| path.list(|range| stored.range::<[u8], _>(range.bounds()));
        // The keys within the depth, and the names of the folders at it.
        let outline = |listing: KeyListing<()>, depth: usize| -> BTreeSet<_> {
            let entry = |found: NamedKey<()>| {
                let parts: Vec<&[u8]> = found.name.split(|byte| *byte == b'/').collect();
                let name = parts[..depth.min(parts.len())].join(&b'/');
                (name, (parts.len() <= depth).then_some(found.key))
            };
            listing.keys.into_iter().map(entry).collect()
        };
        for dialect in [Native, ConsulTemplate, CONFD] {
            for (path, depth) in [("/", 1), ("/", 2), ("a", 1), ("/a", 1), ("/a", 2)] {
                let path = KeyPath::folder(path, dialect);
                let all = list(&path);
                let limited = list(&path.clone().to_depth(depth));
                assert!(limited.scanned < all.scanned, "{path:?} {depth}");
                assert_eq!(outline(limited, depth), outline(all, depth), "{path:?} {depth}");
            }
        }
    }

    #[test]
    fn a_folder_below_the_depth_costs_one_key() {
        for count in [100, 1000] {
            let keys = (0..count).map(|n| format!("a/big/{n}")).chain(["a/x".to_owned()]);
            let stored: BTreeMap<Bytes, ()> = keys.map(|key| (key.into(), ())).collect();
            for dialect in [Native, ConsulTemplate, CONFD] {
                let path = KeyPath::folder("a", dialect).to_depth(1);
                let listing = path.list(|range| stored.range::<[u8], _>(range.bounds()));
                assert_eq!(listing.scanned, 2, "{dialect:?}");
            }
            // The root has two spellings, and one contains the other.
            let stored: BTreeMap<Bytes, ()> =
                (0..count).map(|n| (format!("/big/{n}").into(), ())).collect();
            let root = KeyPath::folder("/", ConsulTemplate).to_depth(1);
            assert_eq!(root.list(|range| stored.range::<[u8], _>(range.bounds())).scanned, 2);
        }
    }

    #[test]
    fn spellings_are_merged_by_name_and_the_first_wins() {
        let stored = ["a/both", "/a/both", "a/consul", "/a/etcd", "a/", "a/f/", "a", "ab/x"];
        for (dialect, path, expected) in [
            (Native, "a", "both=a/both consul=a/consul"),
            (Native, "/a", "both=/a/both consul=a/consul etcd=/a/etcd"),
            (ConsulTemplate, "a", "both=a/both consul=a/consul"),
            (ConsulTemplate, "/a", "both=a/both consul=a/consul etcd=/a/etcd"),
            (CONFD, "/a", "both=a/both consul=a/consul etcd=/a/etcd"),
            (Confd { prefix: "/a/" }, "/", "both=a/both consul=a/consul etcd=/a/etcd"),
        ] {
            let folder = KeyPath::folder(path, dialect);
            assert_eq!(listed(&folder, &stored), expected, "{dialect:?} {path}");
        }
    }

    #[test]
    fn the_root_lists_each_key_once() {
        assert_eq!(listed(&KeyPath::folder("/", Native), &["/a", "b"]), "a=/a");
        for dialect in [ConsulTemplate, CONFD] {
            assert_eq!(listed(&KeyPath::folder("/", dialect), &["/a", "b"]), "a=/a b=b");
        }
        assert_eq!(listed(&KeyPath::folder("", Native), &["/a", "b"]), "/a=/a b=b");
    }

    #[test]
    fn doubled_slashes_in_stored_keys_are_read_as_each_tool_reads_them() {
        let stored = ["/a//b/c", "/a/b//d", "/a/b/e//f", "/a/b/e/f", "/a//other"];
        let folder = |dialect| listed(&KeyPath::folder("/a/b", dialect), &stored);
        assert_eq!(folder(Native), "/d=/a/b//d e//f=/a/b/e//f e/f=/a/b/e/f");
        assert_eq!(folder(ConsulTemplate), "d=/a/b//d e//f=/a/b/e//f e/f=/a/b/e/f");
        assert_eq!(folder(CONFD), "c=/a//b/c d=/a/b//d e/f=/a/b/e/f");
        for (path, expected) in [
            ("/a/b/c", "=/a//b/c"),
            ("/a/b/d", "=/a/b//d"),
            ("/a/b/e/f", "=/a/b/e/f"),
            ("/a/b", ""),
        ] {
            assert_eq!(listed(&KeyPath::key(path, CONFD), &stored), expected, "{path}");
        }
    }

    #[test]
    fn one_granted_spelling_is_enough_but_an_explicit_denial_is_reported() {
        let path = KeyPath::folder("/app", CONFD);
        let stored = ["app/x", "/app/x"];
        // Rules are prefixes, and the last one that matches decides.
        let read = |rules: &[(&str, bool)]| {
            let holds = |source: &KeySource| {
                assert!(path.watched().contains(source), "{source:?}");
                match rules.iter().rfind(|(prefix, _)| source.text.starts_with(*prefix)) {
                    Some((_, true)) => Ok(()),
                    _ => Err(source.text.clone()),
                }
            };
            path.readable(holds, |_| true).map(|path| listed(&path, &stored))
        };
        let denied = Err("app/".to_owned());
        assert_eq!(read(&[("app/", true)]), Ok("x=app/x".to_owned()));
        assert_eq!(read(&[("/app/", true)]), Ok("x=/app/x".to_owned()));
        assert_eq!(read(&[("", true), ("/", false)]), Ok("x=app/x".to_owned()));
        assert_eq!(read(&[("", true), ("app/", false)]), denied);
        assert_eq!(read(&[("//", true)]), denied);
        assert_eq!(read(&[]), denied);
    }

    #[test]
    fn a_spelling_that_has_not_arrived_is_not_taken_for_empty() {
        let mut requested = Vec::new();
        let holds = |source: &KeySource| {
            requested.push(source.text.clone());
            if source.text == "/app/" { Err("pending") } else { Ok(()) }
        };
        assert_eq!(KeyPath::folder("/app", Native).readable(holds, |_| false), Err("pending"));
        assert_eq!(requested, ["/app/", "app/"]);
    }
}
