//! Detects that this server runs on a copy of the data directory of another one that is alive.
//!
//! Both have one id in Raft. If the copy took part, it could vote twice, and its shorter log would
//! count as the original's loss of entries.

use std::net::SocketAddr;
use std::slice;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use remora_identity::LocalMember;
use remora_lifecycle::StatusBoard;
use remora_model::NodeName;
use remora_rpc::ConnectionPool;
use remora_state::Command;
use remora_state::names::NameCommand;

use super::bootstrap_expect::Discovered;
use super::damaged_log::has_quorum;
use super::discovery::{discover, hello};
use super::name_conflict::NameConflict;
use crate::peer::calls;
use crate::peer::messages::denial::OWN_NAME;
use crate::peer::messages::{Forwarding, PeerInfo};

/// How long a starting server waits for any other one to tell where it is known.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
const QUORUM_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Looks for another process with this server's identity.
pub struct CopyCheck<'a> {
    pub pool: &'a ConnectionPool,
    pub name: &'a NodeName,
    pub me: LocalMember,
    /// This agent's info for a `Hello`. It has no id, so that no server takes its address.
    pub own: PeerInfo,
}

impl CopyCheck<'_> {
    /// Returns the address of the original, if it answers where one of `others` knows it.
    pub async fn find_original(&self, others: &[String]) -> Option<SocketAddr> {
        let addr = timeout(SEARCH_TIMEOUT, self.known_addr(others)).await.ok()??;
        self.is_original(addr).await.then_some(addr)
    }

    async fn known_addr(&self, others: &[String]) -> Option<SocketAddr> {
        let mut answers = FuturesUnordered::new();
        for name in others {
            answers.push(discover(self.pool, slice::from_ref(name), &self.own));
        }
        while let Some(met) = answers.next().await {
            if let Some(addr) = met.iter().find_map(|one| self.addr_known_to(one)) {
                return Some(addr);
            }
        }
        None
    }

    fn addr_known_to(&self, met: &Discovered) -> Option<SocketAddr> {
        let Discovered::Member(addr, other) = met else { return None };
        if other.id == self.me.node {
            return Some(*addr);
        }
        other.others.iter().find(|(id, _)| *id == self.me.node).map(|(_, addr)| *addr)
    }

    /// Returns true if another process answers at `addr` with this server's identity.
    pub async fn is_original(&self, addr: SocketAddr) -> bool {
        if addr == self.own.addr {
            return false;
        }
        let Ok(other) = hello(self.pool, addr, &self.own).await else { return false };
        other.cluster == self.me.cluster && other.id == self.me.node && other.run != self.own.run
    }

    /// Tells the cluster of the conflict. Returns the text for this agent's own report.
    pub async fn report(&self, original: SocketAddr) -> String {
        let report = NameCommand::ReportRival { id: self.me.node, addr: self.own.addr.ip() };
        let call = calls::propose(Command::Name(report), Forwarding::Cluster);
        // The conflict is reported here in any case.
        let _ = call.send(self.pool, original, REPORT_TIMEOUT).await;
        format!(
            "the name {} is in use by another agent, which is alive at {original}, and this \
             data_dir is a copy of that server's; empty it, and {OWN_NAME}",
            self.name
        )
    }

    /// Returns once the original is gone, and the others have a quorum without it. Until then the
    /// copy stays unchanged: it may be needed to recover the cluster.
    pub async fn wait_until_gone(
        &self,
        original: SocketAddr,
        others: &[String],
        status_board: &StatusBoard,
    ) {
        let mut conflict = NameConflict::new(status_board);
        loop {
            if self.is_original(original).await {
                let text = self.report(original).await;
                sleep(conflict.report(&text)).await;
            } else if has_quorum(self.pool, others).await {
                return conflict.clear();
            } else {
                sleep(QUORUM_RETRY_DELAY).await;
            }
        }
    }
}
