//! Tests of the checkers: each kind of violation is found, and a valid history passes.

use super::*;

fn op(action: Action, called: Micros, returned: Micros, end: OpResult) -> Operation {
    Pending::call("c", action, called).end(end, returned)
}

fn put(value: &str, called: Micros, returned: Micros, end: OpResult) -> Operation {
    op(Action::Put { key: "k".into(), value: value.into() }, called, returned, end)
}

fn get(called: Micros, at: Revision, value: Option<(&str, Revision)>) -> Operation {
    let value = value.map(|(value, revision)| (value.to_owned(), revision));
    let seen = ReadResult { revision: at, value };
    op(Action::Get { key: "k".into() }, called, called + 5, OpResult::Read(seen))
}

fn wrote(revision: Revision) -> OpResult {
    OpResult::Wrote(Some(revision))
}

fn history(operations: impl IntoIterator<Item = Operation>) -> History {
    History { operations: operations.into_iter().collect(), ..History::default() }
}

#[track_caller]
fn assert_valid(history: &History) {
    assert_eq!(history.check(), Vec::<String>::new());
}

#[track_caller]
fn assert_violation(history: &History, why: &str) {
    let found = history.check();
    assert!(found.iter().any(|text| text.contains(why)), "{why:?} is not among {found:#?}");
}

#[test]
fn a_history_in_order_passes() {
    let history = history([
        put("a", 0, 10, wrote(2)),
        get(11, 2, Some(("a", 2))),
        put("b", 20, 30, wrote(3)),
        // This read was called before b was acknowledged, so it may return either value.
        get(25, 2, Some(("a", 2))),
        get(31, 3, Some(("b", 3))),
    ]);
    assert_valid(&history);
    assert_eq!(history.acknowledged(), 2);
}

#[test]
fn a_stale_read_is_found() {
    let old = get(21, 2, Some(("a", 2)));
    let mut history = history([put("a", 0, 10, wrote(2)), put("b", 11, 20, wrote(3)), old]);
    assert_violation(&history, "is not after it");
    // For a stale read the same result is valid.
    history.operations[2].action = Action::StaleGet { key: "k".into() };
    assert_valid(&history);
}

#[test]
fn a_read_that_goes_back_behind_another_read_is_found() {
    let pending = put("b", 11, 90, OpResult::Unknown);
    let new = get(20, 3, Some(("b", 3)));
    let old = get(30, 2, Some(("a", 2)));
    assert_violation(&history([put("a", 0, 10, wrote(2)), pending, new, old]), "is not after it");
}

#[test]
fn a_read_that_misses_a_version_at_its_own_revision_is_found() {
    let missing_read = get(21, 3, Some(("a", 2)));
    let history = history([put("a", 0, 10, wrote(2)), put("b", 11, 20, wrote(3)), missing_read]);
    assert_violation(&history, "missed");
}

#[test]
fn a_read_from_the_future_is_found() {
    assert_violation(
        &history([get(0, 2, Some(("a", 2))), put("a", 10, 20, wrote(2))]),
        "only later",
    );
    assert_violation(
        &history([put("a", 0, 10, wrote(5)), get(11, 4, Some(("a", 5)))]),
        "is of revision 4",
    );
}

#[test]
fn a_write_behind_an_earlier_one_is_found() {
    assert_violation(
        &history([put("a", 0, 10, wrote(3)), put("b", 11, 20, wrote(2))]),
        "is not after it",
    );
}

#[test]
fn an_unknown_write_may_have_happened_or_not_but_not_both() {
    let lost = put("a", 0, 10, OpResult::Unknown);
    assert_valid(&history([lost.clone(), get(11, 1, None)]));
    // The write may even be applied later.
    assert_valid(&history([lost.clone(), get(11, 1, None), get(20, 2, Some(("a", 2)))]));
    let back = [lost, get(11, 2, Some(("a", 2))), get(20, 2, None)];
    assert_violation(&history(back), "missed");
}

#[test]
fn a_write_that_happened_twice_is_found() {
    let reads = [get(11, 2, Some(("a", 2))), get(21, 3, Some(("a", 3)))];
    let history = history([put("a", 0, 10, OpResult::Unknown)].into_iter().chain(reads));
    assert_violation(&history, "happened twice");
}

#[test]
fn a_failed_write_that_happened_is_found() {
    assert_violation(
        &history([put("a", 0, 10, OpResult::Failed), get(11, 2, Some(("a", 2)))]),
        "it failed, yet",
    );
}

#[test]
fn a_value_that_nobody_wrote_or_of_another_key_is_found() {
    assert_violation(&history([get(11, 2, Some(("a", 2)))]), "nobody wrote");
    let mut other = put("a", 0, 10, wrote(2));
    other.action = Action::Put { key: "j".into(), value: "a".into() };
    assert_violation(&history([other, get(11, 3, Some(("a", 3)))]), "of another key");
}

