//! Copies ACL objects and prepared queries: reads both sides, plans, writes and compares.

mod extra;
mod gains;
mod logins;
mod names;
mod plan;
mod read;
mod revocations;
mod rights;
mod select;
mod write;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};

use remora_access::Resource;

use super::catalog;
use super::client::Consul;
use super::items::{Action, Item, Kind, Present};
use super::origins::Origins;
use super::target::{Obstacles, Target};
use crate::report::{Report, omitted};
use read::Side;
use revocations::{Deletions, Revocation};
use select::{Reason, Selection, select};

pub(super) use plan::{Mode, plan};
pub(super) use rights::{check_access, report_lost_access};
pub(super) use write::apply;

/// Number of requests for single items that are in flight.
const CONCURRENCY: usize = 16;

const CHANGED: &str = "it is new or changed in Consul, changed in Remora, or depends on a rejected \
                       item: run `remora import consul --only-acls --force --prune`";
const GONE: &str = "it came from Consul, where it is deleted or can no longer be copied: run \
                    `remora import consul --only-acls --force --prune` with a token that does not \
                    depend on it";
const LINKED: &str = "it came from Consul, where it is deleted or can no longer be copied, and it \
                      may deny something: `remora import consul --only-acls --force --prune` \
                      deletes it only once no token or role links it";

/// What is copied, and from which datacenter.
#[derive(Default)]
pub(super) struct Scope {
    kinds: Vec<Kind>,
    datacenter: String,
    allows_by_default: bool,
}

impl Scope {
    /// Returns whether Consul restricts listing keys, and Remora does not. A restart of Consul can
    /// change that at any time.
    async fn lacks_key_list_policy(&self, consul: &Consul, target: &Target<'_>) -> Result<bool> {
        Ok(self.kinds.contains(&Kind::Token)
            && rights::has_key_list_policy(&consul.get("/v1/agent/self").await?.0)
            && !target.api.acl_settings().await?.key_list_policy)
    }

    /// Returns the list whose changes are the most urgent to follow.
    pub(super) fn watched(&self) -> &'static str {
        if self.kinds.contains(&Kind::Token) {
            "/v1/acl/tokens?consistent"
        } else {
            "/v1/query?consistent"
        }
    }

    /// Returns short responses whose indexes cover all that a round reads.
    pub(super) fn probes(&self) -> Vec<String> {
        let lists = self.kinds.iter().map(|kind| {
            // No auth method has this name, and the list keeps the index of all tokens.
            let filter = if *kind == Kind::Token { "&authmethod=-" } else { "" };
            format!("{}?consistent{filter}", kind.routes().1)
        });
        let names = self.kinds.contains(&Kind::Token).then(|| catalog::NO_NODES.to_owned());
        lists.chain(names).collect()
    }
}

/// Why Remora has rejected items, by kind and id.
pub(super) type Rejections = BTreeMap<(Kind, String), String>;

async fn read_both(
    consul: &Consul,
    target: &Target<'_>,
    scope: &Scope,
    origins: &Origins,
) -> Result<(Selection, Vec<Item>)> {
    // Remora first: a token that expires between both reads is then missing from neither.
    let present = Side::Remora(target).read(&scope.kinds).await?;
    let source = Side::Consul(consul).read(&scope.kinds).await?;
    let mut selection =
        select(source, &scope.datacenter, &target.settings.datacenter, target.feature_level);
    if scope.kinds.contains(&Kind::Token) {
        let mut names = catalog::read_source(consul, false).await?.names;
        names.extend(catalog::read_names(target).await?);
        let builtin = present.iter().filter(|item| item.is_builtin());
        let candidates = std::mem::take(&mut selection.copied);
        let policies = gains::Policies::new(builtin.chain(&candidates));
        let allows = [scope.allows_by_default, target.allows_by_default];
        let translation = gains::Translation { names: &names, allows };
        let mut local = extra::only_in_remora(&present, &candidates);
        local.retain(|item| !origins.has(item));
        let deletions = Deletions::new(&candidates, &present, origins, target.allows_by_default);
        let (mut known, mut methods) = (BTreeMap::new(), BTreeMap::<&str, String>::new());
        for item in &candidates {
            if item.kind == Kind::Method {
                let gain = logins::find_gain(item, &candidates, &local, &policies, &translation);
                let gain = gain.or_else(|| deletions.find_gain(item));
                methods.extend(gain.map(|reason| (item.id.as_str(), reason)));
            }
            // The binding rules and tokens of an auth method follow it, and cannot exist without it.
            let method = item.text(if item.kind == Kind::Method { "Name" } else { "AuthMethod" });
            let mut reason = methods.get(method).cloned();
            if item.kind == Kind::Token && reason.is_none() {
                let entry = known.entry(policies.of(item));
                let [gain, loss] = entry.or_insert_with_key(|it| translation.compare(it)).clone();
                reason = gain.map(|right| format!("it would gain {right}"));
                reason = reason.or_else(|| deletions.find_gain(item));
                selection
                    .losses
                    .extend(loss.map(|right| (item.label(), format!("it loses {right}"))));
            }
            match reason {
                Some(reason) => selection.left_out.push((item.clone(), Reason::Blocked(reason))),
                None => selection.copied.push(deletions.unlink(item)),
            }
        }
    }
    Ok((selection, present))
}

