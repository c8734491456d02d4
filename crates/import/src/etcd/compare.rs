//! Compares etcd and Remora through etcd's API, as their clients see them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use bytes::Bytes;
use prost::Message;

use remora_access::{Kind, Permission, ROOT};
use remora_client::{Call, Client};
use remora_etcd_proto as pb;
use remora_etcd_proto::KeyValue;
use remora_state::ImportSummary;
use remora_text::units::Unit;

use super::member::Member;
use super::snapshot::Snapshot;
use super::upload::convert_permission;
use crate::report::Report;

/// The size of the keys and values that one request is meant to read.
const PAGE_BYTES: usize = 2 * 1024 * 1024;
/// Maximum number of keys in one response.
const PAGE_KEYS: usize = 10_000;

const ONLY_IN_REMORA: &str = "only in Remora";
const CHANGED_LATER: &str =
    "changed in etcd after the snapshot: stop its clients, and import again with --force";

pub(super) enum Side<'a> {
    Etcd(&'a Member<'a>),
    Remora(&'a Client),
}

/// The right to read or to write a range of keys.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Right {
    key: Bytes,
    end: Bytes,
    is_write: bool,
}

/// What the comparison needs to know of the snapshot.
pub(super) struct Baseline {
    bounds: Vec<Bytes>,
    leases: BTreeSet<i64>,
    auth_status: (bool, u64),
}

impl Baseline {
    pub(super) fn of(snapshot: &Snapshot) -> Baseline {
        Baseline {
            bounds: page_bounds(snapshot.keys.iter().map(|(key, record)| (key, record.len))),
            leases: snapshot.leases.iter().map(|lease| lease.id).collect(),
            auth_status: (snapshot.auth_enabled, snapshot.auth_revision),
        }
    }
}

impl Side<'_> {
    async fn call<C: Call>(&self, request: &C) -> Result<C::Response> {
        match self {
            Side::Etcd(member) => member.call(request).await,
            Side::Remora(api) => Ok(api.call(request).await?),
        }
    }

    pub(super) async fn keys(
        &self,
        start: &Bytes,
        end: &Bytes,
        page: usize,
    ) -> Result<BTreeMap<Bytes, KeyValue>> {
        let mut keys = BTreeMap::new();
        let mut request = pb::RangeRequest {
            key: start.clone(),
            range_end: end.clone(),
            limit: page as i64,
            ..Default::default()
        };
        loop {
            let page = self.call(&request).await?;
            let next = page.kvs.last().map(|last| Bytes::from([&last.key[..], &[0]].concat()));
            keys.extend(page.kvs.into_iter().map(|entry| (entry.key.clone(), entry)));
            match next {
                Some(next) if page.more && next > request.key => request.key = next,
                _ => return Ok(keys),
            }
        }
    }

    pub(super) async fn leases(&self) -> Result<BTreeMap<i64, ()>> {
        let list = self.call(&pb::LeaseLeasesRequest {}).await?;
        Ok(list.leases.iter().map(|lease| (lease.id, ())).collect())
    }

    /// Returns the roles of each user.
    async fn users(&self) -> Result<BTreeMap<String, BTreeSet<String>>> {
        let mut users = BTreeMap::new();
        for name in self.call(&pb::AuthUserListRequest {}).await?.users {
            let user = self.call(&pb::AuthUserGetRequest { name: name.clone() }).await?;
            users.insert(name, user.roles.into_iter().collect());
        }
        Ok(users)
    }

    async fn roles(&self) -> Result<BTreeMap<String, BTreeSet<Right>>> {
        let mut roles = BTreeMap::new();
        for role in self.call(&pb::AuthRoleListRequest {}).await?.roles {
            // root may do everything, and etcd's releases list that in different ways.
            let permissions = if role == ROOT {
                Vec::new()
            } else {
                self.call(&pb::AuthRoleGetRequest { role: role.clone() }).await?.perm
            };
            roles.insert(role, rights(permissions));
        }
        Ok(roles)
    }
}

/// Returns the bounds of ranges that cover all possible keys and are about a page each. etcd counts
/// all keys of a range whatever the limit, so pages with an open end would take quadratic time.
fn page_bounds<'a>(keys: impl IntoIterator<Item = (&'a Bytes, usize)>) -> Vec<Bytes> {
    // As a start this is the first possible key, and as an end it means no end.
    let outermost = Bytes::from_static(&[0]);
    let mut bounds = vec![outermost.clone()];
    let mut size = 0;
    for (key, encoded_len) in keys {
        if size >= PAGE_BYTES {
            bounds.push(key.clone());
            size = 0;
        }
        size += encoded_len.max(PAGE_BYTES / PAGE_KEYS + 1);
    }
    bounds.push(outermost);
    bounds
}