#[test]
fn two_values_at_one_revision_are_found() {
    assert_violation(&history([put("a", 0, 10, wrote(2)), put("b", 0, 10, wrote(2))]), "others");
}

#[test]
fn an_acknowledged_write_must_be_there_at_the_end() {
    let mut history = history([put("a", 0, 10, wrote(2)), put("b", 11, 20, OpResult::Unknown)]);
    history.last = Some(Vec::new());
    assert_violation(&history, "is lost");
    history.last = Some(vec![("k".into(), "a".into(), 2)]);
    assert_valid(&history);
    history.last = Some(vec![("k".into(), "b".into(), 3)]);
    assert_valid(&history);
}

#[test]
fn an_acknowledged_write_that_an_older_one_replaced_is_found() {
    let mut history = history([put("a", 0, 10, wrote(2)), put("b", 11, 20, wrote(3))]);
    history.last = Some(vec![("k".into(), "a".into(), 2)]);
    assert_violation(&history, "is lost");
}

#[test]
fn a_deletion_counts_as_a_version() {
    let deleted = |end| op(Action::Delete { key: "k".into() }, 11, 20, end);
    let mut gone = history([put("a", 0, 10, wrote(2)), deleted(wrote(3)), get(21, 3, None)]);
    gone.last = Some(Vec::new());
    assert_valid(&gone);
    let back = get(21, 3, Some(("a", 2)));
    assert_violation(&history([put("a", 0, 10, wrote(2)), deleted(wrote(3)), back]), "missed");
    // A deletion with an unknown outcome explains why a key is absent, but only after it was
    // called.
    let unknown_delete = deleted(OpResult::Unknown);
    assert_valid(&history([put("a", 0, 10, wrote(2)), unknown_delete.clone(), get(21, 3, None)]));
    let mut early = get(10, 2, None);
    early.returned = 11;
    assert_violation(&history([put("a", 0, 5, wrote(2)), unknown_delete, early]), "missed");
}

#[test]
fn a_comparison_that_was_wrong_is_found() {
    let cas = |expected, end| {
        op(Action::Cas { key: "k".into(), expected, value: "c".into() }, 21, 30, end)
    };
    let writes = [put("a", 0, 10, wrote(2)), put("b", 11, 20, wrote(3))];
    let with = |cas| history(writes.iter().cloned().chain([cas]));
    assert_valid(&with(cas(3, wrote(4))));
    assert_violation(&with(cas(2, wrote(4))), "came after");
    assert_violation(&with(cas(0, wrote(4))), "came after");
}

fn event(revision: Revision, value: &str, message: u64) -> Event {
    Event { revision, key: "k".into(), value: Some(value.into()), message }
}

/// Returns a history with three acknowledged writes at 2, 3 and 4, and a watch with these events.
fn watched(events: Vec<Event>) -> History {
    let writes = [("a", 2), ("b", 3), ("c", 4)];
    let writes = writes.map(|(value, at)| put(value, at * 10, at * 10 + 5, wrote(at)));
    let watch = Watch { name: "w".into(), from: 2, events, ..Watch::default() };
    History { watches: vec![watch], ..history(writes) }
}

#[test]
fn a_valid_watch_passes() {
    let mut history = watched(vec![event(2, "a", 0), event(3, "b", 1), event(4, "c", 1)]);
    history.watches[0].bookmarks = vec![(2, 1), (4, 3)];
    history.watches[0].resumed = vec![(3, 1), (5, 3)];
    assert_valid(&history);
    // A watch that hasn't received the remaining events yet is valid.
    assert_valid(&watched(vec![event(2, "a", 0)]));
}

#[test]
fn a_watch_out_of_order_is_found() {
    assert_violation(&watched(vec![event(3, "b", 0), event(2, "a", 1)]), "not ordered");
}

#[test]
fn an_event_that_comes_twice_is_found() {
    assert_violation(&watched(vec![event(2, "a", 0), event(2, "a", 0)]), "not unique");
}

#[test]
fn an_event_that_is_left_out_is_found() {
    assert_violation(&watched(vec![event(2, "a", 0), event(4, "c", 1)]), "not reliable");
}

#[test]
fn a_revision_in_two_messages_is_found() {
    let mut history = watched(vec![event(2, "a", 0), event(2, "x", 1)]);
    history.watches[0].events[1].key = "k2".into();
    assert_violation(&history, "not atomic");
}

#[test]
fn a_watch_that_resumes_too_early_is_found() {
    let mut history = watched(vec![event(2, "a", 0), event(3, "b", 1)]);
    history.watches[0].resumed = vec![(4, 1)];
    assert_violation(&history, "not resumable");
}

