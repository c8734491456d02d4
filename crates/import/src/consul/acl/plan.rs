//! Decides which ACL objects and prepared queries an import writes and deletes.

use anyhow::{Result, ensure};

use remora_admin_api::AgentStatus;
use remora_model::Feature;
use remora_text::printable;

use super::super::client::Consul;
use super::super::items::{Action, Item, Kind, Present};
use super::super::origins::Origins;
use super::super::target::{Obstacles, Target, lines};
use super::read::Side;
use super::revocations::Revocation;
use super::select::{Reason, Selection};
use super::{
    CHANGED, GONE, LINKED, Scope, extra, gains, names, omit_item, read_both, report_omissions,
    revocations, rights,
};
use crate::consul::Options;
use crate::report::Report;

const UNKNOWN: &str = "only Remora has it, and the record of the earlier import is missing (see \
                       --state): delete it if it was deleted in Consul. From now on, it counts as \
                       created in Remora";
const DNS_NEEDS_TOKEN: &str = "The anonymous token cannot read all services and nodes. Before you \
                               point DNS at Remora, put the token of Consul's DNS \
                               (`acl.tokens.default` or `acl.tokens.dns`) in `dns.token_file` or \
                               `acl.token_file`. HTTP clients without a token need the second.";

/// Which of Remora's items a plan may change.
#[derive(Clone, Copy)]
pub(in crate::consul) enum Mode<'a> {
    Import(&'a Options<'a>),
    /// Only what Consul has changed or deleted since it was copied.
    Follow,
}

impl Mode<'_> {
    fn follows(self) -> bool {
        matches!(self, Mode::Follow)
    }

    fn prunes(self) -> bool {
        matches!(self, Mode::Follow | Mode::Import(Options { prune: true, .. }))
    }

    fn is_trusted(self) -> bool {
        matches!(self, Mode::Import(Options { with_access: true, .. }))
    }

    fn is_dry_run(self) -> bool {
        matches!(self, Mode::Import(Options { dry_run: true, .. }))
    }
}

pub(in crate::consul) struct Plan {
    pub(super) writes: Vec<(Item, Action)>,
    /// What came from Consul and is gone there.
    pub(super) deletions: Vec<Item>,
    pub(super) enables_key_list_policy: bool,
    /// The cluster can store the id of this import.
    pub(super) stores_import_id: bool,
}

impl Plan {
    pub(super) fn creates_method(&self, name: &str) -> bool {
        self.creations().any(|item| item.kind == Kind::Method && item.id == name)
    }

    fn creations(&self) -> impl Iterator<Item = &Item> {
        self.writes.iter().filter(|(_, action)| *action == Action::Create).map(|(item, _)| item)
    }
}

/// Reads both sides, and returns the changes that make Remora's items equal to Consul's.
pub(in crate::consul) async fn plan(
    consul: &Consul,
    target: &Target<'_>,
    scope: &Scope,
    mode: Mode<'_>,
    origins: &mut Origins,
    obstacles: &mut Obstacles,
    report: &mut Report,
) -> Result<Plan> {
    let AgentStatus { history_id: history, index, .. } = target.status().await?;
    let enables_key_list_policy = scope.lacks_key_list_policy(consul, target).await?;
    let (selection, items) = read_both(consul, target, scope, origins).await?;
    origins.confirm_pending(&items);
    let has_tokens = scope.kinds.contains(&Kind::Token);
    let own = if has_tokens { Side::Remora(target).own_token().await? } else { None };
    let planner = Planner {
        target,
        mode,
        selection: &selection,
        in_consul: Present::new(&selection.copied),
        items: &items,
        present: Present::new(&items),
        own,
    };

    // Read after the items, so that it covers every import that has brought one of them.
    let settings = target.api.acl_settings().await?;
    settings.last_import.inspect(|id| origins.observe_last_import(*id));
    let record = planner.assess_record(origins, has_tokens);
    let doubtful = planner.find_doubtful(record, origins);
    // A follower that has a record goes on with the other items, so that revocations still arrive.
    ensure!(
        doubtful.is_empty() || mode.follows() && record == Record::Outdated,
        "nothing was imported: {}",
        explain_doubt(&doubtful)
    );
    obstacles.refusals.extend((!doubtful.is_empty()).then(|| explain_doubt(&doubtful)));
    // An import with `--no-acls` has not seen all that the record may lack.
    origins.is_outdated &= !has_tokens || !doubtful.is_empty();
    obstacles.refusals.extend(names::refusals(&items, &selection));
    let deletions = planner.plan_deletions(origins, record, report);
    planner.check_left_out(&deletions, origins, obstacles, report);
    report_omissions(&selection, report);
    if has_tokens
        && !target.allows_by_default
        && !rights::allows_anonymous_lookups(&selection.copied)
    {
        report.note(DNS_NEEDS_TOKEN);
    }

    if origins.enter_history(history) {
        planner.review_after_restore(origins);
    }
    if has_tokens && record == Record::New {
        origins.start = index;
    }
    planner.report_revoked(origins, report);
    let (writes, unchanged) = planner.plan_writes(&doubtful, origins, obstacles);
    let stores_import_id =
        settings.enabled && settings.feature_level >= Some(Feature::LastImport.level());
    let mut plan = Plan { writes, deletions, enables_key_list_policy, stores_import_id };
    planner.prevent_gains(&mut plan, origins, obstacles);
    for &kind in &scope.kinds {
        let plural = kind.words().1;
        let count = plan.creations().chain(&items).filter(|item| item.kind == kind).count();
        if count > kind.max_count() {
            obstacles.refusals.push(format!("Remora holds at most {} {plural}", kind.max_count()));
        }
        let copied = plan.writes.iter().filter(|(item, _)| item.kind == kind).count();
        report.tally(plural, copied, unchanged.iter().filter(|of| **of == kind).count());
    }
    Ok(if obstacles.refusals.is_empty() { plan } else { planner.keep_independent(plan) })
}

