//! Carries out a plan, in an order in which no token has more rights than before or after it.

use anyhow::Result;
use futures::future::join_all;

use remora_admin_api::{AclRequest, DefaultPolicyParam};
use remora_client::{Error, Reason};
use remora_text::printable;

use super::super::items::{Action, Item, Kind, Present, modify_index};
use super::super::origins::Origins;
use super::super::target::Target;
use super::plan::Plan;
use super::read::Side;
use super::{CONCURRENCY, Rejections};
use crate::with_hint;

/// Writes the items, kind by kind, and deletes those that are gone.
pub(in crate::consul) async fn apply(
    target: &Target<'_>,
    plan: &Plan,
    origins: &mut Origins,
) -> Result<Rejections> {
    for (item, action) in &plan.writes {
        match action {
            Action::Replace(_) => origins.set_withdrawn(item),
            _ => origins.set_outdated(item),
        }
        // If this run is interrupted, its own write must not pass for an edit.
        if item.kind == Kind::Query {
            origins.set_counterpart(item, &item.id, 0);
        }
    }
    plan.deletions.iter().for_each(|item| origins.set_withdrawn(item));
    let grants_rights = plan.writes.iter().any(|(item, _)| item.grants_rights());
    let import_id = (grants_rights && plan.stores_import_id).then(|| origins.draw_import_id());
    origins.save()?;
    if let Some(id) = import_id {
        target.api.set_last_import(id).await?;
    }
    if plan.enables_key_list_policy {
        let default_policy = if target.api.acl_settings().await?.default_policy == "allow" {
            DefaultPolicyParam::Allow
        } else {
            DefaultPolicyParam::Deny
        };
        let request = AclRequest { enabled: true, default_policy, key_list_policy: Some(true) };
        target.api.set_acl_settings(&request).await?;
    }
    // First, because a revoked token or login must not get the new rights of its policies.
    prune(target, plan, Kind::Token).await?;
    prune(target, plan, Kind::Method).await?;
    let mut rejections = Rejections::new();
    for kind in Kind::ACLS.into_iter().chain([Kind::Query]) {
        for (item, rejection) in write_all(target, plan, kind, origins).await? {
            // Tokens would be linked to an older policy or role of that name.
            if matches!(kind, Kind::Policy | Kind::Role) {
                return Err(with_hint(rejection.into(), &format!("stopped at {}", item.label())));
            }
            // A login by a method that lacks a rule could lack a policy that denies.
            if kind == Kind::Rule && plan.creates_method(item.text("AuthMethod")) {
                target.api.delete_object(Kind::Method, item.text("AuthMethod")).await?;
                record_withdrawal(plan, item.text("AuthMethod"), origins);
            }
            rejections.insert((kind, item.id.clone()), rejection.to_string());
        }
    }
    record_query_indexes(target, plan, &rejections, origins).await?;
    // Last, because a policy may deny something to a token that was not yet updated.
    for kind in [Kind::Query, Kind::Rule, Kind::Role, Kind::Policy] {
        prune(target, plan, kind).await?;
    }
    origins.save()?;
    Ok(rejections)
}

/// The write of a query returns no index, without which a later edit in Remora would not show.
async fn record_query_indexes(
    target: &Target<'_>,
    plan: &Plan,
    rejections: &Rejections,
    origins: &mut Origins,
) -> Result<()> {
    let written = plan.writes.iter().map(|(item, _)| item).filter(|item| {
        item.kind == Kind::Query && !rejections.contains_key(&(item.kind, item.id.clone()))
    });
    let written: Vec<&Item> = written.collect();
    if written.is_empty() {
        return Ok(());
    }
    let queries = Side::Remora(target).read(&[Kind::Query]).await?;
    let present = Present::new(&queries);
    for item in written {
        if let Some(copy) = present.find(item) {
            origins.set_counterpart(item, &copy.id, copy.modified);
        }
    }
    Ok(())
}