#[test]
fn a_bookmark_that_comes_too_early_is_found() {
    let mut history = watched(vec![event(2, "a", 0), event(3, "b", 1)]);
    history.watches[0].bookmarks = vec![(3, 1)];
    assert_violation(&history, "not bookmarkable");
    // A bookmark must not skip an event that never arrives.
    let mut history = watched(vec![event(2, "a", 0)]);
    history.watches[0].bookmarks = vec![(3, 1)];
    assert_violation(&history, "not reliable");
}

#[test]
fn a_bookmark_before_the_start_or_before_a_received_event_is_found() {
    let early = |bookmarks| {
        let mut history = watched(vec![event(3, "b", 0)]);
        (history.watches[0].from, history.watches[0].bookmarks) = (3, bookmarks);
        history
    };
    assert_valid(&early(vec![(3, 1), (3, 1)]));
    // An agent that lags behind could send a bookmark from before the start of the watch.
    assert_violation(&early(vec![(2, 0)]), "not bookmarkable: a mark at 2 after 3");
    let mut history = watched(vec![event(2, "a", 0), event(3, "b", 1)]);
    history.watches[0].bookmarks = vec![(2, 2)];
    assert_violation(&history, "not bookmarkable: a mark at 2 after 3");
    history.watches[0].bookmarks = vec![(3, 2), (4, 2), (3, 2)];
    assert_violation(&history, "a mark at 3 after 4");
}

/// Revoking a lease deletes its keys at one revision, and the response must contain that revision.
#[test]
fn a_revocation_that_names_a_later_revision_than_its_own_is_found() {
    let revoked = |reported| {
        let deletion = Action::Delete { key: "k".into() };
        let mut history = watched(vec![event(2, "a", 0), event(3, "b", 1), event(4, "c", 2)]);
        history.watches[0].events.push(Event {
            revision: 5,
            key: "k".into(),
            value: None,
            message: 3,
        });
        let other = Action::Put { key: "other".into(), value: "o".into() };
        history.record(op(other, 50, 60, wrote(6)));
        history.watches[0].events.push(Event {
            revision: 6,
            key: "other".into(),
            value: Some("o".into()),
            message: 4,
        });
        history.record(op(deletion, 50, 60, wrote(reported)));
        history
    };
    assert_valid(&revoked(5));
    assert_violation(&revoked(6), "not reliable");
}

#[test]
fn an_event_that_contradicts_a_write_is_found() {
    assert_violation(&watched(vec![event(2, "b", 0)]), "others");
}

#[test]
fn a_lease_that_ends_early_is_found() {
    let lease = |gone| Lease { name: "l".into(), ttl: 10, renewed: vec![0, 7], gone };
    let with = |gone| History { leases: vec![lease(gone)], ..History::default() };
    assert_valid(&with(None));
    assert_valid(&with(Some(17)));
    assert_violation(&with(Some(16)), "ended 9 us after");
}

fn hold(holder: &str, token: Revision, until: Option<Revision>, called: Micros) -> Hold {
    let (lock, holder) = ("l".to_owned(), holder.to_owned());
    let returned = called + 5;
    Hold { lock, holder, token, since: token, until, called, returned, certain_until: returned }
}

#[test]
fn holders_of_a_lock_must_be_disjoint_and_their_tokens_rise() {
    let with = |holds: &[Hold]| History { holds: holds.into(), ..History::default() };
    assert_valid(&with(&[hold("x", 2, Some(4), 0), hold("y", 4, None, 3)]));
    assert_violation(&with(&[hold("x", 2, Some(5), 0), hold("y", 4, None, 3)]), "two hold a lock");
    assert_violation(&with(&[hold("x", 2, Some(2), 0), hold("y", 2, None, 3)]), "one token");
    assert_violation(&with(&[hold("x", 4, None, 0), hold("y", 2, Some(3), 10)]), "a token fell");
    // The third client gets the lock before the first has released it.
    let between = [hold("x", 2, Some(9), 0), hold("y", 4, Some(3), 3), hold("z", 5, None, 4)];
    assert_violation(&with(&between), "two hold a lock");
    // A client that only waited in the queue in the meantime held no lock.
    let queued = Hold { since: 9, ..hold("y", 4, None, 3) };
    assert_valid(&with(&[hold("x", 2, Some(9), 0), queued]));
}

#[test]
fn a_lock_that_is_taken_from_its_holder_is_found() {
    let with = |certain_until| {
        let one = Hold { certain_until, ..hold("x", 2, None, 0) };
        History { holds: vec![one, hold("y", 4, None, 3)], ..History::default() }
    };
    assert_valid(&with(8));
    assert_violation(&with(9), "taken from its holder");
}
