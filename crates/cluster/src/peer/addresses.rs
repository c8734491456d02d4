//! Addresses of the servers: from the member table, and from what they announced since.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use parking_lot::Mutex;

use remora_model::{NodeId, limits};
use remora_replica::Replica;

/// An address that was announced since the last change of the member table. It overrides the table
/// until the server's row changes.
#[derive(Debug, Clone, Copy)]
struct AnnouncedAddress {
    addr: SocketAddr,
    /// Announced by the server itself, not by another agent.
    first_hand: bool,
    /// Address in the member table at the time of the announcement.
    instead_of: Option<SocketAddr>,
}

/// The current address of each server, and the servers that are being removed.
pub struct PeerAddresses {
    replica: Replica,
    heard: Mutex<BTreeMap<NodeId, AnnouncedAddress>>,
    /// Servers that are being removed. Raft removes them before the member table does. A server
    /// is listed once per removal, because a retry may overlap the request that it repeats.
    leaving: Mutex<Vec<NodeId>>,
}

/// Marks a server as being removed, until this is dropped.
pub struct RemovalGuard<'a> {
    peer_addresses: &'a PeerAddresses,
    id: NodeId,
}

impl Drop for RemovalGuard<'_> {
    fn drop(&mut self) {
        let mut leaving = self.peer_addresses.leaving.lock();
        if let Some(at) = leaving.iter().position(|id| *id == self.id) {
            leaving.swap_remove(at);
        }
    }
}

impl PeerAddresses {
    pub fn new(replica: Replica) -> PeerAddresses {
        PeerAddresses { replica, heard: Mutex::default(), leaving: Mutex::default() }
    }

    /// Marks a server as being removed. The caller holds the guard until the removal has ended.
    pub fn remove(&self, id: NodeId) -> RemovalGuard<'_> {
        self.leaving.lock().push(id);
        RemovalGuard { peer_addresses: self, id }
    }

    /// Returns whether a server is a member and is not being removed.
    pub fn keeps(&self, id: NodeId) -> bool {
        // The order matters: the row is deleted before the removal ends.
        !self.leaving.lock().contains(&id) && self.row(id).is_some()
    }

    fn row(&self, id: NodeId) -> Option<SocketAddr> {
        self.replica.snapshot().member(id).map(|member| member.peer_addr)
    }

    pub fn addr(&self, id: NodeId) -> Option<SocketAddr> {
        let row = self.row(id);
        let heard = self.heard.lock();
        match heard.get(&id) {
            Some(heard) if heard.instead_of == row => Some(heard.addr),
            _ => row,
        }
    }

    /// Records the address of a server. An address from the server itself (`first_hand`) is not
    /// replaced by one from another agent.
    pub fn record(&self, id: NodeId, addr: SocketAddr, first_hand: bool) {
        let instead_of = self.row(id);
        let mut heard = self.heard.lock();
        let known = heard.get(&id).filter(|known| known.instead_of == instead_of);
        if known.is_some_and(|known| known.first_hand && !first_hand) {
            return;
        }
        if instead_of == Some(addr) {
            heard.remove(&id);
        } else if has_room(&mut heard, id, &self.replica) {
            heard.insert(id, AnnouncedAddress { addr, first_hand, instead_of });
        }
    }

    /// Returns the known addresses of all servers except `me`.
    pub fn others(&self, me: NodeId) -> Vec<(NodeId, SocketAddr)> {
        let state = self.replica.snapshot();
        let servers = state.servers().filter(|m| m.id != me);
        servers.filter_map(|m| Some((m.id, self.addr(m.id)?))).collect()
    }
}

/// Returns whether a table of servers has room for `id`. The limit is `limits::SERVERS`. A full
/// table first drops the rows of servers that are no longer members.
pub fn has_room<T>(table: &mut BTreeMap<NodeId, T>, id: NodeId, replica: &Replica) -> bool {
    if table.len() >= limits::SERVERS && !table.contains_key(&id) {
        let state = replica.snapshot();
        table.retain(|id, _| state.member(*id).is_some());
    }
    table.len() < limits::SERVERS || table.contains_key(&id)
}

#[cfg(test)]
mod tests {
    use remora_model::NodeName;

    use super::*;
    use crate::Cluster;

    #[test]
    fn a_server_that_is_being_removed_is_not_added_as_a_learner() {
        let cluster = Cluster::solo(NodeName::new("n1").unwrap());
        let peer_addresses = PeerAddresses::new(cluster.replica.clone());
        assert!(peer_addresses.keeps(NodeId(1)));
        let removal = peer_addresses.remove(NodeId(1));
        assert!(!peer_addresses.keeps(NodeId(1)), "though its row is still there");
        let retry = peer_addresses.remove(NodeId(1));
        drop(removal);
        assert!(!peer_addresses.keeps(NodeId(1)), "the retry still runs");
        drop(retry);
        assert!(peer_addresses.keeps(NodeId(1)), "it has failed");
        assert!(!peer_addresses.keeps(NodeId(2)), "no member");
    }

    #[test]
    fn servers_that_were_replaced_leave_room_for_their_successors() {
        let cluster = Cluster::solo(NodeName::new("n1").unwrap());
        let peer_addresses = PeerAddresses::new(cluster.replica.clone());
        let addr = |id: u64| SocketAddr::from(([10, 0, 0, 1], 1000 + id as u16));
        // Only the first one is still a member.
        let all = 1..=limits::SERVERS as u64 + 1;
        for id in all.clone() {
            peer_addresses.record(NodeId(id), addr(id), true);
        }
        let known = |id: &u64| peer_addresses.addr(NodeId(*id)) == Some(addr(*id));
        assert_eq!(all.clone().filter(known).collect::<Vec<_>>(), [1, *all.end()]);
    }
}
