//! Finds the tokens that would gain a right, by evaluating their rules before and after.

use std::collections::{BTreeMap, BTreeSet};

use remora_access::{Grants, Resource, Template};

use super::super::items::{Action, Item, Kind, Present, text_at};
use super::logins::may_bind;

const CASE: &str =
    "Remora ignores case in the names of nodes and services, and has the rule `backup`";

/// The texts of all rules of a token.
pub(super) type Texts = BTreeSet<String>;

/// Policies and roles, by name and by id.
#[derive(Clone)]
pub(super) struct Policies<'a>(BTreeMap<(Kind, &'a str), &'a Item>);

impl<'a> Policies<'a> {
    pub(super) fn new(items: impl IntoIterator<Item = &'a Item>) -> Policies<'a> {
        let linkable = items.into_iter().filter(|item| item.is_linkable());
        Policies(
            linkable
                .flat_map(|item| [item.text("Name"), &item.id].map(|key| ((item.kind, key), item)))
                .collect(),
        )
    }

    /// Returns the roles or policies that a binding rule can give to a login.
    pub(super) fn bound_by(&self, rule: &Item) -> Vec<&'a Item> {
        let by_name = self.0.iter().filter(|((_, key), item)| *key != item.id);
        by_name.filter(|((kind, name), _)| may_bind(rule, *kind, name)).map(|(_, it)| *it).collect()
    }

    /// Returns the rules of a token, role or policy. A binding rule has those of all that it can link.
    pub(super) fn of(&self, holder: &Item) -> Texts {
        let mut texts = match holder.kind {
            Kind::Policy => Texts::from([holder.text("Rules").to_owned()]),
            Kind::Rule => self.bound_by(holder).into_iter().flat_map(|it| self.of(it)).collect(),
            _ => self.linked(holder, "Policies", Kind::Policy).flat_map(|it| self.of(it)).collect(),
        };
        texts.extend(self.linked(holder, "Roles", Kind::Role).flat_map(|role| self.of(role)));
        for (list, fixed, variable) in [
            ("ServiceIdentities", Some("builtin/service"), "/ServiceName"),
            ("NodeIdentities", Some("builtin/node"), "/NodeName"),
            ("TemplatedPolicies", None, "/TemplateVariables/name"),
        ] {
            for link in holder.list(list) {
                let template = Template::named(fixed.unwrap_or(text_at(link, "/TemplateName")));
                texts.extend(template.map(|template| template.text(text_at(link, variable))));
            }
        }
        texts
    }

    fn linked<'b>(
        &'b self,
        holder: &'b Item,
        list: &str,
        kind: Kind,
    ) -> impl Iterator<Item = &'b Item> {
        let keys = holder
            .list(list)
            .iter()
            .flat_map(|link| [text_at(link, "/Name"), text_at(link, "/ID")]);
        keys.filter_map(move |key| self.0.get(&(kind, key)).copied())
    }
}

/// Evaluates rules as Consul and as Remora do.
pub(super) struct Translation<'a> {
    /// The names in both catalogs.
    pub(super) names: &'a BTreeSet<(Resource, Vec<u8>)>,
    /// The default policy of Consul, then of Remora.
    pub(super) allows: [bool; 2],
}

impl Translation<'_> {
    /// Returns a right that the rules grant only in Remora, and one that they grant only in Consul,
    /// each with the cause.
    pub(super) fn compare(&self, texts: &Texts) -> [Option<String>; 2] {
        let source = [Grants::in_consul(texts, self.allows[0])];
        let names = || source[0].names().chain(self.names.iter().cloned());
        let gain = Grants::in_remora(texts, self.allows[1]).excess(&source, names());
        // A stricter default policy is reported once, not for each token.
        let loss = source[0].excess(&[Grants::in_remora(texts, self.allows[0])], names());
        [gain, loss].map(|right| Some(format!("{}: {CASE}", right?)))
    }
}