/// How much the record knows of what earlier imports have brought.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Record {
    /// This is the first import.
    New,
    Complete,
    /// An import with another record has run since.
    Outdated,
    /// That may have happened.
    Uncertain,
    /// It knows none of the items that Remora has from Consul.
    Lost,
}

fn explain_doubt(items: &[&Item]) -> String {
    format!(
        "no record of an earlier import tells whether these were revoked in Remora. Specify the \
         --state of that import, or copy them with --with-access, and without --follow:{}",
        lines(&Vec::from_iter(items.iter().map(|item| item.label())))
    )
}

/// Both sides, as one round has read them.
struct Planner<'a> {
    target: &'a Target<'a>,
    mode: Mode<'a>,
    /// Consul's items, and the index of those that are copied.
    selection: &'a Selection,
    in_consul: Present<'a>,
    /// Remora's items, and their index.
    items: &'a [Item],
    present: Present<'a>,
    /// The token with which the command runs.
    own: Option<Item>,
}

impl<'a> Planner<'a> {
    fn is_own(&self, id: &str) -> bool {
        self.own.as_ref().is_some_and(|own| own.id == id)
    }

    fn is_equal(&self, item: &Item) -> bool {
        matches!(self.present.action(item), Action::Keep(_))
    }

    fn action(&self, item: &Item, origins: &Origins) -> Action {
        // Remora shows no token of a query, so only the record tells which side has changed it.
        let may_have_new_token = || {
            origins.has_changed(item)
                || self.mode.is_trusted() && !origins.is_edited(item, &self.present)
        };
        match self.present.action(item) {
            Action::Keep(id) if item.lends_token() && may_have_new_token() => Action::Update(id),
            action => action,
        }
    }

