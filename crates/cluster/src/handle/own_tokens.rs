//! Reads and sets the agent's own ACL tokens.

use std::sync::Arc;

use tokio::sync::watch;

use remora_access::Caller;
use remora_lifecycle::{Level, StatusBoard};

use super::Cluster;
use crate::membership::login;
use crate::peer::own_tokens::OwnToken;

const SUBJECT: &str = "acl/token";

impl Cluster {
    pub fn own_token(&self, kind: OwnToken) -> Option<Arc<str>> {
        match kind {
            OwnToken::Dns => self.own.get(kind).or_else(|| self.own.get(OwnToken::Default)),
            kind => self.own.get(kind),
        }
    }

    /// Returns the caller that one of the agent's own tokens stands for: anonymous without a token.
    pub fn own_token_caller(&self, kind: OwnToken) -> Caller {
        self.own_token(kind).map_or(Caller::Nobody, |token| login::caller_of_secret(&token))
    }

    /// Shows on the status board if an own token does not exist, as after the restore of an older
    /// backup. The agent then refuses its clients' lookups.
    pub(super) fn report_own_tokens(&self, status_board: &StatusBoard) {
        let state = self.snapshot();
        let is_invalid =
            |kind: &OwnToken| state.authorizer_or_anonymous(&self.own_token_caller(*kind)).is_err();
        let text = match [OwnToken::Default, OwnToken::Dns].into_iter().find(is_invalid) {
            Some(OwnToken::Dns) => "this agent's ACL token for DNS does not exist or has expired",
            Some(_) => "this agent's default ACL token does not exist or has expired",
            None => return status_board.clear(SUBJECT),
        };
        status_board.set(SUBJECT, Level::Warning, format!("{text}: requests that use it fail"));
    }

    /// Returns a receiver that is notified whenever one of the agent's own tokens is set.
    pub fn watch_own_tokens(&self) -> watch::Receiver<()> {
        self.own.subscribe()
    }

    pub fn set_own_token(&self, kind: OwnToken, token: &str) {
        self.own.set(kind, token);
    }
}