/// Returns Remora's tokens that get a right, while policies and then roles are written, which they
/// have neither now nor in Consul. A binding rule that Consul lacks stands for its logins.
pub(super) fn by_update<'a>(
    items: &'a [Item],
    copied: &[Item],
    written: &[&Item],
    allows: bool,
) -> Vec<(&'a Item, String)> {
    let present = Present::new(items);
    let before = Policies::new(items);
    let source = Policies::new(items.iter().filter(|item| item.is_builtin()).chain(copied));
    let in_consul = Present::new(copied);
    let mut stage = before.clone();
    let mut gains = BTreeMap::new();
    for kind in [Kind::Policy, Kind::Role] {
        for item in written.iter().filter(|item| item.kind == kind) {
            let names =
                present.find(item).into_iter().chain([*item]).map(|named| named.text("Name"));
            stage.0.extend(names.map(|name| ((kind, name), *item)));
        }
        for token in items.iter().filter(|item| match item.kind {
            Kind::Rule => in_consul.find(item).is_none() && !before.of(item).is_empty(),
            other => other == Kind::Token,
        }) {
            let texts = stage.of(token);
            let bounds: Vec<Texts> = in_consul
                .find(token)
                .map(|it| source.of(it))
                .into_iter()
                .chain([before.of(token)])
                .collect();
            if !bounds.contains(&texts) {
                let bounds: Vec<_> =
                    bounds.iter().map(|texts| Grants::in_remora(texts, allows)).collect();
                let grants = Grants::in_remora(&texts, allows);
                let gain =
                    grants.excess(&bounds, bounds.iter().chain([&grants]).flat_map(Grants::names));
                gains.extend(gain.map(|right| (&token.id, (token, right))));
            }
        }
    }
    gains.into_values().collect()
}

/// Returns whether a policy, role or token grants no more than the one that it would overwrite.
pub(super) fn narrows(
    item: &Item,
    present: &Present<'_>,
    items: &[Item],
    copied: &[Item],
    allows: bool,
) -> bool {
    let Some(old) = present.find(item) else { return false };
    let policies = Policies::new(items);
    let has_rules = matches!(item.kind, Kind::Policy | Kind::Role | Kind::Token);
    if !has_rules || item.list("Datacenters") != old.list("Datacenters") {
        return false;
    }
    let [new, old] = [item, old].map(|holder| policies.of(holder));
    let has_link = |link: &&Item| present.namesake(link).is_some_and(|own| own.id == link.id);
    let (new, old) = (Grants::in_remora(&new, allows), [Grants::in_remora(&old, allows)]);
    item.linked(copied).iter().all(has_link)
        && new.excess(&old, new.names().chain(old.iter().flat_map(Grants::names))).is_none()
        // What it no longer denies, another policy of a token may allow.
        && (item.kind == Kind::Token || by_update(items, &[], &[item], allows).is_empty())
}

/// Returns the writes that are safe while others are refused: they take no name from another item,
/// and let no token gain a right that it lacks in Consul.
pub(super) fn independent(
    wanted: impl Iterator<Item = Item>,
    items: &[Item],
    copied: &[Item],
    allows: bool,
) -> Vec<(Item, Action)> {
    let present = Present::new(items);
    let mut writes: Vec<(Item, Action)> = Vec::new();
    for item in wanted.filter(|item| matches!(item.kind, Kind::Policy | Kind::Role | Kind::Token)) {
        let is_equal = |link: &&Item| matches!(present.action(link), Action::Keep(_));
        let written: Vec<_> = writes.iter().map(|(other, _)| other).chain([&item]).collect();
        if present.namesake(&item).is_none_or(|old| old.id == item.id)
            && (item.linked(copied).iter().all(is_equal)
                || narrows(&item, &present, items, copied, allows))
            && (item.kind == Kind::Token || by_update(items, copied, &written, allows).is_empty())
        {
            let action = present.action(&item);
            writes.push((item, action));
        }
    }
    writes
}