fn omit_item(report: &mut Report, item: &Item, reason: &str) {
    let kind = if item.kind == Kind::Query { omitted::QUERIES } else { omitted::ACLS };
    report.omit(kind, item.label(), reason);
}

fn report_omissions(selection: &Selection, report: &mut Report) {
    for (token, loss) in &selection.losses {
        report.omit(omitted::ACCESS, token, loss);
    }
    for (item, reason) in &selection.left_out {
        let Reason::Blocked(reason) = reason else { continue };
        omit_item(report, item, reason);
    }
}

/// All of Remora's data on which a round depends.
#[derive(PartialEq)]
pub(super) struct TargetInputs {
    history: String,
    key_list_policy: bool,
    items: Vec<Item>,
    names: BTreeSet<(Resource, Vec<u8>)>,
}

impl TargetInputs {
    pub(super) async fn read(target: &Target<'_>, scope: &Scope) -> Result<TargetInputs> {
        Ok(TargetInputs {
            history: target.status().await?.history_id,
            key_list_policy: target.api.acl_settings().await?.key_list_policy,
            items: Side::Remora(target).read(&scope.kinds).await?,
            names: catalog::read_names(target).await?.into_iter().collect(),
        })
    }
}

/// Copies what Consul has changed since the last round. Returns Consul's index, and the reasons why
/// items are not copied, by their names.
pub(super) async fn follow(
    consul: &Consul,
    target: &Target<'_>,
    scope: &Scope,
    origins: &mut Origins,
) -> Result<(u64, BTreeMap<String, String>)> {
    let (_, index) = consul.get::<serde::de::IgnoredAny>(scope.watched()).await?;
    if index < origins.acl_index {
        // What Consul has lost must not pass for deleted once its index has caught up.
        origins.acl_index = u64::MAX;
        origins.save()?;
    }
    ensure!(
        index >= origins.acl_index,
        "Consul's index went backwards, as after a restore: stop the importer, and run `remora import \
         consul --only-acls --force --prune`, which deletes what Consul has lost"
    );
    origins.acl_index = index;
    let mut obstacles = Obstacles::default();
    let mut report = Report::default();
    let plan =
        plan(consul, target, scope, Mode::Follow, origins, &mut obstacles, &mut report).await?;
    let rejections = apply(target, &plan, origins).await?;
    let rejections =
        rejections.into_iter().map(|((kind, id), why)| (format!("{} {id}", kind.words().0), why));
    let refusals = obstacles.refusals.into_iter().zip(1..);
    let refusals = refusals.map(|(why, nth)| (format!("refused change {nth}"), why));
    Ok((index, rejections.chain(refusals).chain(report.into_omissions()).collect()))
}

/// Reads both sides again, and reports the items that differ.
pub(super) async fn compare(
    consul: &Consul,
    target: &Target<'_>,
    scope: &Scope,
    rejections: &Rejections,
    origins: &Origins,
    report: &mut Report,
) -> Result<()> {
    let (selection, items) = read_both(consul, target, scope, origins).await?;
    let present = Present::new(&items);
    report_omissions(&selection, report);
    if scope.lacks_key_list_policy(consul, target).await? {
        report.differ("enable_key_list_policy", CHANGED);
    }
    for item in extra::only_in_remora(&items, &selection.copied) {
        if origins.has(item) {
            match extra::label_with_holders(item, &items) {
                Some(label) => report.differ(label, LINKED),
                None => report.differ(item.label(), GONE),
            }
        }
    }
    let (copied, allows) = (&selection.copied, target.allows_by_default);
    for item in copied {
        if origins.is_logged_out(item, &present) {
            report.skip(item.label(), "it has logged out in Remora, or a restore has removed it");
            continue;
        }
        let cause = revocations::find(item, &present, &items, copied, origins, allows);
        if cause.is_some() || !matches!(present.action(item), Action::Keep(_)) {
            let cause = cause.map_or(CHANGED, Revocation::message);
            let rejection = rejections.get(&(item.kind, item.id.clone()));
            report.differ(item.label(), rejection.map_or(cause, String::as_str));
        }
    }
    Ok(())
}

/// Reports what differs in Remora, since a rollback leaves Consul's ACLs and queries as they are.
pub(super) async fn report_not_rolled_back(
    consul: &Consul,
    target: &Target<'_>,
    scope: &Scope,
    origins: &Origins,
    report: &mut Report,
) -> Result<()> {
    let (selection, items) = read_both(consul, target, scope, origins).await?;
    let present = Present::new(&items);
    let own = target.api.caller().await?.accessor;
    let changed =
        selection.copied.iter().filter(|item| !matches!(present.action(item), Action::Keep(_)));
    for item in changed
        .chain(extra::only_in_remora(&items, &selection.copied))
        .filter(|item| Some(&item.id) != own.as_ref())
    {
        omit_item(report, item, "it is new, changed or deleted in Remora: repeat that in Consul");
    }
    Ok(())
}
