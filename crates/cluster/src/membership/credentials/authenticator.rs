//! Decides in TLS handshakes which certificate to present, and which peers to accept.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;

use remora_identity::{
    CertificateRejected, Trust, certified_key, stated_holder, verify_chain, verify_for_renewal,
};
use remora_model::{NodeId, Role};
use remora_rpc::{
    ClockSample, LocalCertificate, Peer, PeerAuthenticator, PeerProof, PeerRejected, RpcChannel,
    VerifiedPeer,
};

use super::{AgentCredentials, CurrentCredentials};
use crate::membership::clock_offsets::WrongClocks;
use crate::peer::authorization::{self, PeerKind};
use crate::peer::messages::encode;

impl AgentCredentials {
    /// Returns the wrong clocks that this agent knows of. Until it has joined, its own has the id 0.
    pub fn wrong_clocks(&self) -> WrongClocks {
        let me = self.observer();
        self.clock_offsets.lock().wrong_clocks(me, Instant::now())
    }

    /// Returns the seconds by which this agent's clock is ahead, if it is wrong.
    pub fn clock_offset(&self) -> Option<i64> {
        self.wrong_clocks().get(&self.observer().id).copied()
    }

    /// An agent that has not joined yet compares clocks as an edge does.
    fn observer(&self) -> Peer {
        self.me().unwrap_or(Peer { id: NodeId(0), role: Role::Edge })
    }

    /// Returns true if a certificate with this expiry was valid until this server's clock stepped
    /// forward. Its grace period runs from that step.
    fn has_expired_by_step(&self, ends: SystemTime) -> bool {
        self.held.lock().step.as_ref().is_some_and(|step| {
            step.expiries.contains(&ends) && step.at.elapsed() < self.lifetimes.grace
        })
    }

    /// Watches the agents that reject this agent's certificate. The set is empty once another agent
    /// accepts it.
    pub fn rejected_by(&self) -> watch::Receiver<BTreeSet<SocketAddr>> {
        self.rejected_by.subscribe()
    }

    /// Watches the agents that say that this server was removed from the cluster.
    pub fn reported_removed_by(&self) -> watch::Receiver<BTreeSet<SocketAddr>> {
        self.reported_removed_by.subscribe()
    }

    /// Returns true if the certificate is no longer accepted, in general or at this address.
    fn is_rejected(&self, held: &CurrentCredentials, at: SocketAddr) -> bool {
        let over = held.own.as_ref().is_none_or(|own| {
            self.now().duration_since(own.ends).unwrap_or_default() > self.lifetimes.grace
        });
        let refused = self.rejected_by.borrow().contains(&at);
        over || refused || held.me.is_some_and(|me| self.check_member(me).is_err())
    }

    /// Checks a peer against the member table. An agent with a stale table does not reject newer
    /// members.
    fn check_member(&self, peer: Peer) -> Result<(), PeerRejected> {
        let state = self.replica.snapshot();
        if !state.is_bootstrapped() {
            return Ok(());
        }
        match state.member(peer.id) {
            Some(member) if member.role == peer.role => Ok(()),
            Some(member) => {
                let (was, is) = (member.role.as_str(), peer.role.as_str());
                Err(format!("{} was admitted as {was}, but presents the role {is}", peer.id).into())
            }
            None if peer.id.0 >= state.identity().next_node => Ok(()),
            // The peer was removed for its silence, and comes back.
            None if state.lost_member(peer.id).is_some_and(|lost| lost.role == peer.role) => Ok(()),
            None => Err(PeerRejected::Retired(peer.id)),
        }
    }
}

/// Whose certificate a chain claims to be, although it cannot be verified.
enum Claim {
    OwnServer(NodeId),
    OtherCluster,
}

/// A bootstrap candidate, such as a server that has lost its disk, claims no cluster.
fn claim_of(chain: &[&[u8]], trust: &Trust) -> Option<Claim> {
    let Trust::Root { cluster, .. } = trust else { return None };
    let holder = stated_holder(chain.first()?)?;
    if holder.cluster == *cluster {
        return (holder.role == Role::Server).then_some(Claim::OwnServer(holder.node));
    }
    (holder.cluster != 0).then_some(Claim::OtherCluster)
}

/// Explains why a certificate chain is rejected, and what to do about it.
fn explained(rejection: &CertificateRejected, trust: &Trust, now: SystemTime) -> String {
    match (rejection, trust) {
        (CertificateRejected::UnknownAuthority, Trust::Token(_)) => format!(
            "{rejection}: this agent's join token is of another cluster; `remora join-token` at a \
             server of this cluster creates a valid one"
        ),
        (CertificateRejected::NoName, _) => format!("{rejection}: is that a Remora agent?"),
        (CertificateRejected::NotYetValid | CertificateRejected::Expired, _) => {
            format!("{rejection} (here it is {})", humantime::format_rfc3339_seconds(now))
        }
        _ => rejection.to_string(),
    }
}

