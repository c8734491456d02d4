//! Joins again after the cluster has forgotten this agent.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use remora_lifecycle::{Backoff, Level, Repeats, StatusBoard, subject};
use remora_state::Admission;

use super::Edge;
use crate::membership::credentials::AgentCredentials;
use crate::membership::join_client::{JoinRejection, ask_servers, request_join, request_renewal};
use crate::membership::name_conflict::NameConflict;
use crate::peer::messages::join::nonce_hash;

/// Logged for an agent that has to join again.
const REJOIN_FAILED: &str = "the cluster has removed this agent, and does not admit it again";

/// The task that joins again when servers reject this edge's or relay's certificate.
pub struct Rejoin {
    pub edge: Arc<Edge>,
    pub agent_credentials: Arc<AgentCredentials>,
    pub join: Vec<String>,
    pub admission: Admission,
    pub status_board: StatusBoard,
}

impl Rejoin {
    pub async fn run(&self) {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
        let (mut rejected_by, mut repeats) =
            (self.agent_credentials.rejected_by(), Repeats::default());
        let mut conflict = NameConflict::new(&self.status_board);
        loop {
            if rejected_by.borrow_and_update().is_empty() {
                self.status_board.clear(subject::ADMISSION);
                self.edge.rejoining_as.send_if_modified(|key| key.take().is_some());
                conflict.clear();
                backoff.reset();
                if rejected_by.changed().await.is_err() {
                    return;
                }
                continue;
            }
            match self.join_again().await {
                Ok(()) => {
                    tracing::info!(id = %self.edge.id(), "rejoined the cluster");
                }
                Err(rejection) if rejection.is_name_conflict() => {
                    self.status_board.clear(subject::ADMISSION);
                    sleep(conflict.report(&rejection.to_string())).await;
                }
                Err(rejection) => {
                    self.report(subject::ADMISSION, &rejection, &mut repeats);
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Shows on the status board why this agent is not admitted, and logs each reason once.
    pub fn report(&self, subject: &str, rejection: &JoinRejection, repeats: &mut Repeats) {
        let why = rejection.to_string();
        if repeats.is_new(&why) {
            tracing::warn!(why, "{REJOIN_FAILED}");
        }
        let level = match rejection {
            JoinRejection::NotYet(_) => Level::Warning,
            JoinRejection::Refused(_) => Level::Failed,
        };
        self.status_board.set(subject, level, format!("not rejoined the cluster: {why}"));
    }

    /// Asks the known servers, and those behind the names in `join`, to admit this agent.
    async fn join_again(&self) -> Result<(), JoinRejection> {
        let Edge { pool, replica, .. } = &*self.edge;
        ask_servers(pool, replica, &self.join, |addr| self.renew_or_join(addr)).await
    }

    /// Tries a renewal first, which needs no token: a wrong clock may have caused the rejection.
    async fn renew_or_join(&self, addr: SocketAddr) -> Result<(), JoinRejection> {
        let (credentials, pool) = (&*self.agent_credentials, &self.edge.pool);
        let renewed = request_renewal(credentials, pool, addr).await;
        let is_rejected = credentials.rejected_by().borrow().contains(&addr);
        if renewed.is_ok() || !is_rejected {
            return renewed;
        }
        self.edge.rejoining_as.send_replace(Some(nonce_hash(self.admission.nonce)));
        let admitted = request_join(credentials, pool, addr, &self.admission).await?;
        self.edge.set_id(admitted.node);
        Ok(())
    }
}
