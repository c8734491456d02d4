//! Removal of agents from the cluster: when it is allowed, and what happens first.

use std::collections::BTreeSet;

use remora_model::NodeId;

use crate::server::leader::removal_plan::{RemovalError, RemovalPlan, Servers, decide};

fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// Returns a view in which server 1 leads.
fn servers(voters: &[u64], learners: &[u64], answering: &[u64]) -> Servers {
    Servers {
        leader: NodeId(1),
        members: ids(&[voters, learners].concat()),
        voters: ids(voters),
        learners: ids(learners),
        answering: ids(answering),
    }
}

#[test]
fn a_server_that_the_quorum_does_not_need_is_removed() {
    let three = servers(&[1, 2, 3], &[4], &[1, 2, 3]);
    assert_eq!(decide(&three, NodeId(2)), Ok(RemovalPlan::RemoveFromRaft));
    assert_eq!(
        decide(&three, NodeId(4)),
        Ok(RemovalPlan::RemoveFromRaft),
        "a standby, answering or not"
    );
    assert_eq!(decide(&servers(&[1, 2], &[], &[1, 2]), NodeId(2)), Ok(RemovalPlan::RemoveFromRaft));
    // The server that does not answer is the one to remove.
    assert_eq!(
        decide(&servers(&[1, 2, 3], &[], &[1, 2]), NodeId(3)),
        Ok(RemovalPlan::RemoveFromRaft)
    );
    // Known only to the member table, or only to Raft.
    let mut half = servers(&[1, 2, 3], &[], &[1, 2, 3]);
    half.members.insert(NodeId(9));
    assert_eq!(decide(&half, NodeId(9)), Ok(RemovalPlan::RemoveMember));
    half.members.remove(&NodeId(2));
    assert_eq!(decide(&half, NodeId(2)), Ok(RemovalPlan::RemoveFromRaft));
}

#[test]
fn the_leader_transfers_leadership_before_its_removal() {
    let three = servers(&[1, 2, 3], &[], &[1, 2, 3]);
    assert_eq!(decide(&three, NodeId(1)), Ok(RemovalPlan::TransferFirst));
}

#[test]
fn the_last_voter_and_voters_that_the_quorum_needs_are_not_removed() {
    let one = servers(&[1], &[2], &[1, 2]);
    assert_eq!(decide(&one, NodeId(1)), Err(RemovalError::LastVoter));
    assert_eq!(decide(&one, NodeId(7)), Err(RemovalError::Unknown));
    let weak = servers(&[1, 2, 3], &[], &[1, 2]);
    let expected = RemovalError::NoQuorum { left: 2, answer: 1 };
    assert_eq!(decide(&weak, NodeId(2)), Err(expected));
    let weak = servers(&[1, 2], &[], &[1]);
    let expected = RemovalError::NoQuorum { left: 1, answer: 0 };
    assert_eq!(decide(&weak, NodeId(1)), Err(expected));
}
