//! Finds the names that have passed from one item to another in Consul.
//!
//! Remora's tokens link a policy or role by id. If another one were written over it because of its
//! name, they would lose what it denies.

use super::super::items::{Action, Item, Kind, Present};
use super::select::Selection;

/// Returns a refusal for each of Remora's items whose name now belongs to another item.
pub(super) fn refusals(items: &[Item], selection: &Selection) -> Vec<String> {
    let present = Present::new(items);
    let refusal = |item: &Item| {
        let old = present.namesake(item).filter(|old| old.id != item.id)?;
        let mut source = selection.copied.iter().chain(selection.left_out.iter().map(|it| &it.0));
        let is_renamed = source.any(|it| it.kind == old.kind && it.id == old.id);
        // If Remora has it under an id of its own, only the links show a rename.
        let loses_link = |holder: &Item| {
            !holder.links(item) && present.find(holder).is_some_and(|it| it.links(old))
        };
        let is_taken = is_renamed
            || present.action(item) != Action::Keep(old.id.clone())
                && selection.copied.iter().any(loses_link);
        is_taken.then(|| {
            format!(
                "give {} ({}) an unused name in Remora: in Consul, its name belongs to another {}",
                old.label(),
                old.id,
                old.kind.words().0
            )
        })
    };
    let is_named = |item: &&Item| matches!(item.kind, Kind::Policy | Kind::Role | Kind::Query);
    selection.copied.iter().filter(is_named).filter_map(refusal).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::select::Reason;
    use super::*;

    #[test]
    fn a_name_matches_only_an_item_that_no_other_one_claims() {
        for (kind, list) in [(Kind::Policy, "Policies"), (Kind::Role, "Roles")] {
            let item = |id: &str, name: &str| {
                Item::new(kind, json!({ "ID": id, "Name": name, "Description": id }))
            };
            let token = |name: &str| {
                Item::new(Kind::Token, json!({ "AccessorID": "t", list: [{ "Name": name }] }))
            };
            let items = [item("1", "a"), item("2", "b"), token("a")];
            for (case, copied, left_out, expected) in [
                ("renamed", vec![item("1", "c"), token("c")], None, 0),
                ("created again", vec![item("3", "a"), token("a")], None, 0),
                ("reused", vec![item("3", "A"), item("1", "c")], None, 1),
                ("swapped", vec![item("1", "b"), item("2", "a")], None, 2),
                ("left out", vec![item("3", "a")], Some(item("1", "c")), 1),
                ("other ids", vec![item("3", "a"), item("4", "c"), token("c")], None, 1),
            ] {
                let left_out = Vec::from_iter(left_out.map(|item| (item, Reason::Ineffective)));
                let found = refusals(&items, &Selection { copied, left_out, losses: Vec::new() });
                assert_eq!(found.len(), expected, "{case}: {found:?}");
            }
        }
    }
}
