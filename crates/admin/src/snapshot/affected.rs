//! Finds the running apps and other clients that would notice a restore. Pure.
//!
//! An app is known by its agent: it uses the keys that the agent's files read, and presumably the
//! keys and services that the agent's policies allow. Other clients are known only by what they hold.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use remora_access::{Resource, parse_rules};
use remora_admin_api::{AffectedClient, KeyRead, Names, ReadScope};
use remora_model::{AclId, KeyRange, Member, NodeId, Role, Source};
use remora_state::{Key, State};

use super::differences::{KeyChanges, key_name};

/// The keys that an agent's files read, each with whether it is a prefix.
type Reads<'a> = BTreeSet<(&'a str, bool)>;

/// `after` supplies the rights after the restore, and `keys` its changes of keys.
pub(super) fn apps(
    before: &State,
    after: &State,
    keys: &KeyChanges,
    reads: &BTreeMap<NodeId, Vec<KeyRead>>,
) -> Vec<AffectedClient> {
    // The hosts of one app have the same services, policies and files.
    let mut apps = BTreeMap::<_, Names>::new();
    let mut silent = Names::default();
    // An unreachable agent counts too, because its app may still run.
    for member in before.members().filter(|member| !before.has_left(member)) {
        let own = reads.get(&member.id);
        if own.is_none() && !keys.is_empty() {
            silent.push(|| member.name.to_string());
        }
        let own = own.into_iter().flatten();
        let own: Reads<'_> = own.map(|it| (it.name.as_str(), it.scope != ReadScope::Key)).collect();
        let app = (app_name(before, member), before.policies_of(member.id).cloned(), own);
        apps.entry(app).or_default().push(|| member.name.to_string());
    }
    let mut affected = Vec::from_iter((silent.count > 0).then(|| AffectedClient {
        client: format!("the agents on {silent}"),
        effect: "have not reported which keys their files read, so they may be affected".to_owned(),
    }));
    for ((name, policies, reads), hosts) in &apps {
        let used = used_keys(before, keys, reads, policies.as_deref().unwrap_or_default());
        let (removed, changed): (Vec<_>, Vec<_>) =
            used.into_iter().partition(|key| keys[*key].after.is_none());
        let names = |keys: Vec<&Key>| keys.into_iter().map(|key| key_name(key)).collect::<Names>();
        let mut effects =
            vec![("loses the keys", names(removed)), ("gets other values of", names(changed))];
        effects.extend(policies.iter().flat_map(|it| changed_rights(before, after, it)));
        for (effect, names) in effects.into_iter().filter(|(_, names)| names.count > 0) {
            let client = format!("{name} on {hosts}");
            affected.push(AffectedClient { client, effect: format!("{effect} {names}") });
        }
    }
    affected
}

fn app_name(state: &State, member: &Member) -> String {
    let node = member.name.folded();
    let apps = state.instances_on_node(&node).filter(|it| it.source != Source::System);
    let names: BTreeSet<String> = apps.map(|it| it.def.name.to_string()).collect();
    if names.is_empty() { "the agent".to_owned() } else { Names::from_iter(names).to_string() }
}

/// Returns the changed keys that an agent's files read, or that its policies allow.
fn used_keys<'a>(
    state: &State,
    keys: &'a KeyChanges,
    reads: &Reads<'_>,
    policies: &[AclId],
) -> BTreeSet<&'a Key> {
    let with_prefix = |prefix: Vec<u8>| {
        let from = keys.range(Key::from(prefix.clone())..).map(|(key, _)| key);
        from.take_while(move |key| key.starts_with(&prefix))
    };
    let read = reads.iter().flat_map(|&(name, is_prefix)| {
        with_prefix(name.into()).take_while(move |key| is_prefix || key.len() == name.len())
    });
    let named = names_in_rules(state, policies, Resource::Key).into_iter().flat_map(with_prefix);
    read.chain(named.filter(|key| may_read(state, policies, key))).collect()
}

/// Returns the names and prefixes that policies mention. They can allow nothing outside those.
fn names_in_rules(state: &State, policies: &[AclId], resource: Resource) -> BTreeSet<Vec<u8>> {
    let rules = policies.iter().filter_map(|id| parse_rules(&state.acl().policy(*id)?.text).ok());
    rules.flat_map(|rules| Vec::from_iter(rules.edges(resource))).collect()
}

fn may_read(state: &State, policies: &[AclId], key: &Key) -> bool {
    state.acl().policies_read(policies, &KeyRange::one(key.clone()))
}

/// Returns which of an agent's policies change, and the services and keys that it can then no longer read.
fn changed_rights(
    before: &State,
    after: &State,
    policies: &Arc<[AclId]>,
) -> [(&'static str, Names); 3] {
    let [old, new] = [before, after].map(|it| it.acl().catalog_rights(policies, Role::Edge));
    // A service may have no instance at this moment.
    let named = names_in_rules(before, policies, Resource::Service).into_iter();
    let named = named.filter_map(|name| String::from_utf8(name).ok());
    let named = named.filter(|name| !name.is_empty() && !name.ends_with('\0'));
    let registered = before.service_names().map(|name| name.as_str().to_owned());
    let is_lost = |name: &String| old.service(name) && !new.service(name);
    let services: BTreeSet<String> = registered.chain(named).filter(is_lost).collect();

    let text = |state: &State, id: &AclId| state.acl().policy(*id).map(|it| it.text.clone());
    let changed = policies.iter().filter(|id| text(before, id) != text(after, id));
    let changed: Names =
        changed.filter_map(|id| Some(after.acl().policy(*id)?.name.to_string())).collect();
    let mut keys = BTreeSet::new();
    if changed.count > 0 {
        for prefix in names_in_rules(before, policies, Resource::Key) {
            let named = after.keys_with_prefix(&prefix).map(|(key, _)| key);
            let lost =
                named.filter(|it| may_read(before, policies, it) && !may_read(after, policies, it));
            keys.extend(lost.map(|key| key_name(key)));
        }
    }
    [
        ("gets the former rules of policy", changed),
        ("may no longer look up", services.into_iter().collect()),
        ("may no longer read", keys.into_iter().collect()),
    ]
}

/// Returns the clients that lose an instance, a session or the keys of a lease.
pub(super) fn other_clients(before: &State, after: &State) -> Vec<AffectedClient> {
    let instances = before.service_names().filter_map(|name| {
        let rows = before.instances(name.as_str()).map(|it| it.instance);
        let lost = rows.filter(|row| after.instance(&row.node, &row.def.id).is_none());
        let lost: Names = lost.map(|row| format!("{}/{}", row.node.as_str(), row.def.id)).collect();
        let client = format!("the callers of {}", name.as_str());
        (lost.count > 0).then(|| (client, format!("lose the instances {lost}")))
    });
    let sessions = before.sessions().filter(|it| after.session(it.def.id).is_none()).map(|it| {
        (format!("the client of session {} on {}", it.def.id, it.def.node), "loses it".to_owned())
    });
    let leases = before.leases().filter_map(|lease| {
        let keys = before.lease_keys(lease.id);
        let lost = keys.filter(|key| after.key(key).is_none_or(|row| row.lease != lease.id));
        let lost: Names = lost.map(|key| key_name(key)).collect();
        let client = format!("the client of lease {:x}", lease.id.0);
        (lost.count > 0).then(|| (client, format!("loses the keys {lost}")))
    });
    let all = instances.chain(sessions).chain(leases);
    all.map(|(client, effect)| AffectedClient { client, effect }).collect()
}
