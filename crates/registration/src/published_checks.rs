//! The form in which a check's definition is stored in the catalog.
//!
//! The catalog is replicated to every edge without policies, and is part of every backup. The
//! target of a check may contain credentials, which must not be readable in any of these places.
//!
//! * A check from the config file is published without its target, because the file still has it.
//! * A check that was registered by API must survive the loss of the agent's disk, so it is
//!   published with its target. If that has credentials, it is encrypted with the node's key. The
//!   ciphertext takes the place of the HTTP body or of the arguments, and an empty URL or program
//!   marks the check as encrypted.
//!
//! The servers derive each node's key from the cluster's certificate authority. An agent without a
//! disk can therefore fetch the same key again, and edges replicate the rows unchanged without
//! being able to read those of other nodes. Until the cluster supports `Feature::Rights`, nothing
//! is encrypted, because the agent could still be rolled back to a version that cannot decrypt.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use remora_identity::KeyRing;
use remora_model::{CheckDef, CheckKind, Source, Target};

use super::local_state::{Check, LocalState};

/// Returns the definition for the catalog. It changes only if the check's definition does.
pub(super) fn publish(local: &LocalState, check: &Check) -> CheckDef {
    let kind = &check.def.kind;
    let kind = match &local.key {
        _ if check.source != Source::Api => kind.without_target(),
        Some(key) if kind.has_credentials() => {
            key.get().and_then(|key| seal(key, kind)).unwrap_or_else(|| kind.without_target())
        }
        _ => kind.clone(),
    };
    CheckDef { kind, ..check.def.clone() }
}

/// Returns the definition that was published, if this agent can still tell.
pub(super) fn restore(local: &LocalState, published: &CheckDef) -> Option<CheckDef> {
    let Some(sealed) = ciphertext(&published.kind) else { return Some(published.clone()) };
    match local.key.as_ref().and_then(|key| open(key.get()?, sealed)) {
        Some(kind) => Some(CheckDef { kind, ..published.clone() }),
        // The key has not arrived, or the row is from the backup of another cluster.
        None => local.approved_checks.latest(&published.id).cloned(),
    }
}

fn seal(key: &KeyRing, kind: &CheckKind) -> Option<CheckKind> {
    let sealed =
        BASE64.encode(key.current().seal_deterministic(&postcard::to_vec(kind).ok()?).ok()?);
    let mut kind = kind.without_target();
    let CheckKind::Probe { target, .. } = &mut kind else { return None };
    match &mut **target {
        Target::Http(http) => http.body = sealed,
        Target::Exec { argv } => *argv = vec![String::new(), sealed],
        _ => return None,
    }
    Some(kind)
}

fn ciphertext(kind: &CheckKind) -> Option<&str> {
    let CheckKind::Probe { target, .. } = kind else { return None };
    match &**target {
        Target::Http(http) if http.url.is_empty() => Some(&http.body),
        Target::Exec { argv } if argv.first().is_none_or(String::is_empty) => {
            Some(argv.get(1).map_or("", String::as_str))
        }
        _ => None,
    }
}

fn open(key: &KeyRing, sealed: &str) -> Option<CheckKind> {
    postcard::from_bytes(&key.open(&BASE64.decode(sealed).ok()?)?).ok()
}
