//! Compares the state before a restore with the one after it. Pure.
//!
//! Only content counts. Revisions and indexes differ even where a value was written back unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use remora_admin_api::{DataChanges, Names};
use remora_model::LeaseId;
use remora_state::{Key, KeyRow, QueryDef, State};

use super::credentials::token_label;
use super::upload::Transition;

/// The rows of one key before and after a restore, which differ.
pub(super) struct KeyChange {
    pub(super) before: Option<Arc<KeyRow>>,
    pub(super) after: Option<Arc<KeyRow>>,
}

pub(super) type KeyChanges = BTreeMap<Key, KeyChange>;

/// Returns the keys that a restore changes. With a prefix, it is a restore of keys alone. That spares
/// the keys of leases and sessions, because it restores neither, and their owners rely on them.
pub(super) fn keys(transition: &Transition, prefix: Option<&str>) -> KeyChanges {
    let Transition { before, after, backup } = transition;
    let is_owned = |row: &Arc<KeyRow>| row.lease != LeaseId::NONE || row.holder().is_some();
    let is_spared = |key: &Key| {
        prefix.is_some() && [&**before, backup].iter().any(|it| it.key(key).is_some_and(is_owned))
    };
    let changed = differing_keys(before, after, prefix).filter(|key| !is_spared(key));
    let change =
        |key| KeyChange { before: before.key(key).cloned(), after: after.key(key).cloned() };
    changed.map(|key| (key.clone(), change(key))).collect()
}

pub(super) fn differing_keys<'a>(
    one: &'a State,
    other: &'a State,
    prefix: Option<&'a str>,
) -> impl Iterator<Item = &'a Key> {
    let prefix = prefix.unwrap_or_default().as_bytes();
    let changed = one.keys_with_prefix(prefix).filter(|(key, row)| {
        other.key(key).is_none_or(|it| it.value != row.value || it.flags != row.flags)
    });
    let added = other.keys_with_prefix(prefix).filter(|(key, _)| one.key(key).is_none());
    changed.chain(added).map(|(key, _)| key)
}

/// Describes the keys that differ from the backup, and are not among the `changes`.
pub(super) fn kept_keys(
    transition: &Transition,
    prefix: Option<&str>,
    changes: &KeyChanges,
) -> Option<String> {
    let differing = differing_keys(&transition.before, &transition.backup, prefix);
    let kept = differing.filter(|key| !changes.contains_key(*key));
    let kept: Names = kept.map(|key| key_name(key)).collect();
    (kept.count > 0).then(|| format!("the keys of locks and leases: {kept}"))
}

/// Returns the name and the value of each setting of access control.
fn settings(state: &State) -> [(&'static str, &'static str); 4] {
    let word = |is_enabled| if is_enabled { "enabled" } else { "disabled" };
    let acl = state.acl();
    [
        ("ACLs", word(acl.enabled())),
        ("the default policy", if acl.enabled() { acl.switch().default.word() } else { "allow" }),
        ("the key list policy", word(acl.key_list_policy())),
        ("etcd's authentication", word(state.accounts().enabled())),
    ]
}

/// Describes the settings in which the cluster or its servers' config overrides the backup.
pub(super) fn kept_settings(transition: &Transition) -> impl Iterator<Item = String> {
    let pairs = settings(&transition.after).into_iter().zip(settings(&transition.backup));
    let overridden = pairs.filter(|(kept, saved)| kept != saved);
    overridden
        .map(|((name, kept), (_, saved))| format!("{name}: {kept}, but {saved} in the backup"))
}

/// Says so if the cluster keeps ACLs or users that differ from those of the backup.
pub(super) fn kept_access(transition: &Transition) -> Option<String> {
    let Transition { before, after, backup } = transition;
    // By content, because the rows that a restore has written have new indexes.
    let differs = access(before, backup)
        .iter()
        .any(|it| it.added.count + it.changed.count + it.removed.count > 0);
    let is_kept = differs && after.has_same_access(before);
    let text = "tokens, policies, roles and etcd's users: --with-access restores them too";
    is_kept.then(|| text.to_owned())
}

/// Names the backup's queries that are not restored, because they or their successors lend a token.
pub(super) fn kept_queries(transition: &Transition) -> Option<String> {
    let Transition { after, backup, .. } = transition;
    let kept = queries_missing_from(after, backup).filter(|def| {
        // One whose session has ended is lost for another reason.
        def.session.is_none_or(|session| after.session(session).is_some())
    });
    let kept: Names = kept.map(query_name).collect();
    (kept.count > 0)
        .then(|| format!("prepared queries with a token: {kept}; --with-access restores them too"))
}

