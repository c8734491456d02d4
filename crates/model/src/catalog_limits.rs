//! The size limits of nodes, instances and checks. Every way into the catalog checks them before
//! it proposes a change. Stored rows are never checked: earlier versions accepted larger ones.

use super::SortedMap;
use super::{CheckDef, CheckKind, Meta, ServiceDef, Target, TlsTarget, given_meta, limits};

/// The key in the metadata of imported rows. It does not count, or full metadata could not be imported.
pub const IMPORT_MARK: &str = "remora-import";

const BYTES: &str = "bytes";
const ENTRIES: &str = "entries";

/// A field is larger than its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{field} has {size} {unit}, at most {max} are allowed")]
pub struct LimitError {
    field: &'static str,
    size: usize,
    unit: &'static str,
    max: usize,
}

/// A field, its size, the unit of that, and its limit.
type Size = (&'static str, usize, &'static str, usize);

fn check_sizes(sizes: impl IntoIterator<Item = Size>) -> Result<(), LimitError> {
    match sizes.into_iter().find(|(_, size, _, max)| size > max) {
        Some((field, size, unit, max)) => Err(LimitError { field, size, unit, max }),
        None => Ok(()),
    }
}

pub fn check_node(
    name: &str,
    address: &str,
    tagged_addresses: &SortedMap<String>,
    meta: &Meta,
) -> Result<(), LimitError> {
    check_sizes([
        ("node name", name.len(), BYTES, limits::NODE_NAME),
        ("node address", address.len(), BYTES, limits::ADDRESS),
    ])?;
    check_tagged_addresses(tagged_addresses, String::len)?;
    check_meta(meta)
}

pub fn check_service(def: &ServiceDef) -> Result<(), LimitError> {
    let tag_bytes = def.tags.iter().map(|tag| tag.len()).sum();
    check_sizes([
        ("service name", def.name.len(), BYTES, limits::SERVICE_NAME),
        ("service id", def.id.len(), BYTES, limits::SERVICE_NAME),
        ("service address", def.address.len(), BYTES, limits::ADDRESS),
        ("the list of tags", def.tags.len(), ENTRIES, limits::TAGS),
        ("the list of tags", tag_bytes, BYTES, limits::TAG_BYTES),
    ])?;
    check_tagged_addresses(&def.tagged_addresses, |tagged| tagged.address.len())?;
    check_meta(&def.meta)
}

pub fn check_health_check(def: &CheckDef) -> Result<(), LimitError> {
    check_sizes([
        ("check name", def.name.len(), BYTES, limits::CHECK_NAME),
        ("check id", def.id.len(), BYTES, limits::CHECK_NAME),
        ("the text of the check's notes", def.notes.len(), BYTES, limits::CHECK_NOTES),
        ("check target", target_size(&def.kind), BYTES, limits::CHECK_TARGET),
    ])
}

/// Checks the number of checks in one registration.
pub fn check_count(checks: usize) -> Result<(), LimitError> {
    check_sizes([("the list of checks", checks, ENTRIES, limits::CATALOG_CHECKS)])
}

pub fn check_meta(meta: &Meta) -> Result<(), LimitError> {
    let pairs = given_meta(meta).count() - usize::from(meta.contains_key(IMPORT_MARK));
    check_sizes([("meta", pairs, ENTRIES, limits::META_PAIRS)])?;
    let mut attributes: usize = meta.values().map(String::len).sum();
    for (key, value) in given_meta(meta) {
        attributes -= value.len();
        check_sizes([
            ("a key in meta", key.len(), BYTES, limits::META_KEY),
            ("a value in meta", value.len(), BYTES, limits::META_VALUE),
        ])?;
    }
    check_sizes([(
        "the text of ports, locality and socket path",
        attributes,
        BYTES,
        limits::ATTRIBUTES,
    )])
}

fn check_tagged_addresses<T>(
    addresses: &SortedMap<T>,
    len: impl Fn(&T) -> usize,
) -> Result<(), LimitError> {
    check_sizes([(
        "the list of tagged addresses",
        addresses.len(),
        ENTRIES,
        limits::TAGGED_ADDRESSES,
    )])?;
    addresses.iter().try_for_each(|(name, address)| {
        check_sizes([
            ("the name of a tagged address", name.len(), BYTES, limits::META_KEY),
            ("a tagged address", len(address), BYTES, limits::ADDRESS),
        ])
    })
}

/// Returns the length of all strings of a target. Each item of a list counts one byte more, so that
/// empty ones are limited too.
fn target_size(kind: &CheckKind) -> usize {
    let list = |items: &[String]| items.iter().map(|item| item.len() + 1).sum::<usize>();
    let server_name = |tls: Option<&TlsTarget>| {
        tls.and_then(|tls| tls.server_name.as_ref()).map_or(0, String::len)
    };
    let target = match kind {
        CheckKind::Probe { target, .. } => &**target,
        CheckKind::Alias { node, service } | CheckKind::RestrictedAlias { node, service, .. } => {
            return node.iter().chain(service).map(|name| name.len()).sum();
        }
        CheckKind::Session { name } => return name.len(),
        CheckKind::Ttl { .. }
        | CheckKind::Presence
        | CheckKind::Static
        | CheckKind::Maintenance => return 0,
    };
    match target {
        Target::Http(http) => {
            let headers = http.headers.iter().map(|(name, values)| name.len() + list(values));
            let request = http.method.len() + http.url.len() + http.body.len();
            request + headers.sum::<usize>() + server_name(Some(&http.tls))
        }
        Target::Tcp { address, tls } | Target::H2Ping { address, tls } => {
            address.len() + server_name(tls.as_ref())
        }
        Target::Udp { address } => address.len(),
        Target::Grpc { address, service, tls } => {
            address.len() + service.len() + server_name(tls.as_ref())
        }
        Target::Exec { argv } => list(argv),
    }
}
