//! Compares the state before a restore with the one after it. Pure.
//!
//! Only content counts. Revisions and indexes differ even where a value was written back unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use remora_access::{ANONYMOUS, AclToken, MANAGEMENT};
use remora_admin_api::DataChanges;
use remora_model::LeaseId;
use remora_state::{Key, KeyRow, State};

/// The rows of one key before and after a restore, which differ.
pub(super) struct KeyChange {
    pub(super) before: Option<Arc<KeyRow>>,
    pub(super) after: Option<Arc<KeyRow>>,
}

pub(super) type KeyChanges = BTreeMap<Key, KeyChange>;

/// Returns the keys that a restore changes. With a prefix, it is a restore of keys alone. That spares
/// the keys of leases and sessions, because it restores neither, and their owners rely on them.
pub(super) fn keys(before: &State, after: &State, prefix: Option<&str>) -> KeyChanges {
    let start = prefix.unwrap_or_default().as_bytes();
    let is_spared = |row: &Arc<KeyRow>| {
        prefix.is_some() && (row.lease != LeaseId::NONE || row.holder().is_some())
    };
    let existing =
        before.keys_with_prefix(start).map(|(key, row)| (key, Some(row), after.key(key)));
    let added = after.keys_with_prefix(start).filter(|(key, _)| before.key(key).is_none());
    let pairs = existing.chain(added.map(|(key, row)| (key, None, Some(row))));
    let changes = pairs.filter(|(_, old, new)| {
        let content = |row: &Arc<KeyRow>| (row.value.clone(), row.flags);
        old.map(content) != new.map(content) && !old.iter().chain(new).any(|row| is_spared(row))
    });
    let change = |(key, old, new): (&Key, Option<&Arc<KeyRow>>, Option<&Arc<KeyRow>>)| {
        (key.clone(), KeyChange { before: old.cloned(), after: new.cloned() })
    };
    changes.map(change).collect()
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

pub(super) fn besides_keys(before: &State, after: &State) -> [DataChanges; 10] {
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
            state.queries().map(|row| {
                let name = if row.def.name.is_empty() {
                    row.def.id.to_string()
                } else {
                    row.def.name.clone()
                };
                (row.def.id, name, &row.def)
            })
        }),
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
            let acl = state.acl();
            let settings = [
                ("ACLs", acl.enabled()),
                ("default policy deny", acl.enabled() && acl.switch().default.word() == "deny"),
                ("key list policy", acl.key_list_policy()),
                ("etcd's authentication", state.accounts().enabled()),
            ];
            let enabled = settings.into_iter().filter(|(_, is_enabled)| *is_enabled);
            enabled.map(|(name, _)| (name, name.to_owned(), ()))
        }),
    ]
}

/// Returns the accessor, which commands take, and the description, which people recognize.
pub(super) fn token_label(token: &AclToken) -> String {
    match token.description.as_str() {
        "" => token.accessor.to_string(),
        description => format!("{} ({description:.80})", token.accessor),
    }
}

/// Returns the tokens whose secret is valid in `state`, and not in `other`.
pub(super) fn tokens_only_in<'a>(
    state: &'a State,
    other: &'a State,
) -> impl Iterator<Item = &'a Arc<AclToken>> {
    let is_valid = |state: &State, token: &AclToken| {
        let known = state.acl().token(token.accessor).filter(|it| it.digest == token.digest);
        known.is_some_and(|it| !state.acl().has_expired(it))
    };
    let tokens = state.acl().tokens().filter(|token| token.accessor != ANONYMOUS);
    tokens.filter(move |token| is_valid(state, token) && !is_valid(other, token))
}

pub(super) fn revived_credentials(before: &State, after: &State) -> Vec<String> {
    let tokens = tokens_only_in(after, before).map(|token| {
        let is_management = token.links.policies.contains(&MANAGEMENT);
        format!("{}token {}", if is_management { "management " } else { "" }, token_label(token))
    });
    let methods = after.acl().auth_methods().methods().filter_map(|method| {
        match before.acl().auth_methods().method(&method.name) {
            None => Some(format!("auth method {}", method.name)),
            Some(known) if known.config == method.config => None,
            Some(_) => Some(format!("the former keys and settings of auth method {}", method.name)),
        }
    });
    let users = after.accounts().users().filter_map(|(name, _)| {
        let has_old_password =
            after.password(name).is_some_and(|it| Some(it) != before.password(name));
        match before.accounts().user(name) {
            None => Some(format!("etcd user {name}")),
            Some(_) => has_old_password.then(|| format!("the former password of etcd user {name}")),
        }
    });
    tokens.chain(methods).chain(users).collect()
}
