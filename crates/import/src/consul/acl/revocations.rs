//! Keeps an import from undoing what was revoked in Remora, by a deletion or by an edit.
//!
//! Both are recognized by the record of earlier imports, so neither affects a first import or an item
//! that is new in Consul.

use remora_access::Grants;

use super::super::items::{Action, Item, Kind, Present};
use super::super::origins::Origins;
use super::gains::{self, Policies, Texts};

/// What was done in Remora that an import must not undo.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Revocation {
    Deleted,
    Edited,
    EditedQuery,
}

impl Revocation {
    pub(super) fn message(self) -> &'static str {
        match self {
            Revocation::Deleted => {
                "it was revoked in Remora, or a restore has removed it: delete it in Consul too, or \
                 create it again in Remora. No import makes it valid again"
            }
            Revocation::Edited => {
                "it was changed in Remora, and Consul's version could undo a revocation: change one \
                 of them so that both are equal"
            }
            Revocation::EditedQuery => {
                "it was changed in Remora, and Consul's token could undo a revocation: --force \
                 --with-access writes Consul's version"
            }
        }
    }
}

/// Returns why Consul's item must not be written. `items` are Remora's, and `present` is their index.
pub(super) fn find(
    item: &Item,
    present: &Present<'_>,
    items: &[Item],
    copied: &[Item],
    origins: &Origins,
    allows: bool,
) -> Option<Revocation> {
    if origins.is_revoked(item, present) {
        return Some(Revocation::Deleted);
    }
    if !origins.is_edited(item, present) {
        return None;
    }
    let action = present.action(item);
    if item.kind == Kind::Query {
        // Queries with different tokens look equal.
        let may_differ = !matches!(action, Action::Keep(_)) || origins.has_changed(item);
        return may_differ.then_some(Revocation::EditedQuery);
    }
    let may_undo_edit = match action {
        Action::Keep(_) | Action::Create => false,
        Action::Update(_) if origins.is_only_described(item, present) => false,
        Action::Update(_) | Action::Fill => !gains::narrows(item, present, items, copied, allows),
        // Whatever its rules, it may have a secret that was replaced.
        Action::Replace(_) => true,
    };
    may_undo_edit.then_some(Revocation::Edited)
}

/// The policies and roles that were deleted in Remora, and that Consul's items may still link.
///
/// Remora rejects a link that leads nowhere, so the holders are copied without it. Otherwise, no later
/// change of them would arrive, not even one that takes a right away.
pub(super) struct Deletions<'a> {
    deleted: Vec<&'a Item>,
    in_consul: Bindings<'a>,
    after_import: Bindings<'a>,
    in_remora: Bindings<'a>,
    present: Present<'a>,
    origins: &'a Origins,
    allows: bool,
}

impl<'a> Deletions<'a> {
    /// `source` has Consul's items, and `items` Remora's. `allows` is Remora's default policy.
    pub(super) fn new(
        source: &'a [Item],
        items: &'a [Item],
        origins: &'a Origins,
        allows: bool,
    ) -> Deletions<'a> {
        let present = Present::new(items);
        let all: Vec<&Item> = items.iter().filter(|item| item.is_builtin()).chain(source).collect();
        let (mut deleted, remaining): (Vec<&Item>, Vec<&Item>) =
            all.iter().copied().partition(|item| origins.is_revoked(item, &present));
        deleted.retain(|item| item.is_linkable());
        Deletions {
            deleted,
            in_consul: Bindings::new(all),
            after_import: Bindings::new(remaining),
            in_remora: Bindings::new(items.iter().collect()),
            present,
            origins,
            allows,
        }
    }

    /// Returns Consul's item without its links to the deleted ones.
    pub(super) fn unlink(&self, item: &Item) -> Item {
        let mut item = item.clone();
        for deleted in &self.deleted {
            item.unlink(deleted);
        }
        item
    }

    /// Returns why a token or auth method cannot be copied without the deleted items, which may deny
    /// something. A right that it already has in Remora is no gain: the operator has granted that.
    pub(super) fn find_gain(&self, item: &Item) -> Option<String> {
        if self.deleted.is_empty() || self.origins.is_revoked(item, &self.present) {
            return None;
        }
        let texts = self.after_import.texts(item);
        let mut bounds = vec![self.in_consul.texts(item)];
        bounds.extend(self.present.find(item).map(|old| self.in_remora.texts(old)));
        if bounds.contains(&texts) {
            return None;
        }
        let grants = Grants::in_remora(&texts, self.allows);
        let bounds: Vec<_> =
            bounds.iter().map(|texts| Grants::in_remora(texts, self.allows)).collect();
        let right =
            grants.excess(&bounds, bounds.iter().chain([&grants]).flat_map(Grants::names))?;
        Some(format!("it would gain {right} without a policy or role that was deleted in Remora"))
    }
}