impl PeerAuthenticator for AgentCredentials {
    fn presented(
        &self,
        calling: Option<(SocketAddr, RpcChannel)>,
    ) -> Option<Arc<LocalCertificate>> {
        if self.unmet_dates().is_some() {
            // The clock has stepped. The renewal task retries and reports a failure.
            let _ = self.sign_own();
        }
        let held = self.held.lock();
        let own = held.own.as_ref()?;
        // To join, an agent connects without a certificate. A candidate's certificate means nothing
        // to a cluster, and one that is no longer accepted would only be rejected.
        match calling {
            Some((at, RpcChannel::Join)) if own.candidate || self.is_rejected(&held, at) => None,
            _ => Some(own.certificate.clone()),
        }
    }

    fn verify(&self, chain: &[&[u8]]) -> Result<VerifiedPeer, PeerRejected> {
        let trust = self.held.lock().trust.ok_or("this agent trusts no authority yet")?;
        let now = self.now();
        let dated = verify_chain(chain, &trust, now, self.lifetimes.grace);
        // A peer is identified whatever the dates, so that a wrong clock can be attributed to it.
        let identified = match &dated {
            Ok(verified) | Err(CertificateRejected::InGrace(verified)) => Ok(verified.clone()),
            Err(CertificateRejected::NotYetValid | CertificateRejected::Expired) => {
                verify_for_renewal(chain, &trust, now, Duration::MAX)
            }
            Err(rejection) => Err(rejection.clone()),
        };
        let verified = match identified {
            Ok(verified) => verified,
            Err(rejection @ CertificateRejected::UnknownAuthority)
                if self.login.is_some() && matches!(trust, Trust::Token(_)) =>
            {
                return Err(format!("{rejection}: cluster.login.root is of another cluster").into());
            }
            Err(rejection) => {
                let why = explained(&rejection, &trust, now);
                return Err(match claim_of(chain, &trust) {
                    // A server cannot catch up on a rotation that has ended without it. As a
                    // removed one, it gives up its old data and joins again, instead of reporting
                    // that the quorum is lost.
                    Some(Claim::OwnServer(server))
                        if rejection == CertificateRejected::UnknownAuthority
                            && self.authority().is_some() =>
                    {
                        PeerRejected::Retired(server)
                    }
                    Some(Claim::OtherCluster) => PeerRejected::OtherCluster(why),
                    _ => why.into(),
                });
            }
        };
        let peer = Peer { id: verified.holder.node, role: verified.holder.role };
        let key = chain.first().and_then(|leaf| certified_key(leaf));
        let proof = key.map(|key| PeerProof { key, roots: verified.roots.into() });
        let verified_peer = VerifiedPeer { peer, late: dated.is_err(), proof };
        self.check_peer(&verified_peer)?;
        if dated == Err(CertificateRejected::Expired) && !self.has_expired_by_step(verified.ends) {
            let why = explained(&CertificateRejected::Expired, &trust, now);
            return Err(PeerRejected::Expired { peer, why });
        }
        Ok(verified_peer)
    }

    fn check_peer(&self, verified: &VerifiedPeer) -> Result<(), PeerRejected> {
        match PeerKind::of(Some(verified.peer)) {
            // Candidates are verified by the bootstrap key alone.
            PeerKind::Candidate => Ok(()),
            _ => self.check_member(verified.peer).and_then(|()| self.check_root(verified)),
        }
    }

    fn admits(&self, caller: Peer, channel: RpcChannel) -> bool {
        authorization::may_open(PeerKind::of(Some(caller)), channel)
    }

    fn may_call(&self, callee: Peer, channel: RpcChannel) -> bool {
        authorization::may_serve(PeerKind::of(Some(callee)), channel)
    }

    fn certificate_rejected(&self, by: SocketAddr, retired: bool) {
        match self.held.lock().me {
            Some(me) if me.role.follows() => {
                self.rejected_by.send_if_modified(|by_whom| by_whom.insert(by));
            }
            // One agent's answer is not enough: that agent may be the one that is wrong.
            Some(_) if retired => {
                self.reported_removed_by.send_if_modified(|by_whom| by_whom.insert(by));
            }
            _ => {}
        }
    }

    /// Discards earlier rejections. The agents that rejected the certificate were wrong: a clock
    /// that is behind is enough for that.
    fn certificate_accepted(&self) {
        self.rejected_by.send_if_modified(|by_whom| !std::mem::take(by_whom).is_empty());
    }

    fn wall_clock(&self) -> u64 {
        let now = self.now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
    }

    fn clock_report(&self) -> Bytes {
        let me = self.observer();
        let report = self.clock_offsets.lock().report(me, Instant::now());
        encode(&report)
    }

    fn record_clock(&self, sample: ClockSample<'_>) {
        let me = self.observer();
        self.clock_offsets.lock().record(me, sample, self.wall_clock(), Instant::now());
    }
}
