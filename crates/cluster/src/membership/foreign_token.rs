//! Reports a server's join token that does not belong to the cluster in its data directory.
//!
//! Such a server runs normally, because a member needs no token. The mistake would show only when
//! another agent, or this one after the loss of its disk, has to join with the token.

use std::time::Duration;

use remora_identity::{CertificateRejected, Trust, verify_chain};
use remora_lifecycle::{Level, StatusBoard};
use remora_rpc::PeerAuthenticator as _;

use super::credentials::AgentCredentials;

const SUBJECT: &str = "cluster/token";
const FOREIGN: &str = "the join token is of another cluster than this server's data, so no agent \
                       can join with it: restore the original token, or replace the tokens by \
                       those of `remora join-token --role server` and `remora join-token`";
const FOREIGN_OR_RETIRED: &str = "the join token was retired, or is of another cluster than this \
                                  server's data, so no agent can join with it: `remora \
                                  join-token --role server` prints a valid one";

/// Verifies this server's certificate as an agent that joins with the token would.
pub fn report_foreign_token(credentials: &AgentCredentials, status_board: &StatusBoard) {
    let Some(token) = credentials.token() else { return };
    let Some(own) = credentials.presented(None) else { return };
    let chain: Vec<&[u8]> = own.chain.iter().map(Vec::as_slice).collect();
    let trust = Trust::Token(token.digest());
    let verified = verify_chain(&chain, &trust, credentials.now(), Duration::ZERO);
    if !matches!(verified, Err(CertificateRejected::UnknownAuthority)) {
        return;
    }
    // Retiring the offline token is recommended, and leaves no trace to recognize it by.
    let may_be_retired = matches!(token.bootstrap_key(), Ok(Some(_)))
        && credentials.authority().is_some_and(|authority| !authority.includes_bootstrap_key());
    if may_be_retired {
        tracing::warn!(token = %token.id(), "{FOREIGN_OR_RETIRED}");
    } else {
        tracing::warn!(token = %token.id(), "{FOREIGN}");
        status_board.set(SUBJECT, Level::Warning, FOREIGN);
    }
}
