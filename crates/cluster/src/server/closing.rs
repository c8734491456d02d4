//! Closes a running cluster with the credentials of this server's config, and reports where the two
//! differ afterwards.

use std::time::Duration;

use tokio::time::sleep;
use zeroize::Zeroizing;

use remora_access::{PasswordHash, ROOT};
use remora_lifecycle::{Level, StatusBoard};
use remora_model::Feature;
use remora_state::{CloseOn, Command, Outcome, State, Topic};

use super::Server;
use crate::peer::retry;

const SUBJECT: &str = "cluster/access";
const RETRY: Duration = Duration::from_secs(2);

/// Applies the parts of the config that the cluster never had. The error is for the operator.
pub async fn close(server: &Server) -> Result<(), String> {
    let Some(access) = &server.initial_access else { return Ok(()) };
    let state = server.replica.snapshot();
    if !access.is_pending(state.acl(), state.accounts()) {
        return Ok(());
    }
    let failed = |why: String| format!("the config's access control is not applied yet: {why}");
    if !state.supports(Feature::Close) {
        return Err(failed("some agents run an older release".to_owned()));
    }
    drop(state);
    let command = Command::Close(CloseOn::Start, Box::new(access.clone()));
    match retry::propose_and_wait(server, &server.replica, &command).await {
        Ok((Outcome::Refused(refusal), _)) => Err(failed(refusal.to_string())),
        Ok(_) => {
            tracing::info!("applied the config's access control to the cluster");
            Ok(())
        }
        Err(error) => Err(failed(error.to_string())),
    }
}

/// Repeats [`close`] until it succeeds, and keeps the warning on the status board up to date.
pub async fn run(
    server: &Server,
    root_password: Option<Zeroizing<String>>,
    status_board: &StatusBoard,
) {
    let Some(access) = &server.initial_access else { return };
    let mut watch = server.replica.watch([Topic::Acl]);
    let mut root_password = RootPassword { password: root_password, compared: None };
    let mut reported = String::new();
    loop {
        if let Err(why) = close(server).await {
            report(status_board, &mut reported, why);
            sleep(RETRY).await;
            continue;
        }
        let state = server.replica.snapshot();
        let Some(is_root_password) = root_password.matches(server, &state).await else {
            sleep(RETRY).await;
            continue;
        };
        let mismatches = access.mismatches(state.acl(), state.accounts(), is_root_password);
        drop(state);
        let texts: Vec<String> = mismatches.iter().map(ToString::to_string).collect();
        report(status_board, &mut reported, texts.join("; "));
        watch.changed().await;
    }
}

/// Shows and logs a text that differs from the last one. An empty text clears the warning.
fn report(status_board: &StatusBoard, reported: &mut String, text: String) {
    if text == *reported {
        return;
    }
    if text.is_empty() {
        status_board.clear(SUBJECT);
    } else {
        status_board.set(SUBJECT, Level::Warning, text.clone());
        tracing::warn!("{text}");
    }
    *reported = text;
}

/// Compares the configured password with root's hash, once for each hash: every JWT login changes
/// the ACL tables, and a comparison is expensive.
struct RootPassword {
    password: Option<Zeroizing<String>>,
    compared: Option<(PasswordHash, bool)>,
}

impl RootPassword {
    /// Returns `None` if the server is too busy to compare.
    async fn matches(&mut self, server: &Server, state: &State) -> Option<bool> {
        let (Some(password), Some(hash)) = (&self.password, state.password(ROOT)) else {
            return Some(false);
        };
        if let Some((_, matches)) = self.compared.as_ref().filter(|(known, _)| known == hash) {
            return Some(*matches);
        }
        let hasher = &server.authenticator.password_hasher;
        let matches = hasher.verify(password.clone(), hash.clone()).await.ok()?;
        self.compared = Some((hash.clone(), matches));
        Some(matches)
    }
}