/// The policies, roles and binding rules of one side.
struct Bindings<'a> {
    policies: Policies<'a>,
    rules: Vec<&'a Item>,
}

impl<'a> Bindings<'a> {
    fn new(mut items: Vec<&'a Item>) -> Bindings<'a> {
        let policies = Policies::new(items.iter().copied());
        items.retain(|item| item.kind == Kind::Rule);
        Bindings { policies, rules: items }
    }

    /// Returns the rules of a token, or those of a login that matches all binding rules of a method.
    fn texts(&self, holder: &Item) -> Texts {
        if holder.kind != Kind::Method {
            return self.policies.of(holder);
        }
        let rules = self.rules.iter().filter(|rule| rule.text("AuthMethod") == holder.id);
        rules.flat_map(|rule| self.policies.of(rule)).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const ALL: &str = r#"key_prefix "" { policy = "read" }"#;
    const APP: &str = r#"key_prefix "app/" { policy = "read" }"#;
    const ONE: &str = r#"key "app/a" { policy = "read" }"#;
    const GUARD: &str = r#"key "secret" { policy = "deny" }"#;

    fn policy(name: &str, rules: &str) -> Item {
        Item::new(Kind::Policy, json!({ "ID": format!("id-{name}"), "Name": name, "Rules": rules }))
    }

    fn token(id: &str, policies: &[&str]) -> Item {
        let link = |name: &&str| json!({ "ID": format!("id-{name}"), "Name": name });
        let links: Value = policies.iter().map(link).collect();
        Item::new(Kind::Token, json!({ "AccessorID": id, "SecretID": id, "Policies": links }))
    }

    fn edited(mut item: Item) -> Item {
        item.modified = 7;
        item
    }

    fn imported(items: &[Item]) -> Origins {
        let mut origins = Origins::default();
        for item in items {
            origins.set_counterpart(item, &item.id, item.modified);
            origins.set_current(item);
        }
        origins
    }

    fn verdict(item: &Item, items: &[Item], origins: &Origins) -> Option<Revocation> {
        find(item, &Present::new(items), items, std::slice::from_ref(item), origins, false)
    }

    #[test]
    fn whatever_grants_rights_stays_deleted() {
        for kind in Kind::ACLS.into_iter().chain([Kind::Query]) {
            let fields = json!({ "ID": "1", "AccessorID": "1", "Name": "a", "Token": "secret" });
            let items = [Item::new(kind, fields)];
            let (item, mut origins) = (&items[0], imported(&items));
            assert_eq!(verdict(item, &[], &origins), Some(Revocation::Deleted), "{kind:?}");
            assert_eq!(verdict(item, &items, &origins), None, "{kind:?} exists");
            assert_eq!(verdict(item, &[], &Origins::default()), None, "{kind:?} is new");
            origins.set_withdrawn(item);
            assert_eq!(verdict(item, &[], &origins), None, "the import has deleted {kind:?}");
        }
        let queries = [Item::new(Kind::Query, json!({ "ID": "1", "Name": "without a token" }))];
        assert_eq!(verdict(&queries[0], &[], &imported(&queries)), None);
    }

    #[test]
    fn a_rename_is_no_deletion_if_remora_has_its_own_id() {
        let item =
            |id: &str, name: &str| Item::new(Kind::Policy, json!({ "ID": id, "Name": name }));
        let (renamed, own) = (item("consul", "new"), [item("remora", "old")]);
        let mut origins = imported(&[item("consul", "old")]);
        origins.set_counterpart(&renamed, "remora", 0);
        assert_eq!(verdict(&renamed, &own, &origins), None);
        assert_eq!(verdict(&renamed, &[], &origins), Some(Revocation::Deleted));
        origins.set_withdrawn(&own[0]);
        assert_eq!(verdict(&renamed, &[], &origins), None);
    }

    #[test]
    fn an_edit_in_remora_is_overwritten_only_by_a_version_that_grants_no_more() {
        let mut origins = imported(&[policy("p", ALL), token("t", &["p"])]);
        for (source, own, expected) in [
            (ALL, edited(policy("p", APP)), Some(Revocation::Edited)),
            (APP, edited(policy("p", APP)), None),
            (ONE, edited(policy("p", APP)), None),
            (ALL, policy("p", APP), None),
        ] {
            assert_eq!(verdict(&policy("p", source), &[own], &origins), expected, "{source}");
        }
        let items = [edited(policy("p", APP)), edited(token("t", &[]))];
        assert_eq!(verdict(&token("t", &["p"]), &items, &origins), Some(Revocation::Edited));
        let mut rotated = edited(token("t", &[]));
        rotated.body.insert("SecretID".to_owned(), "new".into());
        assert_eq!(verdict(&token("t", &[]), &[rotated], &origins), Some(Revocation::Edited));
        assert_eq!(verdict(&policy("p", ALL), &items, &Origins::default()), None, "a first import");
        origins.set_counterpart(&items[0], &items[0].id, items[0].modified);
        assert_eq!(verdict(&policy("p", ALL), &items, &origins), None, "an import's own update");
    }

    #[test]
    fn with_a_record_without_counterparts_any_difference_may_be_an_edit() {
        let mut origins = Origins::default();
        origins.set_current(&policy("p", APP));
        for (source, own, expected) in [
            (APP, ONE, Some(Revocation::Edited)),
            (ALL, ONE, Some(Revocation::Edited)),
            (ONE, APP, None),
        ] {
            assert_eq!(verdict(&policy("p", source), &[policy("p", own)], &origins), expected);
        }
    }

    #[test]
    fn a_new_description_holds_up_no_change_in_consul() {
        let policies = [policy("all", ALL), policy("app", APP)];
        let origins = imported(&[token("t", &["app"])]);
        let mut described = edited(token("t", &["app"]));
        described.body.insert("Description".to_owned(), "new".into());
        let items = [policies.as_slice(), &[described]].concat();
        let mut changed = token("t", &["all"]);
        changed.body.insert("Description".to_owned(), "other".into());
        assert_eq!(verdict(&changed, &items, &origins), None);
    }

    #[test]
    fn a_query_that_was_edited_does_not_get_consuls_token_back() {
        let query = |name: &str, token: &str| {
            let fields = json!({ "ID": "1", "Name": name, "Token": token, "ModifyIndex": 1 });
            Item::new(Kind::Query, fields)
        };
        let origins = imported(&[query("q", "secret")]);
        for (source, own, expected) in [
            (query("q", "secret"), edited(query("q", "")), Some(Revocation::EditedQuery)),
            (
                query("q", "secret"),
                edited(query("renamed", "narrow")),
                Some(Revocation::EditedQuery),
            ),
            (
                query("renamed", "secret"),
                edited(query("q", "narrow")),
                Some(Revocation::EditedQuery),
            ),
            (query("q", "rotated"), edited(query("q", "narrow")), Some(Revocation::EditedQuery)),
            (query("q", "secret"), edited(query("q", "narrow")), None),
            (query("renamed", "secret"), query("q", "secret"), None),
            (query("q", ""), edited(query("q", "narrow")), None),
        ] {
            assert_eq!(verdict(&source, &[own], &origins), expected, "{:?}", source.body);
        }
        let without_token = [query("q", "")];
        assert_eq!(verdict(&query("q", "first"), &without_token, &imported(&without_token)), None);
    }

    #[test]
    fn a_holder_is_copied_without_a_deleted_policy_and_counts_as_unchanged() {
        let source = [policy("all", ALL), policy("app", APP), token("t", &["all", "app"])];
        let items = [policy("app", APP), token("t", &["app"])];
        let origins = imported(&source);
        let deletions = Deletions::new(&source, &items, &origins, false);
        let copy = deletions.unlink(&source[2]);
        assert_eq!(copy.body, items[1].body);
        assert!(origins.is_current(&copy));
        assert_eq!(deletions.find_gain(&source[2]), None);
    }

    #[test]
    fn a_deleted_denial_gives_no_right_to_a_new_token_or_login() {
        let rule = |name: &str| {
            let fields =
                json!({ "ID": name, "AuthMethod": "m", "BindType": "policy", "BindName": name });
            Item::new(Kind::Rule, fields)
        };
        let mut source =
            vec![policy("all", ALL), policy("guard", GUARD), token("old", &["all", "guard"])];
        let origins = imported(&source);
        let method = Item::new(Kind::Method, json!({ "Name": "m" }));
        source.extend([token("new", &["all", "guard"]), method, rule("all"), rule("guard")]);
        let items = [policy("all", ALL), token("old", &["all"])];
        let deletions = Deletions::new(&source, &items, &origins, false);
        let gains = [2, 3, 4].map(|nth| deletions.find_gain(&source[nth]).is_some());
        assert_eq!(gains, [false, true, true]);
    }
}
