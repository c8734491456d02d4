//! Finds the credentials that a restore revives, and those whose clients it denies something. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use remora_access::{ANONYMOUS, AclToken, Grants, MANAGEMENT, User};
use remora_admin_api::{AffectedClient, Names};
use remora_state::State;

use super::differences::{queries_missing_from, query_name};

/// What a token or user has, such as `policy web`, each with its content.
type Attachments = BTreeMap<String, Attachment>;

#[derive(Default, PartialEq)]
struct Attachment {
    /// The rules, if it is a policy.
    rules: String,
    /// All else that decides what it allows.
    scope: String,
}

/// Returns the accessor, which commands take, and the description, which people recognize.
pub(super) fn token_label(token: &AclToken) -> String {
    match token.description.as_str() {
        "" => token.accessor.to_string(),
        description => format!("{} ({description:.80})", token.accessor),
    }
}

fn valid_tokens(state: &State) -> impl Iterator<Item = &Arc<AclToken>> {
    state.acl().tokens().filter(|token| state.acl().enabled() && !state.acl().has_expired(token))
}

/// Returns the valid token of `state` that has the accessor and the secret of `token`.
fn counterpart<'a>(state: &'a State, token: &AclToken) -> Option<&'a Arc<AclToken>> {
    let known = state.acl().token(token.accessor).filter(|it| it.digest == token.digest);
    known.filter(|it| !state.acl().has_expired(it))
}

fn scoped(scope: String) -> Attachment {
    Attachment { scope, ..Attachment::default() }
}

fn attachments_of_token(state: &State, token: &AclToken) -> Attachments {
    let roles = token.roles.iter().filter_map(|id| state.acl().role(*id));
    let mut attachments = Attachments::new();
    for links in roles.map(|role| &role.links).chain([&token.links]) {
        for policy in links.policies.iter().filter_map(|id| state.acl().policy(*id)) {
            let attachment =
                Attachment { rules: policy.text.to_string(), scope: policy.datacenters.join(" ") };
            attachments.insert(format!("policy {}", policy.name), attachment);
        }
        for it in &links.services {
            attachments
                .insert(format!("service identity {}", it.name), scoped(it.datacenters.join(" ")));
        }
        for it in &links.nodes {
            attachments.insert(format!("node identity {}", it.name), scoped(it.datacenter.clone()));
        }
    }
    attachments
}

fn attachments_of_user(state: &State, user: &User) -> Attachments {
    let rules = |role: &str| scoped(format!("{:?}", state.accounts().role(role)));
    user.roles.iter().map(|role| (format!("role {role}"), rules(role))).collect()
}

/// A token or user that is valid before and after the restore, with its attachments at both times.
struct Survivor {
    /// Its own name, and that of its clients.
    names: (String, String),
    before: Attachments,
    after: Attachments,
}

fn survivors<'a>(before: &'a State, after: &'a State) -> impl Iterator<Item = Survivor> {
    let tokens = valid_tokens(before).filter_map(|token| {
        Some(Survivor {
            after: attachments_of_token(after, counterpart(after, token)?),
            before: attachments_of_token(before, token),
            names: (format!("token {}", token_label(token)), clients_of(before, token)),
        })
    });
    let users = before.accounts().users().filter_map(|(name, user)| {
        Some(Survivor {
            after: attachments_of_user(after, after.accounts().user(name)?),
            before: attachments_of_user(before, user),
            names: (format!("etcd user {name}"), format!("the clients of etcd user {name}")),
        })
    });
    tokens.chain(users)
}

/// The tokens of logins are too many to list, and nobody knows them by their accessors.
fn clients_of(state: &State, token: &AclToken) -> String {
    match state.acl().auth_methods().of_token(token.accessor) {
        _ if token.accessor == ANONYMOUS => WITHOUT_TOKEN.to_owned(),
        Some(method) => format!("clients that have logged in with auth method {method}"),
        None => format!("the clients with token {}", token_label(token)),
    }
}

const WITHOUT_TOKEN: &str = "clients without a token";

fn only_in(one: &Attachments, other: &Attachments) -> Names {
    one.keys().filter(|name| !other.contains_key(*name)).cloned().collect()
}

