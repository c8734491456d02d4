//! Promotion of learners to voters, and demotion.

use std::collections::BTreeSet;

use remora_model::NodeId;

use crate::server::leader::voter_plan::{ServerView, VoterChange, next_step};

fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// Returns a healthy view: three servers vote, led by 1.
fn healthy() -> ServerView {
    ServerView {
        leader: NodeId(1),
        members: ids(&[1, 2, 3]),
        voters: ids(&[1, 2, 3]),
        reachable: ids(&[1, 2, 3, 4, 5, 6]),
        wanted: 3,
        ..ServerView::default()
    }
}

#[test]
fn a_healthy_cluster_needs_no_change() {
    assert_eq!(next_step(&healthy()), None);
    let spare = ServerView {
        members: ids(&[1, 2, 3, 4]),
        learners: ids(&[4]),
        ready: ids(&[4]),
        ..healthy()
    };
    assert_eq!(next_step(&spare), None, "a fourth stands by");
}

#[test]
fn a_member_is_a_learner_until_it_has_caught_up() {
    let newcomer = ServerView { voters: ids(&[1, 2]), ..healthy() };
    assert_eq!(next_step(&newcomer), Some(VoterChange::AddLearner(NodeId(3))));
    let learning = ServerView { learners: ids(&[3]), ..newcomer };
    assert_eq!(next_step(&learning), None);
    let ready = ServerView { ready: ids(&[3]), ..learning };
    assert_eq!(next_step(&ready), Some(VoterChange::SetVoters(ids(&[1, 2, 3]))));
}

#[test]
fn a_change_that_was_left_halfway_is_finished_before_anything_else() {
    let halfway = ServerView { halfway: true, ..healthy() };
    assert_eq!(next_step(&halfway), Some(VoterChange::Finish));
    let alone = ServerView { reachable: ids(&[1]), members: ids(&[1, 2, 3, 4]), ..halfway };
    assert_eq!(next_step(&alone), Some(VoterChange::Finish), "it costs no quorum");
}

#[test]
fn voters_come_in_pairs_so_that_their_number_stays_odd() {
    let alone = ServerView { voters: ids(&[1]), learners: ids(&[2, 3]), ..healthy() };
    let both = ServerView { ready: ids(&[2, 3]), ..alone.clone() };
    assert_eq!(next_step(&both), Some(VoterChange::SetVoters(ids(&[1, 2, 3]))));
    let one = ServerView { ready: ids(&[3]), ..alone.clone() };
    assert_eq!(next_step(&one), None, "the other one is there, and catches up");
    let gone = ServerView { reachable: ids(&[1, 3]), ready: ids(&[3]), ..alone.clone() };
    assert_eq!(
        next_step(&gone),
        Some(VoterChange::SetVoters(ids(&[1, 3]))),
        "there is no other one"
    );
    let two = ServerView { wanted: 2, ..one };
    assert_eq!(
        next_step(&two),
        Some(VoterChange::SetVoters(ids(&[1, 3]))),
        "an even number is wanted"
    );
}

#[test]
fn a_dead_voter_is_replaced_in_one_step_if_there_is_a_spare() {
    let dead = ServerView { dead: ids(&[2]), reachable: ids(&[1, 3, 4]), ..healthy() };
    assert_eq!(next_step(&dead), None, "there is no spare");
    let spare =
        ServerView { members: ids(&[1, 2, 3, 4]), learners: ids(&[4]), ready: ids(&[4]), ..dead };
    assert_eq!(next_step(&spare), Some(VoterChange::SetVoters(ids(&[1, 3, 4]))));
    let itself = ServerView { dead: ids(&[1]), ..spare.clone() };
    assert_eq!(next_step(&itself), None, "the leader does not depose itself");
    let four = ServerView { wanted: 5, ..spare };
    assert_eq!(
        next_step(&four),
        Some(VoterChange::SetVoters(ids(&[1, 3, 4]))),
        "never beside the dead one"
    );
}

#[test]
fn a_replaced_voter_that_returns_stays_a_learner() {
    let back = ServerView {
        members: ids(&[1, 2, 3, 4]),
        voters: ids(&[1, 3, 4]),
        learners: ids(&[2]),
        ready: ids(&[2]),
        ..healthy()
    };
    assert_eq!(next_step(&back), None);
}

#[test]
fn no_change_is_begun_that_has_no_majority() {
    let alone = ServerView {
        members: ids(&[1, 2, 3, 4]),
        learners: ids(&[4]),
        ready: ids(&[4]),
        dead: ids(&[2, 3]),
        reachable: ids(&[1, 4]),
        ..healthy()
    };
    assert_eq!(next_step(&alone), None, "two of three voters are gone");
}

