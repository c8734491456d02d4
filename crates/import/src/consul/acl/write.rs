//! Carries out a plan, in an order in which no token has more rights than before or after it.

use anyhow::Result;
use futures::future::join_all;
use tokio::time::sleep;

use remora_admin_api::{AclRequest, DefaultPolicyParam};
use remora_client::{Error, Reason, retry_delays};

use super::super::items::{Action, Item, Kind};
use super::super::origins::{Delivery, Origins};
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
    for item in plan.writes.iter().map(|(item, _)| item).chain(&plan.deletions) {
        origins.set_outdated(item);
    }
    origins.save()?;
    if plan.enables_key_list_policy {
        let default_policy = if target.api.acl_settings().await?.default_policy == "allow" {
            DefaultPolicyParam::Allow
        } else {
            DefaultPolicyParam::Deny
        };
        target
            .api
            .set_acl_settings(&AclRequest {
                enabled: true,
                default_policy,
                key_list_policy: Some(true),
            })
            .await?;
    }
    // First, because a revoked token or login must not get the new rights of its policies.
    prune(target, plan, Kind::Token, origins).await?;
    prune(target, plan, Kind::Method, origins).await?;
    let mut rejections = Rejections::new();
    for kind in Kind::ACLS.into_iter().chain([Kind::Query]) {
        let writes: Vec<_> = plan.writes.iter().filter(|(item, _)| item.kind == kind).collect();
        for (item, rejection) in write_all(target, &writes, origins).await? {
            // Tokens would be linked to an older policy or role of that name.
            if matches!(kind, Kind::Policy | Kind::Role) {
                return Err(with_hint(rejection.into(), &format!("stopped at {}", item.label())));
            }
            // A login by a method that lacks a rule could lack a policy that denies.
            if kind == Kind::Rule && plan.creates_method(item.text("AuthMethod")) {
                target.api.delete_object(Kind::Method, item.text("AuthMethod")).await?;
            }
            rejections.insert((kind, item.id.clone()), rejection.to_string());
        }
    }
    // Last, because a policy may deny something to a token that was not yet updated.
    for kind in [Kind::Query, Kind::Rule, Kind::Role, Kind::Policy] {
        prune(target, plan, kind, origins).await?;
    }
    origins.save()?;
    Ok(rejections)
}

/// Makes the plan's deletions of one kind, except of what a token or role still links.
async fn prune(target: &Target<'_>, plan: &Plan, kind: Kind, origins: &mut Origins) -> Result<()> {
    let gone: Vec<_> = plan.deletions.iter().filter(|item| item.kind == kind).collect();
    // Read again: a token's update may have been rejected, or a token created since the plan.
    let holders = if matches!(kind, Kind::Policy | Kind::Role) && !gone.is_empty() {
        Side::Remora(target).read(&[Kind::Role, Kind::Token]).await?
    } else {
        Vec::new()
    };
    for item in gone {
        if !holders.iter().any(|holder| holder.links(item)) {
            origins.record([(item, Delivery::Unconfirmed)])?;
            target.api.delete_object(kind, &item.id).await?;
            origins.record([(item, Delivery::Absent)])?;
        }
    }
    Ok(())
}

/// Returns the items that the agent has rejected.
async fn write_all<'a>(
    target: &Target<'_>,
    writes: &[&'a (Item, Action)],
    origins: &mut Origins,
) -> Result<Vec<(&'a Item, Error)>> {
    let mut rejected = Vec::new();
    for batch in writes.chunks(CONCURRENCY) {
        origins.record(batch.iter().map(|(item, _)| (item, Delivery::Unconfirmed)))?;
        let replies = join_all(batch.iter().map(|(item, action)| write(target, item, action)));
        let mut deliveries = Vec::new();
        let mut failure = None;
        for ((item, action), reply) in batch.iter().zip(replies.await) {
            match reply {
                Ok(None) => {
                    deliveries.push((item, Delivery::Copied));
                    origins.set_current(item);
                }
                Ok(Some(rejection)) => {
                    let is_new = matches!(action, Action::Create | Action::Replace(_));
                    deliveries
                        .push((item, if is_new { Delivery::Absent } else { Delivery::Copied }));
                    rejected.push((item, rejection));
                }
                Err(error) => failure = Some(error),
            }
        }
        origins.record(deliveries)?;
        failure.map_or(Ok(()), Err)?;
    }
    Ok(rejected)
}

/// Writes an item, and returns the agent's rejection if there is one. Fails if the outcome is unknown.
async fn write(target: &Target<'_>, item: &Item, action: &Action) -> Result<Option<Error>> {
    let api = &target.api;
    if let Action::Replace(id) = action {
        api.delete_object(item.kind, id).await?;
    }
    let written = match action {
        Action::Update(id) | Action::Keep(id) => {
            api.update_object(item.kind, id, &item.body).await.map(drop)
        }
        Action::Fill => api.update_object(item.kind, &item.id, &item.body).await.map(drop),
        Action::Create | Action::Replace(_) => create(target, item).await,
    };
    match written {
        Err(error) if is_outcome_unknown(&error) => Err(error.into()),
        written => Ok(written.err()),
    }
}

/// Outlasts a restart of the agent, because no later round repeats the creation of a token.
async fn create(target: &Target<'_>, item: &Item) -> Result<(), Error> {
    let mut delays = retry_delays();
    loop {
        let Err(error) = target.api.import_object(item.kind, &item.with_id()).await else {
            return Ok(());
        };
        // A repeated request fails if its first attempt has succeeded.
        let Err(lookup) = target.api.object(item.kind, &item.id).await else { return Ok(()) };
        let error = if is_outcome_unknown(&lookup) { lookup } else { error };
        match delays.next() {
            Some(delay) if matches!(error, Error::Transport { .. }) => sleep(delay).await,
            _ => return Err(error),
        }
    }
}

/// A 429 counts too, because it may have ended the retries of a request that was sent.
fn is_outcome_unknown(error: &Error) -> bool {
    error.status().is_none_or(|status| matches!(status.as_u16(), 429 | 502..=504))
        || error.has_reason(Reason::Election)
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