    /// Returns why writing the item could undo a revocation in Remora.
    fn find_revocation(&self, item: &Item, origins: &Origins) -> Option<&'static str> {
        let (copied, allows) = (&self.selection.copied, self.target.allows_by_default);
        let cause = revocations::find(item, &self.present, self.items, copied, origins, allows);
        cause
            .filter(|cause| *cause != Revocation::EditedQuery || !self.mode.is_trusted())
            .map(Revocation::message)
    }

    fn note(&self, text: &str) {
        self.target.console.note(&printable(text));
    }

    fn assess_record(&self, origins: &Origins, has_tokens: bool) -> Record {
        // An import below feature level 9 has stored no id, and shows only by its items.
        let unrecorded = self.selection.copied.iter().filter(|item| !origins.has(item));
        let has_gaps = extra::shows_earlier_import(&self.present, unrecorded);
        // An import with `--no-acls` records only queries, which says nothing about the ACLs.
        let is_empty = !origins.has_kind(if has_tokens { Kind::Token } else { Kind::Query });
        match (is_empty, has_gaps) {
            (true, true) => Record::Lost,
            _ if origins.is_outdated => Record::Outdated,
            // With `--no-acls`, the tokens that would show an earlier import are not read.
            (true, false) if !has_tokens && self.target.settings.has_acls => Record::Uncertain,
            (true, false) => Record::New,
            // A follower must not stop for a token that an operator has copied by hand.
            (false, true) if !self.mode.follows() => Record::Uncertain,
            (false, _) => Record::Complete,
        }
    }

    /// Without the record of the earlier import, what Remora lacks or has narrowed may be new in Consul,
    /// or revoked in Remora. Only the operator knows which.
    fn find_doubtful(&self, record: Record, origins: &Origins) -> Vec<&'a Item> {
        if matches!(record, Record::New | Record::Complete) || self.mode.is_trusted() {
            return Vec::new();
        }
        let (copied, allows) = (&self.selection.copied, self.target.allows_by_default);
        let may_revive = |item: &&Item| match self.action(item, origins) {
            Action::Keep(_) => false,
            // The servers remember which tokens were imported.
            Action::Create => item.kind != Kind::Token && item.grants_rights(),
            Action::Update(_) | Action::Fill => {
                item.grants_rights()
                    && !gains::narrows(item, &self.present, self.items, copied, allows)
            }
            Action::Replace(_) => item.grants_rights(),
        };
        copied.iter().filter(|item| !origins.was_copied(item)).filter(may_revive).collect()
    }

    /// Returns the imported items that Consul no longer has, and reports the others that it lacks.
    fn plan_deletions(&self, origins: &Origins, record: Record, report: &mut Report) -> Vec<Item> {
        let (items, copied) = (self.items, &self.selection.copied);
        let extra = extra::only_in_remora(items, copied);
        let mut gone = Vec::new();
        for item in extra.iter().copied().filter(|item| !self.is_own(&item.id)) {
            if record == Record::Lost {
                report.differ(item.label(), UNKNOWN);
            } else if !origins.has(item) {
                report.skip(item.label(), "it was created in Remora");
            } else if self.mode.prunes()
                && !self.own.as_ref().is_some_and(|own| extra::supports(item, own, items))
            {
                gone.push(item);
            } else if self.mode.is_dry_run() {
                report.differ(item.label(), GONE);
            }
        }
        let (deleted, kept) = extra::split_linked(gone, &extra);
        for item in &deleted {
            report.note(format!("--prune deletes {}.", item.label()));
        }
        if self.mode.is_dry_run() {
            for label in kept.iter().filter_map(|item| extra::label_with_holders(item, items)) {
                report.differ(label, LINKED);
            }
        }
        deleted.into_iter().cloned().collect()
    }

    /// Refuses to leave an outdated version of a token or auth method that cannot be copied.
    fn check_left_out(
        &self,
        deletions: &[Item],
        origins: &Origins,
        obstacles: &mut Obstacles,
        report: &mut Report,
    ) {
        let is_deleted =
            |old: &Item| deletions.iter().any(|it| it.kind == old.kind && it.id == old.id);
        for (item, reason) in &self.selection.left_out {
            let label = item.label();
            let admits = item.kind == Kind::Token || item.kind == Kind::Method && origins.has(item);
            if item.is_anonymous() {
                obstacles.refusals.push(format!("the anonymous token cannot be copied: {reason}"));
            } else if admits && self.present.find(item).is_some_and(|old| !is_deleted(old)) {
                let why = format!("delete {label} in Remora: it is outdated, and {reason}");
                obstacles.refusals.push(why);
            }
            if self.mode.follows() && admits && is_deleted(item) {
                self.note(&format!("deleting {label} in Remora: {reason}"));
            }
            if *reason == Reason::Ineffective {
                report.skip(label, reason.to_string());
            }
        }
    }

    /// A restore may have undone a follower's writes. It repeats those that only take rights away.
    fn review_after_restore(&self, origins: &mut Origins) {
        let (copied, allows) = (&self.selection.copied, self.target.allows_by_default);
        for item in copied {
            if !origins.is_current(item)
                || self.is_equal(item)
                || origins.is_logged_out(item, &self.present)
            {
                continue;
            }
            if gains::narrows(item, &self.present, self.items, copied, allows) {
                origins.set_outdated(item);
            } else if self.mode.follows() {
                let cause = self.find_revocation(item, origins).unwrap_or(CHANGED);
                self.note(&format!("Remora was restored, and {} differs: {cause}", item.label()));
            }
        }
    }

    /// Reports the revocations that the comparison after an import would find. A follower compares
    /// only when it stops, so it reports at once that it does not copy a change in Consul.
    fn report_revoked(&self, origins: &Origins, report: &mut Report) {
        for item in &self.selection.copied {
            let Some(cause) = self.find_revocation(item, origins) else { continue };
            if origins.is_logged_out(item, &self.present) {
                continue;
            }
            if self.mode.is_dry_run() {
                report.differ(item.label(), cause);
            } else if self.mode.follows() && !origins.is_current(item) {
                omit_item(report, item, cause);
            }
        }
    }

    /// Returns the writes, and the kind of each item that needs none.
    fn plan_writes(
        &self,
        doubtful: &[&Item],
        origins: &mut Origins,
        obstacles: &mut Obstacles,
    ) -> (Vec<(Item, Action)>, Vec<Kind>) {
        let (mut writes, mut unchanged) = (Vec::new(), Vec::new());
        for item in &self.selection.copied {
            if let Some(old) = self.present.find(item).filter(|_| self.is_equal(item))
                // An edited query looks equal, although it may have another token.
                && !(item.lends_token() && origins.is_edited(item, &self.present))
            {
                origins.set_counterpart(item, &old.id, old.modified);
            }
            // Also with `--force`, which is the remedy for every other difference.
            if self.find_revocation(item, origins).is_some()
                || doubtful.contains(&item)
                || self.mode.follows() && !self.may_follow(item, origins, obstacles)
            {
                continue;
            }
            origins.add(item);
            let action = self.action(item, origins);
            match &action {
                Action::Keep(_) => {
                    origins.set_current(item);
                    unchanged.push(item.kind);
                    continue;
                }
                Action::Update(id) | Action::Replace(id) if self.is_own(id) => {
                    let label = item.label();
                    let why = format!("{label} would change this command's token: use another");
                    obstacles.refusals.push(why);
                }
                Action::Update(_) | Action::Replace(_) => obstacles.conflicts.push(item.label()),
                Action::Create => origins.set_pending(item),
                Action::Fill => {}
            }
            writes.push((item.clone(), action));
        }
        (writes, unchanged)
    }

    /// Returns whether a follower may write an item. What was narrowed in Remora must not come back.
    fn may_follow(&self, item: &Item, origins: &Origins, obstacles: &mut Obstacles) -> bool {
        let old = self.present.find(item);
        if origins.is_current(item) {
            return false;
        }
        if !origins.has(item) && old.is_some_and(|old| !origins.has(old)) && !self.is_equal(item) {
            let why = format!("{} was also created in Remora: rename one", item.label());
            obstacles.refusals.push(why);
            return false;
        }
        true
    }

    /// A token that would gain a right between two writes is absent while its policies change, and
    /// then gets its new links. If it cannot be created again, the plan is refused.
    fn prevent_gains(&self, plan: &mut Plan, origins: &Origins, obstacles: &mut Obstacles) {
        let (copied, allows) = (&self.selection.copied, self.target.allows_by_default);
        let written: Vec<&Item> = plan.writes.iter().map(|(item, _)| item).collect();
        for (token, right) in gains::by_update(self.items, copied, &written, allows) {
            let replacement = self.in_consul.find(token).filter(|item| {
                !token.is_anonymous()
                    && !self.is_own(&token.id)
                    && self.find_revocation(item, origins).is_none()
                    && (!self.mode.follows() || !origins.is_current(item) || self.is_equal(item))
            });
            if let Some(item) = replacement {
                plan.writes.retain(|(other, _)| (other.kind, &other.id) != (item.kind, &item.id));
                plan.writes.push((item.clone(), Action::Create));
                plan.deletions.push(token.clone());
            } else if !plan.deletions.iter().any(|gone| gone.id == token.id) {
                let remedy = "unlink the changed policy or role from it in Remora, or delete it \
                              (see --prune)";
                obstacles.refusals.push(format!("{} would gain {right}: {remedy}", token.label()));
            }
        }
    }

    /// Reduces a refused plan to what a follower still copies, so that nothing delays a revocation.
    fn keep_independent(&self, mut plan: Plan) -> Plan {
        let (copied, allows) = (&self.selection.copied, self.target.allows_by_default);
        let methods = plan.deletions.iter().filter(|item| item.kind == Kind::Method);
        let methods: Vec<_> = methods.map(|method| method.id.clone()).collect();
        plan.deletions.retain(|item| match item.kind {
            Kind::Token | Kind::Method => self.in_consul.find(item).is_none(),
            // Binding rules go with their method, and must be recorded as outdated to return with it.
            _ => methods.iter().any(|name| name == item.text("AuthMethod")),
        });
        let wanted = plan.writes.into_iter().map(|(item, _)| item).filter(|item| {
            self.present.find(item).is_none_or(|old| old.id == item.id && !self.is_own(&old.id))
        });
        Plan { writes: gains::independent(wanted, self.items, copied, allows), ..plan }
    }
}