#[test]
fn two_dead_of_five_voters_leave_three_if_there_is_no_spare() {
    let five = ServerView {
        members: ids(&[1, 2, 3, 4, 5]),
        voters: ids(&[1, 2, 3, 4, 5]),
        reachable: ids(&[1, 2, 3, 4]),
        dead: ids(&[5]),
        wanted: 5,
        ..healthy()
    };
    assert_eq!(next_step(&five), None, "four voters tolerate no more failures than five");
    let two = ServerView { reachable: ids(&[1, 2, 3]), dead: ids(&[4, 5]), ..five };
    assert_eq!(next_step(&two), Some(VoterChange::SetVoters(ids(&[1, 2, 3]))));
}

#[test]
fn dead_surplus_voters_are_demoted_first_and_then_the_newest() {
    let five = ServerView {
        members: ids(&[1, 2, 3, 4, 5]),
        voters: ids(&[1, 2, 3, 4, 5]),
        leader: NodeId(5),
        ..healthy()
    };
    assert_eq!(next_step(&five), Some(VoterChange::SetVoters(ids(&[1, 2, 3, 5]))));
    let absent = ServerView { reachable: ids(&[1, 2, 4, 5]), ..five.clone() };
    assert_eq!(
        next_step(&absent),
        Some(VoterChange::SetVoters(ids(&[1, 2, 4, 5]))),
        "before a voter that answers"
    );
    let dead = ServerView { dead: ids(&[2]), reachable: ids(&[1, 4, 5]), ..five };
    assert_eq!(next_step(&dead), Some(VoterChange::SetVoters(ids(&[1, 3, 4, 5]))));
}

#[test]
fn surplus_voters_are_demoted_one_at_a_time_and_the_leader_stays() {
    let mut view = ServerView {
        members: ids(&[1, 2, 3, 4, 5]),
        voters: ids(&[1, 2, 3, 4, 5]),
        leader: NodeId(4),
        wanted: 1,
        ..healthy()
    };
    let mut counts = Vec::new();
    while let Some(step) = next_step(&view) {
        let VoterChange::SetVoters(voters) = step else {
            panic!("{step:?}: they stay, without a vote")
        };
        assert_eq!(view.voters.difference(&voters).count(), 1, "one at a time");
        counts.push(voters.len());
        view.learners = view.members.difference(&voters).copied().collect();
        // They have the whole log, but are not promoted again.
        view.ready = view.learners.clone();
        view.voters = voters;
    }
    assert_eq!(counts, [4, 3, 2, 1]);
    assert_eq!(view.voters, ids(&[4]), "the leader is left");
}

#[test]
fn a_long_silent_server_is_removed_unless_it_votes() {
    let gone =
        ServerView { gone: ids(&[3, 4]), dead: ids(&[3, 4]), reachable: ids(&[1, 2]), ..healthy() };
    assert_eq!(next_step(&gone), None, "a vote is replaced first");
    let learner = ServerView { members: ids(&[1, 2, 3, 4]), learners: ids(&[4]), ..gone };
    assert_eq!(next_step(&learner), Some(VoterChange::RemoveMember(NodeId(4))));
}

#[test]
fn a_removed_member_loses_its_vote_and_is_dropped_from_raft() {
    let retired = ServerView { members: ids(&[1, 3]), reachable: ids(&[1, 3]), ..healthy() };
    assert_eq!(next_step(&retired), Some(VoterChange::SetVoters(ids(&[1, 3]))));
    let alone = ServerView { reachable: ids(&[1]), ..retired.clone() };
    assert_eq!(next_step(&alone), None, "not where that would cost the quorum");
    let without = ServerView { voters: ids(&[1, 3]), learners: ids(&[2]), ..retired.clone() };
    assert_eq!(next_step(&without), Some(VoterChange::RemoveFromRaft(NodeId(2))));
    let spare = ServerView {
        members: ids(&[1, 3, 4]),
        reachable: ids(&[1, 3, 4]),
        learners: ids(&[4]),
        ready: ids(&[4]),
        ..retired
    };
    assert_eq!(
        next_step(&spare),
        Some(VoterChange::SetVoters(ids(&[1, 3, 4]))),
        "a spare takes its place"
    );
    let leader = ServerView { members: ids(&[2, 3]), ..healthy() };
    assert_eq!(next_step(&leader), None, "the leader does not remove itself");
}