pub(super) fn revived(before: &State, after: &State) -> Vec<String> {
    let tokens = valid_tokens(after).filter(|it| it.accessor != ANONYMOUS);
    let tokens = tokens.filter(|token| counterpart(before, token).is_none()).map(|token| {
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
    let rules = after.acl().auth_methods().rules().filter(|rule| {
        let methods = before.acl().auth_methods();
        methods.method(&rule.method).is_some() && methods.rule(rule.id).is_none()
    });
    let rules =
        rules.map(|rule| format!("binding rule {} of auth method {}", rule.id, rule.method));
    let users = after.accounts().users().filter_map(|(name, _)| {
        let has_old_password =
            after.password(name).is_some_and(|it| Some(it) != before.password(name));
        match before.accounts().user(name) {
            None => Some(format!("etcd user {name}")),
            Some(_) => has_old_password.then(|| format!("the former password of etcd user {name}")),
        }
    });
    let attachments = survivors(before, after).filter_map(|it| {
        let regained = only_in(&it.after, &it.before);
        if regained.count > 0 {
            return Some(format!("{regained} of {}", it.names.0));
        }
        // A policy that it loses may deny something.
        let rules =
            |attachments: &Attachments| attachments.values().map(|it| it.rules.clone()).collect();
        let loses_policy = only_in(&it.before, &it.after).count > 0;
        let right =
            loses_policy.then(|| regained_right(&rules(&it.before), &rules(&it.after)))??;
        Some(format!("{right} of {}", it.names.0))
    });
    let policies = after.acl().policies().filter_map(|policy| {
        let current = before.acl().policy(policy.id).filter(|it| it.text != policy.text)?;
        let [current, restored] = [current, policy].map(|it| BTreeSet::from([it.text.to_string()]));
        Some(format!("{} in policy {}", regained_right(&current, &restored)?, policy.name))
    });
    let roles = after.accounts().roles().filter_map(|(name, role)| {
        let current = &before.accounts().role(name)?.permissions;
        let regains = role.permissions.iter().any(|it| !current.contains(it));
        regains.then(|| format!("former permissions of etcd role {name}"))
    });
    let queries = queries_missing_from(before, after)
        .filter(|def| after.acl().enabled() && !def.token.is_empty())
        .map(|def| format!("the token of prepared query {}", query_name(def)));
    let credentials = tokens.chain(methods).chain(rules).chain(queries).chain(users);
    credentials.chain(attachments).chain(policies).chain(roles).collect()
}

/// Describes one right that only the restored rules grant.
fn regained_right(current: &BTreeSet<String>, restored: &BTreeSet<String>) -> Option<String> {
    let [current, restored] = [current, restored].map(|it| Grants::in_remora(it, false));
    let names = Vec::from_iter(restored.names().chain(current.names()));
    restored.excess(&[current], names.into_iter())
}

/// Returns the clients whose credentials end or get other rights.
pub(super) fn affected(before: &State, after: &State) -> Vec<AffectedClient> {
    let mut affected = BTreeSet::new();
    if after.acl().denies_by_default() && !before.acl().denies_by_default()
        || after.accounts().enabled() && !before.accounts().enabled()
    {
        let effect = "are denied what no rule allows, and their lookups may be empty";
        affected.insert((WITHOUT_TOKEN.to_owned(), effect.to_owned()));
    }
    for token in valid_tokens(before).filter(|token| counterpart(after, token).is_none()) {
        if after.acl().enabled() {
            affected.insert((clients_of(before, token), "lose their token".to_owned()));
        }
    }
    for (name, _) in before.accounts().users() {
        if after.accounts().user(name).is_none() || after.password(name) != before.password(name) {
            affected
                .insert((format!("the clients of etcd user {name}"), "cannot log in".to_owned()));
        }
    }
    for Survivor { names: (_, clients), before, after } in survivors(before, after) {
        let changed =
            before.iter().filter(|(name, rules)| after.get(*name).is_some_and(|it| it != *rules));
        let changed: Names = changed.map(|(name, _)| name.clone()).collect();
        for (verb, names) in
            [("lose", only_in(&before, &after)), ("get the former rules of", changed)]
        {
            if names.count > 0 {
                affected.insert((clients.clone(), format!("{verb} {names}")));
            }
        }
    }
    affected.into_iter().map(|(client, effect)| AffectedClient { client, effect }).collect()
}
