//! Decides about the items that only Remora has.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use remora_text::lists::and_more;

use super::super::items::{Item, Kind, Present};

/// Returns Remora's items that match none of those to copy.
pub(super) fn only_in_remora<'a>(items: &'a [Item], copied: &[Item]) -> Vec<&'a Item> {
    let present = Present::new(items);
    let matched = copied.iter().filter_map(|item| present.find(item));
    let matched: BTreeSet<_> = matched.map(|item| (item.kind, &item.id)).collect();
    let now = SystemTime::now();
    let is_extra = |item: &&Item| {
        let end = remora_consul::parse_rfc3339(item.text("ExpirationTime"));
        !matched.contains(&(item.kind, &item.id))
            && !item.is_builtin()
            && end.is_none_or(|end| end > now)
    };
    items.iter().filter(is_extra).collect()
}

/// Returns true if Remora has an item under Consul's random id, which only an import does.
pub(super) fn shows_earlier_import<'a>(
    present: &Present<'_>,
    copied: impl Iterator<Item = &'a Item>,
) -> bool {
    let mut random = copied.filter(|item| item.kind != Kind::Method && !item.is_anonymous());
    random.any(|item| present.find(item).is_some_and(|old| old.id == item.id))
}

/// Returns true if deleting the item would delete `token` or change its rights.
pub(super) fn supports(item: &Item, token: &Item, items: &[Item]) -> bool {
    match item.kind {
        Kind::Token => item.id == token.id,
        Kind::Method => item.id == token.text("AuthMethod"),
        Kind::Policy | Kind::Role => token.linked(items).iter().any(|it| std::ptr::eq(*it, item)),
        Kind::Rule | Kind::Query => false,
    }
}

/// Splits `gone` into what to delete and what a remaining item of `extra` links.
pub(super) fn split_linked<'a>(
    mut gone: Vec<&'a Item>,
    extra: &[&'a Item],
) -> (Vec<&'a Item>, Vec<&'a Item>) {
    // Holders come first, so that a role that stays keeps its policies.
    gone.sort_by_key(|item| std::cmp::Reverse(item.kind));
    let mut remaining: BTreeMap<_, _> = extra.iter().map(|it| ((it.kind, &it.id), *it)).collect();
    let mut deleted = Vec::new();
    let mut kept = Vec::new();
    for item in gone {
        if item.is_linkable() && remaining.values().any(|holder| holder.links(item)) {
            kept.push(item);
        } else {
            remaining.remove(&(item.kind, &item.id));
            deleted.push(item);
        }
    }
    (deleted, kept)
}

/// Returns the item's label with the tokens and roles that link it, or none if there are none.
pub(super) fn label_with_holders(item: &Item, items: &[Item]) -> Option<String> {
    if item.kind > Kind::Role {
        return None;
    }
    let mut holders = items.iter().filter(|holder| holder.links(item));
    let label = format!("{}, linked by {}", item.label(), holders.next()?.label());
    Some(and_more(label, holders.count()))
}