/// Returns the queries of `other` that `state` lacks, or has with another definition.
pub(super) fn queries_missing_from<'a>(
    state: &'a State,
    other: &'a State,
) -> impl Iterator<Item = &'a QueryDef> {
    let defs = other.queries().map(|row| &row.def);
    defs.filter(|def| state.query(def.id).is_none_or(|row| row.def != **def))
}

pub(super) fn query_name(def: &QueryDef) -> String {
    if def.name.is_empty() { def.id.to_string() } else { def.name.clone() }
}

pub(super) fn key_name(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}

pub(super) fn count_keys(keys: &KeyChanges) -> DataChanges {
    let mut changes = DataChanges { kind: "keys".to_owned(), ..DataChanges::default() };
    for (key, change) in keys {
        let names = match (&change.before, &change.after) {
            (None, _) => &mut changes.added,
            (_, None) => &mut changes.removed,
            _ => &mut changes.changed,
        };
        names.push(|| key_name(key));
    }
    changes
}

/// Compares one table of two states. `rows` returns the ID, the name and the content of each row.
fn compare<'a, Id: Ord, Content: PartialEq, Rows: Iterator<Item = (Id, String, Content)>>(
    kind: &str,
    [before, after]: [&'a State; 2],
    rows: impl Fn(&'a State) -> Rows,
) -> DataChanges {
    let mut old: BTreeMap<_, _> = rows(before).map(|(id, name, it)| (id, (name, it))).collect();
    let mut changes = DataChanges { kind: kind.to_owned(), ..DataChanges::default() };
    for (id, name, content) in rows(after) {
        match old.remove(&id) {
            None => changes.added.push(|| name),
            Some((_, known)) if known != content => changes.changed.push(|| name),
            Some(_) => {}
        }
    }
    changes.removed = old.into_values().map(|(name, _)| name).collect();
    changes
}

pub(super) fn besides_keys(before: &State, after: &State) -> impl Iterator<Item = DataChanges> {
    catalog(before, after).into_iter().chain(access(before, after))
}

fn catalog(before: &State, after: &State) -> [DataChanges; 3] {
    let both = [before, after];
    [
        compare("services", both, |state| {
            state.service_names().filter_map(|name| {
                let rows =
                    state.instances(name.as_str()).map(|it| (&it.instance.node, &it.instance.def));
                let rows = Vec::from_iter(rows);
                (!rows.is_empty()).then(|| (name, name.as_str().to_owned(), rows))
            })
        }),
        compare("nodes", both, |state| {
            state.nodes().map(|(name, row)| (name, row.def.name.to_string(), &row.def))
        }),
        compare("prepared queries", both, |state| {
            state.queries().map(|row| (row.def.id, query_name(&row.def), &row.def))
        }),
    ]
}

fn access(before: &State, after: &State) -> [DataChanges; 7] {
    let both = [before, after];
    [
        compare("tokens", both, |state| {
            let tokens = state.acl().tokens();
            tokens.map(|it| (it.accessor, token_label(it), (it.digest, &it.links, &it.roles)))
        }),
        compare("policies", both, |state| {
            let policies = state.acl().policies();
            policies.map(|it| (it.id, it.name.to_string(), (&it.name, &it.text, &it.datacenters)))
        }),
        compare("roles", both, |state| {
            state.acl().roles().map(|it| (it.id, it.name.to_string(), (&it.name, &it.links)))
        }),
        compare("auth methods", both, |state| {
            let methods = state.acl().auth_methods();
            methods.methods().map(|method| {
                let rules = methods.rules().filter(|rule| rule.method == method.name);
                let rules = rules.map(|rule| (&rule.selector, rule.bind_type, &rule.bind_name));
                let content = (&method.config, method.token_ttl, Vec::from_iter(rules));
                (&method.name, method.name.to_string(), content)
            })
        }),
        compare("etcd users", both, |state| {
            let users = state.accounts().users();
            users.map(|(name, it)| (name, name.to_string(), (&it.roles, state.password(name))))
        }),
        compare("etcd roles", both, |state| {
            state.accounts().roles().map(|(name, role)| (name, name.to_string(), role))
        }),
        compare("access control", both, |state| {
            settings(state)
                .into_iter()
                .map(|(name, value)| (name, format!("{name}: {value}"), value))
        }),
    ]
}
