//! The tables of the policy that all protocols share.

use h2::Reason;

use crate::message::Break;
use crate::message::repeatable::Repeatable;
use crate::policy::Fault::{
    self, BrokenResponse, Cancelled, Drained, Dropped, Idle, Refused, Stale, Stopping, Timeout,
    TryTimeout, Unavailable, Unprocessed,
};
use crate::policy::Retry::{AnyInstance, Never, OtherInstance, SameInstance};
use crate::policy::{Outcome, Stage};

#[test]
fn a_break_is_classified_by_its_cause_and_its_stage() {
    let unsent = Stage { may_be_stale: true, ..Stage::default() };
    let sent = Stage { is_sent: true, ..Stage::default() };
    let pooled = Stage { may_be_stale: true, ..sent };
    let responding = Stage { has_response: true, ..pooled };
    let stalled = Stage { has_client_stalled: true, ..pooled };
    let stalled_responding = Stage { has_client_stalled: true, ..responding };
    let stages = [unsent, sent, pooled, responding, stalled, stalled_responding];

    let lost = [Unprocessed, Dropped, Stale, BrokenResponse, Cancelled, Cancelled];
    let failed = [Unprocessed, Dropped, Dropped, BrokenResponse, Cancelled, Cancelled];
    let unread = [Unprocessed, Unprocessed, Unprocessed, BrokenResponse, Unprocessed, Cancelled];
    let refused = [Refused, Refused, Refused, Cancelled, Refused, Cancelled];
    for (cause, expected) in [
        (Break::Closed, lost),
        (Break::Failed("reset".to_owned()), lost),
        (Break::GoAway, unread),
        (Break::Http2Only, unread),
        (Break::StreamReset(Reason::REFUSED_STREAM), refused),
        (Break::StreamReset(Reason::INTERNAL_ERROR), failed),
        (Break::StreamReset(Reason::NO_ERROR), failed),
        (Break::StreamReset(Reason::CANCEL), [Cancelled; 6]),
        (Break::StreamReset(Reason::ENHANCE_YOUR_CALM), [Cancelled; 6]),
        (Break::StreamReset(Reason::PROTOCOL_ERROR), [Cancelled; 6]),
        (Break::Untranslatable("coding"), [Cancelled; 6]),
        (Break::Malformed("chunk"), [BrokenResponse; 6]),
    ] {
        assert_eq!(stages.map(|stage| Fault::of_break(&cause, stage)), expected, "{cause:?}");
    }
}

#[test]
fn only_harmless_retries_are_allowed() {
    // For a GET, a DELETE and a POST: while the client waits, and after it has closed.
    for (fault, waiting, closed) in [
        (Unprocessed, [SameInstance; 3], [SameInstance; 3]),
        (Refused, [AnyInstance; 3], [AnyInstance; 3]),
        (Stale, [SameInstance, SameInstance, Never], [SameInstance, SameInstance, Never]),
        (Dropped, [OtherInstance, OtherInstance, Never], [Never; 3]),
        (Unavailable, [OtherInstance, OtherInstance, Never], [Never; 3]),
        (TryTimeout, [OtherInstance, Never, Never], [Never; 3]),
        (Drained, [OtherInstance, Never, Never], [Never; 3]),
        (BrokenResponse, [Never; 3], [Never; 3]),
        (Cancelled, [Never; 3], [Never; 3]),
        (Timeout, [Never; 3], [Never; 3]),
        (Idle, [Never; 3], [Never; 3]),
        (Stopping, [Never; 3], [Never; 3]),
    ] {
        let kinds = [Repeatable::Safe, Repeatable::Idempotent, Repeatable::No];
        assert_eq!(kinds.map(|kind| fault.retry(kind, false)), waiting, "{fault:?}");
        assert_eq!(kinds.map(|kind| fault.retry(kind, true)), closed, "{fault:?}");
    }
}

#[test]
fn only_faults_of_the_instance_count_against_it() {
    for fault in [Dropped, BrokenResponse, Unavailable, TryTimeout, Timeout] {
        assert_eq!(fault.outcome(), Outcome::Bad, "{fault:?}");
    }
    assert_eq!([Refused, Cancelled].map(Fault::outcome), [Outcome::Refused; 2]);
    for fault in [Unprocessed, Stale, Idle, Drained, Stopping] {
        assert_eq!(fault.outcome(), Outcome::Neutral, "{fault:?}");
    }
}

#[test]
fn requests_with_an_effect_or_a_body_are_not_repeatable() {
    for (methods, expected) in [
        ("GET HEAD OPTIONS TRACE", Repeatable::Safe),
        ("PUT DELETE", Repeatable::Idempotent),
        ("POST PATCH get", Repeatable::No),
    ] {
        for method in methods.split(' ') {
            assert_eq!(Repeatable::of(method.as_bytes(), false), expected, "{method}");
            assert_eq!(Repeatable::of(method.as_bytes(), true), Repeatable::No, "{method}");
        }
    }
}
