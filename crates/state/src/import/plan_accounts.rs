//! Decides what an import changes in users and roles. It never disables authentication.

use std::collections::BTreeSet;
use std::sync::Arc;

use remora_access::{AuthSwitch, Kind, ROOT, Role, User, UserChange};
use remora_model::{KeyRange, limits};

use super::plan::Plan;
use crate::State;
use crate::change::Change;
use crate::import_record::ImportHead;
use crate::import_summary::{Action, ImportCounts, ImportRejected, Table, printable};

type Names = BTreeSet<Arc<str>>;

/// Adds the changes to the plan, and returns the names of the imported users and roles.
pub(super) fn plan(
    plan: &mut Plan,
    base: &State,
    source: &State,
    last: &ImportHead,
) -> Result<(Names, Names), ImportRejected> {
    let merge = Merge { base, source, last, revision: base.accounts.revision() + 1 };
    let rows_before = plan.rows.len();
    let roles = merge.imported(source.accounts.roles().map(|(name, _)| name));
    let users = merge.imported(source.accounts.users().map(|(name, _)| name));
    let deleted_roles = merge.plan_roles(plan, &roles);
    merge.plan_source_users(plan, &users);
    merge.plan_other_users(plan, &users, &deleted_roles);
    let enabled = base.accounts.enabled() || source.accounts.enabled();
    if plan.rows.len() > rows_before || enabled != base.accounts.enabled() {
        let switch = AuthSwitch { enabled, revision: merge.revision };
        plan.rows.push(Change::Account(UserChange::Switch(switch)));
    }
    plan.summary.auth_enabled = enabled;
    check_count("users", plan.summary.users, limits::USERS)?;
    check_count("roles", plan.summary.roles, limits::ROLES)?;
    Ok((users, roles))
}

struct Merge<'a> {
    base: &'a State,
    source: &'a State,
    last: &'a ImportHead,
    /// The revision of the user table after the import.
    revision: u64,
}

impl Merge<'_> {
    /// Returns true if etcd's users can't log in there, but could here.
    fn activates_users(&self) -> bool {
        self.base.accounts.enabled() && !self.source.accounts.enabled()
    }

    /// Returns the names to import. A root that was never in force doesn't replace one that is.
    fn imported<'n>(&self, names: impl Iterator<Item = &'n Arc<str>>) -> Names {
        names.filter(|name| !self.is_protected(name)).cloned().collect()
    }

    /// Any user may then have been imported and deleted since: the record has only the last import.
    fn is_repeated(&self) -> bool {
        self.base.import.is_some() && !self.base.accounts.are_untouched()
    }

    fn is_protected(&self, name: &str) -> bool {
        name == ROOT && self.activates_users()
    }

    /// Returns the roles that are deleted.
    fn plan_roles(&self, plan: &mut Plan, imported: &Names) -> Names {
        let accounts = &self.base.accounts;
        for (name, role) in self.source.accounts.roles().filter(|it| imported.contains(it.0)) {
            let action = Action::for_source_row(accounts.role(name).map(|old| old == role))
                .or_revive(self.last.roles.contains(name));
            plan.summary.count(Table::Roles, name.as_bytes(), action);
            if action != Action::Match {
                plan.rows.push(Change::Account(UserChange::Role(name.clone(), Some(role.clone()))));
                // A new role grants nothing until a user gets it, and that change needs consent.
                let may_revive = match accounts.role(name) {
                    Some(old) => !is_within(role, old),
                    None => action == Action::Revive,
                };
                if self.is_repeated() && may_revive {
                    plan.revived.push(format!("role {}", printable(name.as_bytes())));
                }
            }
        }
        let mut deleted = Names::new();
        for (name, _) in accounts.roles().filter(|it| !imported.contains(it.0)) {
            // Deleting the role root would take it from the cluster's own users, too.
            if self.last.roles.contains(name) && **name != *ROOT {
                plan.summary.count(Table::Roles, name.as_bytes(), Action::Delete);
                plan.rows.push(Change::Account(UserChange::Role(name.clone(), None)));
                deleted.insert(name.clone());
            } else {
                plan.summary.count(Table::Roles, name.as_bytes(), Action::Keep);
            }
        }
        deleted
    }

    fn plan_source_users(&self, plan: &mut Plan, imported: &Names) {
        for (name, user) in self.source.accounts.users().filter(|it| imported.contains(it.0)) {
            let old = self.base.accounts.user(name);
            let hash = self.source.password(name);
            // Login tokens stay valid for as long as the password is the same.
            let same_password = old.filter(|_| self.base.password(name) == hash);
            let generation = same_password.map_or(self.revision, |old| old.generation);
            let user = User { generation, ..User::clone(user) };
            let action = match Action::for_source_row(old.map(|old| **old == user)) {
                Action::Add if self.activates_users() => Action::Activate,
                action => action.or_revive(self.last.users.contains(name)),
            };
            plan.summary.count(Table::Users, name.as_bytes(), action);
            if action != Action::Match {
                let only_loses_roles = same_password.is_some_and(|old| {
                    user.no_password == old.no_password && user.roles.is_subset(&old.roles)
                });
                plan.rows.push(put_user(name, user));
                plan.rows.push(Change::Password(name.clone(), hash.cloned()));
                if self.is_repeated() && !only_loses_roles {
                    plan.revived.push(format!("user {}", printable(name.as_bytes())));
                }
            }
        }
    }

    fn plan_other_users(&self, plan: &mut Plan, imported: &Names, deleted_roles: &Names) {
        for (name, user) in self.base.accounts.users().filter(|it| !imported.contains(it.0)) {
            if self.last.users.contains(name) && !self.is_protected(name) {
                plan.summary.count(Table::Users, name.as_bytes(), Action::Delete);
                plan.rows.push(Change::Account(UserChange::User(name.clone(), None)));
                plan.rows.push(Change::Password(name.clone(), None));
                continue;
            }
            plan.summary.count(Table::Users, name.as_bytes(), Action::Keep);
            if !user.roles.is_disjoint(deleted_roles) {
                let roles = &user.roles - deleted_roles;
                plan.rows.push(put_user(name, User { roles, ..User::clone(user) }));
            }
        }
    }
}

/// Returns whether each permission of `role` is part of one that `old` has.
fn is_within(role: &Role, old: &Role) -> bool {
    [Kind::Read, Kind::Write].into_iter().all(|kind| {
        ranges(role, kind).all(|range| ranges(old, kind).any(|held| held.includes(range)))
    })
}

/// Returns the ranges on which a role grants `Kind::Read` or `Kind::Write`.
fn ranges(role: &Role, kind: Kind) -> impl Iterator<Item = &KeyRange> {
    let permissions = role.permissions.iter();
    permissions
        .filter(move |permission| permission.kind == kind || permission.kind == Kind::ReadWrite)
        .map(|permission| &permission.range)
}

fn put_user(name: &Arc<str>, user: User) -> Change {
    Change::Account(UserChange::User(name.clone(), Some(Arc::new(user))))
}

fn check_count(table: &str, counts: ImportCounts, max: usize) -> Result<(), ImportRejected> {
    let count = counts.added + counts.replaced + counts.unchanged + counts.kept;
    let max = max as u64;
    if count > max {
        return Err(ImportRejected::TooMany { table: table.to_owned(), count, max });
    }
    Ok(())
}