/// Records that the importer itself has deleted an auth method with its rules, which is no revocation.
fn record_withdrawal(plan: &Plan, method: &str, origins: &mut Origins) {
    for (item, _) in &plan.writes {
        let is_method = item.kind == Kind::Method && item.id == method;
        if is_method || item.kind == Kind::Rule && item.text("AuthMethod") == method {
            origins.set_withdrawn(item);
        }
    }
}

/// Makes the plan's deletions of one kind, except of what a token or role still links.
async fn prune(target: &Target<'_>, plan: &Plan, kind: Kind) -> Result<()> {
    let gone: Vec<_> = plan.deletions.iter().filter(|item| item.kind == kind).collect();
    // Read again: a token's update may have been rejected, or a token created since the plan.
    let holders = if matches!(kind, Kind::Policy | Kind::Role) && !gone.is_empty() {
        Side::Remora(target).read(&[Kind::Role, Kind::Token]).await?
    } else {
        Vec::new()
    };
    for item in gone {
        if !holders.iter().any(|holder| holder.links(item)) {
            target.api.withdraw_object(kind, &item.id).await?;
        }
    }
    Ok(())
}

/// Makes the plan's writes of one kind, and returns the items that the agent has rejected.
async fn write_all<'a>(
    target: &Target<'_>,
    plan: &'a Plan,
    kind: Kind,
    origins: &mut Origins,
) -> Result<Vec<(&'a Item, Error)>> {
    let writes: Vec<_> = plan.writes.iter().filter(|(item, _)| item.kind == kind).collect();
    let mut rejected = Vec::new();
    for batch in writes.chunks(CONCURRENCY) {
        let replies =
            join_all(batch.iter().map(|(item, action)| write(target, item, action, origins.start)));
        for ((item, action), reply) in batch.iter().zip(replies.await) {
            match reply {
                Err(error) if is_outcome_unknown(&error) => return Err(error.into()),
                Err(error) if error.has_reason(Reason::RevokedToken) => {
                    let why = "it was imported before, and then revoked or removed by a restore";
                    target
                        .console
                        .note(&printable(&format!("{} is not copied: {why}", item.label())));
                    origins.set_current(item);
                }
                Err(error) => rejected.push((item, error)),
                Ok(modified) => {
                    let id = if let Action::Update(id) = action { id } else { &item.id };
                    origins.set_counterpart(item, id, modified);
                    origins.set_current(item);
                }
            }
        }
    }
    Ok(rejected)
}

/// Returns the `Item::modified` of what it has written.
async fn write(
    target: &Target<'_>,
    item: &Item,
    action: &Action,
    since: u64,
) -> Result<u64, Error> {
    let api = &target.api;
    match action {
        Action::Update(id) | Action::Keep(id) => {
            return Ok(modify_index(&api.update_object(item.kind, id, &item.body).await?));
        }
        Action::Fill => {
            return Ok(modify_index(&api.update_object(item.kind, &item.id, &item.body).await?));
        }
        Action::Replace(id) => api.withdraw_object(item.kind, id).await?,
        Action::Create => {}
    }
    let error = match api.import_object(item.kind, &item.with_id(), since).await {
        Ok(created) => return Ok(modify_index(&created)),
        Err(error) => error,
    };
    // A repeated request fails if its first attempt has succeeded.
    let lookup = api.object(item.kind, &item.id).await.map(|found| modify_index(&found));
    lookup.map_err(|lookup| if is_outcome_unknown(&lookup) { lookup } else { error })
}

fn is_outcome_unknown(error: &Error) -> bool {
    error.status().is_none() || error.has_reason(Reason::Unavailable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_final_rejection_proves_that_nothing_was_written() {
        for (status, message, expected) in [
            (500_u16, "rpc error making call: timed out", true),
            (500, "No cluster leader", true),
            (504, "", true),
            (500, "Invalid Token: SecretID is already in use", false),
            (403, "Permission denied", false),
        ] {
            let status = status.try_into().unwrap();
            let error =
                Error::Rejected { status, message: message.into(), explanation: String::new() };
            assert_eq!(is_outcome_unknown(&error), expected, "{message}");
        }
    }
}
