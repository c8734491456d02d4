//! The size limits of nodes, instances and checks. Every way into the catalog checks them before
//! it proposes a change. Stored rows are never checked: earlier versions accepted larger ones.

use std::sync::Arc;

use super::SortedMap;
use super::{CheckDef, CheckKind, Meta, ServiceDef, Target, TlsTarget, given_meta, limits};

/// The key in the metadata of imported rows. It does not count, or full metadata could not be imported.
pub const IMPORT_MARK: &str = "remora-import";

/// A field is larger than its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{field} has {size} {unit}, at most {max} are allowed")]
pub struct LimitError {
    field: &'static str,
    size: usize,
    unit: &'static str,
    max: usize,
}

fn check_bytes(field: &'static str, size: usize, max: usize) -> Result<(), LimitError> {
    if size > max { Err(LimitError { field, size, unit: "bytes", max }) } else { Ok(()) }
}

fn check_entries(field: &'static str, size: usize, max: usize) -> Result<(), LimitError> {
    if size > max { Err(LimitError { field, size, unit: "entries", max }) } else { Ok(()) }
}

pub fn check_node(
    name: &str,
    address: &str,
    tagged_addresses: &SortedMap<Arc<str>>,
    meta: &Meta,
) -> Result<(), LimitError> {
    check_bytes("node name", name.len(), limits::NODE_NAME)?;
    check_bytes("node address", address.len(), limits::ADDRESS)?;
    check_tagged_addresses(tagged_addresses, |address| address.len())?;
    check_meta(meta)
}

pub fn check_service(def: &ServiceDef) -> Result<(), LimitError> {
    let tag_bytes = def.tags.iter().map(|tag| tag.len()).sum();
    check_bytes("service name", def.name.len(), limits::SERVICE_NAME)?;
    check_bytes("service id", def.id.len(), limits::SERVICE_NAME)?;
    check_bytes("service address", def.address.len(), limits::ADDRESS)?;
    check_entries("the list of tags", def.tags.len(), limits::TAGS)?;
    check_bytes("the list of tags", tag_bytes, limits::TAG_BYTES)?;
    check_tagged_addresses(&def.tagged_addresses, |tagged| tagged.address.len())?;
    check_meta(&def.meta)
}

pub fn check_health_check(def: &CheckDef) -> Result<(), LimitError> {
    check_bytes("check name", def.name.len(), limits::CHECK_NAME)?;
    check_bytes("check id", def.id.len(), limits::CHECK_NAME)?;
    check_bytes("the text of the check's notes", def.notes.len(), limits::CHECK_NOTES)?;
    check_bytes("check target", target_size(&def.kind), limits::CHECK_TARGET)
}

/// Checks the number of checks in one registration.
pub fn check_count(checks: usize) -> Result<(), LimitError> {
    check_entries("the list of checks", checks, limits::CATALOG_CHECKS)
}

pub fn check_meta(meta: &Meta) -> Result<(), LimitError> {
    let pairs = given_meta(meta).count() - usize::from(meta.contains_key(IMPORT_MARK));
    check_entries("meta", pairs, limits::META_PAIRS)?;
    let mut attributes: usize = meta.values().map(String::len).sum();
    for (key, value) in given_meta(meta) {
        attributes -= value.len();
        check_bytes("a key in meta", key.len(), limits::META_KEY)?;
        check_bytes("a value in meta", value.len(), limits::META_VALUE)?;
    }
    check_bytes("the text of ports, locality and socket path", attributes, limits::ATTRIBUTES)
}

fn check_tagged_addresses<T>(
    addresses: &SortedMap<T>,
    len: impl Fn(&T) -> usize,
) -> Result<(), LimitError> {
    check_entries("the list of tagged addresses", addresses.len(), limits::TAGGED_ADDRESSES)?;
    addresses.iter().try_for_each(|(name, address)| {
        check_bytes("the name of a tagged address", name.len(), limits::META_KEY)?;
        check_bytes("a tagged address", len(address), limits::ADDRESS)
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
        Target::PodReadiness { .. } => 0,
    }
}