/// Reports what has changed in etcd since the snapshot, and what is not the same on both sides.
pub(super) async fn compare(
    member: &Member<'_>,
    api: &Client,
    baseline: &Baseline,
    summary: &ImportSummary,
    report: &mut Report,
) -> Result<()> {
    let etcd = Side::Etcd(member);
    if summary.auth_enabled && !api.has_credentials() {
        report.omit_comparison(
            "Remora was not read for comparison: it now requires a login, and there is no --user. \
             A certificate does not log this command in: use a user with a password and the role root.",
        );
    } else {
        compare_sides(member, &Side::Remora(api), &baseline.bounds, summary, report).await?;
    }
    // These come last, so that they cover writes during the comparison too.
    let is_granted_later = |id: &i64| !baseline.leases.contains(id);
    for id in etcd.leases().await?.into_keys().filter(is_granted_later) {
        report.differ(lease_name(&id), CHANGED_LATER);
    }
    // Only this status reveals a new password. It costs a download from etcd 3.4.
    let has_users = !member.call(&pb::AuthUserListRequest {}).await?.users.is_empty();
    if has_users && member.auth_status().await? != baseline.auth_status {
        report.differ("users, passwords or roles", CHANGED_LATER);
    }
    let revision = member.revision().await?;
    if revision != summary.source_revision {
        report
            .differ(format!("revision {revision}, was {}", summary.source_revision), CHANGED_LATER);
    }
    Ok(())
}

async fn compare_sides(
    member: &Member<'_>,
    remora: &Side<'_>,
    bounds: &[Bytes],
    summary: &ImportSummary,
    report: &mut Report,
) -> Result<()> {
    let etcd = Side::Etcd(member);
    let leases = diff(&etcd.leases().await?, &remora.leases().await?, lease_name);
    let [users, roles] = diff_accounts(&etcd, remora).await?;
    let mut keys = Vec::new();
    let progress = member.console.progress("comparing", Unit::Bytes, None);
    for (start, end) in bounds.iter().zip(bounds.iter().skip(1)) {
        let page = etcd.keys(start, end, PAGE_KEYS).await?;
        progress(page.values().map(Message::encoded_len).sum());
        keys.extend(diff(&page, &remora.keys(start, end, PAGE_KEYS).await?, |key| {
            format!("key {}", key_name(key))
        }));
    }
    for (differences, counts) in [
        (keys, summary.keys),
        (leases, summary.leases),
        (users, summary.users),
        (roles, summary.roles),
    ] {
        // The cluster keeps its own data, which a repeated import does not count.
        let extra = differences.iter().filter(|(_, reason)| *reason == ONLY_IN_REMORA).count();
        let is_own = summary.repeated || extra as u64 <= counts.kept;
        for (name, reason) in differences {
            if reason != ONLY_IN_REMORA || !is_own {
                report.differ(name, reason);
            }
        }
    }
    Ok(())
}

/// Returns the users and the roles that differ, each with the reason.
pub(super) async fn diff_accounts(
    etcd: &Side<'_>,
    remora: &Side<'_>,
) -> Result<[Vec<(String, &'static str)>; 2]> {
    let etcd_roles = etcd.roles().await?;
    let roles = diff(&etcd_roles, &remora.roles().await?, |name| format!("role {name}"));
    let mut etcd_users = etcd.users().await?;
    for roles in etcd_users.values_mut() {
        roles.retain(|role| role == ROOT || etcd_roles.contains_key(role));
    }
    let users = diff(&etcd_users, &remora.users().await?, |name| format!("user {name}"));
    Ok([users, roles])
}

/// Returns what permissions allow. etcd also stores duplicates and empty ranges.
fn rights(permissions: Vec<pb::authpb::Permission>) -> BTreeSet<Right> {
    let mut rights = BTreeSet::new();
    for Permission { kind, mut range } in permissions.into_iter().filter_map(convert_permission) {
        if range.key.is_empty() && !range.end.is_empty() {
            range.key = Bytes::from_static(&[0]);
        }
        if range.key.is_empty() || range.is_empty() {
            continue;
        }
        let right = |is_write| Right { key: range.key.clone(), end: range.end.clone(), is_write };
        rights.extend((kind != Kind::Write).then(|| right(false)));
        rights.extend((kind != Kind::Read).then(|| right(true)));
    }
    rights
}

fn lease_name(id: &i64) -> String {
    format!("lease {id:016x}")
}

pub(super) fn key_name(key: &[u8]) -> String {
    str::from_utf8(key).map_or_else(|_| key.escape_ascii().to_string(), str::to_owned)
}

/// Returns the name of each entry that differs, and how it differs.
fn diff<K: Ord, V: PartialEq>(
    etcd: &BTreeMap<K, V>,
    remora: &BTreeMap<K, V>,
    name: impl Fn(&K) -> String,
) -> Vec<(String, &'static str)> {
    let changed = etcd.iter().filter_map(|(key, value)| match remora.get(key) {
        None => Some((name(key), "only in etcd")),
        Some(other) => (other != value).then(|| (name(key), "different in etcd and Remora")),
    });
    let added = remora.keys().filter(|key| !etcd.contains_key(key));
    changed.chain(added.map(|key| (name(key), ONLY_IN_REMORA))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_extra_and_changed_entries_are_differences() {
        let etcd = BTreeMap::from([("a", 1), ("b", 1), ("c", 1)]);
        let remora = BTreeMap::from([("b", 1), ("c", 2), ("d", 1)]);
        let expected =
            [("a", "only in etcd"), ("c", "different in etcd and Remora"), ("d", "only in Remora")];
        let expected = expected.map(|(name, reason)| (name.to_owned(), reason));
        assert_eq!(diff(&etcd, &remora, ToString::to_string), expected);
    }

    #[test]
    fn pages_cover_all_possible_keys() {
        let keys = ["a", "b", "c", "d", "e"].map(Bytes::from);
        assert_eq!(page_bounds([]), ["\0", "\0"]);
        assert_eq!(
            page_bounds(keys.iter().map(|key| (key, PAGE_BYTES / 2))),
            ["\0", "c", "e", "\0"]
        );
    }
}
