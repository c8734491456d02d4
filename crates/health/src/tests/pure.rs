//! Thresholds, intervals and deadlines, without a socket.

use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use tokio::time::Instant;

use remora_lifecycle::process::Tail;
use remora_model::Health::{self, Critical, Passing, Warning};
use remora_model::{Flaps, limits};

use crate::{Deadlines, FlapFilter, FlapOutcome, expired};

fn flaps(rise: u32, fall: u32) -> Flaps {
    Flaps { rise, warn: None, fall }
}

fn outcomes(filter: &mut FlapFilter, results: &[Health]) -> Vec<FlapOutcome> {
    results.iter().map(|result| filter.observe(*result)).collect()
}

#[test]
fn the_first_result_sets_the_status_and_then_thresholds_apply() {
    use FlapOutcome::{BelowThreshold, Changed, Confirmed};
    let mut filter = FlapFilter::new(flaps(2, 3));
    let results = [Passing, Critical, Critical, Passing, Critical, Critical, Critical];
    let observed = outcomes(&mut filter, &results);
    let doubted_then_turned = [
        Changed(Passing),
        BelowThreshold,
        BelowThreshold,
        Confirmed,
        BelowThreshold,
        BelowThreshold,
        Changed(Critical),
    ];
    assert_eq!(observed, doubted_then_turned);
    let observed = outcomes(&mut filter, &[Passing, Critical, Warning, Passing]);
    assert_eq!(observed, [BelowThreshold, Confirmed, BelowThreshold, Changed(Passing)]);
}

#[test]
fn between_passing_and_warning_nothing_is_counted() {
    let mut filter = FlapFilter::new(flaps(3, 3));
    filter.observe(Passing);
    assert_eq!(filter.observe(Warning), FlapOutcome::Changed(Warning));
    assert_eq!(filter.observe(Critical), FlapOutcome::BelowThreshold);
    assert_eq!(filter.observe(Passing), FlapOutcome::Changed(Passing));
}

#[test]
fn a_threshold_of_zero_acts_as_one() {
    let mut filter = FlapFilter::new(flaps(0, 0));
    filter.observe(Passing);
    assert_eq!(filter.observe(Critical), FlapOutcome::Changed(Critical));
    assert_eq!(filter.observe(Passing), FlapOutcome::Changed(Passing));
}

fn health() -> impl Strategy<Value = Health> {
    prop_oneof![Just(Passing), Just(Warning), Just(Critical)]
}

#[test]
fn a_check_may_warn_before_it_turns_critical() {
    use FlapOutcome::{BelowThreshold, Changed, Confirmed};
    let mut filter = FlapFilter::new(Flaps { rise: 2, warn: Some(2), fall: 4 });
    let results = [Passing, Critical, Critical, Critical, Critical, Critical];
    let observed = outcomes(&mut filter, &results);
    let in_steps = [
        Changed(Passing),
        BelowThreshold,
        Changed(Warning),
        Confirmed,
        Changed(Critical),
        Confirmed,
    ];
    assert_eq!(observed, in_steps);
    // A critical check doesn't improve to a warning by failing less often.
    let observed = outcomes(&mut filter, &[Passing, Critical, Critical, Passing, Passing]);
    assert_eq!(observed, [BelowThreshold, Confirmed, Confirmed, BelowThreshold, Changed(Passing)]);
    // A warning that was caused by failures takes as many good results to end as a critical status.
    let observed = outcomes(&mut filter, &[Critical, Critical, Passing, Passing]);
    assert_eq!(observed, [BelowThreshold, Changed(Warning), BelowThreshold, Changed(Passing)]);
}

proptest! {
    /// The simple model looks back over all results. The status is critical when the last `fall`
    /// were bad, a warning when the last `warn` were bad, and good when the last `rise` were good.
    #[test]
    fn the_filter_agrees_with_a_simple_model(
        rise in 1..4_usize,
        warn in prop::option::of(1..4_usize),
        fall in 1..5_usize,
        results in prop::collection::vec(health(), 1..40),
    ) {
        let warned = warn.map(|warn| warn as u32);
        let flaps = Flaps { rise: rise as u32, warn: warned, fall: fall as u32 };
        let mut filter = FlapFilter::new(flaps);
        let mut status: Option<Health> = None;
        let mut is_failing = false;
        for at in 0..results.len() {
            let result = results[at];
            let last = |n: usize, bad: bool| {
                at + 1 >= n && results[at + 1 - n..=at].iter().all(|r| (*r == Critical) == bad)
            };
            let wanted = match status {
                None => result,
                Some(Critical) if result == Critical => Critical,
                Some(was) if result == Critical => {
                    let warns = warn.is_some_and(|warn| last(warn, true));
                    if last(fall, true) { Critical } else if warns { Warning } else { was }
                }
                Some(was) if is_failing && !last(rise, false) => was,
                Some(_) => result,
            };
            // Bad results caused the status, until good ones have changed it.
            is_failing = match result {
                Critical => {
                    let first = status.is_none();
                    let warns = warn.is_some_and(|warn| last(warn, true));
                    is_failing || first || last(fall, true) || warns
                }
                _ => is_failing && !last(rise, false) && status.is_some(),
            };
            let turned = (status != Some(wanted)).then_some(FlapOutcome::Changed(wanted));
            let ruling = filter.observe(result);
            prop_assert_eq!(turned, Some(ruling).filter(|r| matches!(r, FlapOutcome::Changed(_))));
            status = Some(wanted);
        }
    }
}

#[test]
fn deadlines_move_and_come_in_order() {
    let start = Instant::now();
    let at = |seconds: u64| start + Duration::from_secs(seconds);
    let [a, b, c]: [Arc<str>; 3] = ["a".into(), "b".into(), "c".into()];
    let mut deadlines = Deadlines::default();
    deadlines.set(&a, at(3));
    deadlines.set(&b, at(1));
    deadlines.set(&c, at(2));
    deadlines.set(&b, at(4));
    deadlines.set_if_none(&a, at(9));
    deadlines.clear(&c);
    assert_eq!(deadlines.next(), Some(at(3)));
    assert!(deadlines.take_due(at(2)).is_empty());
    assert_eq!(deadlines.take_due(at(4)), [a.clone(), b]);
    assert_eq!(deadlines.next(), None);
    assert!(!deadlines.contains(&a));
}

#[test]
fn a_long_body_keeps_its_end() {
    let mut tail = Tail::new(limits::CHECK_OUTPUT);
    tail.push(&vec![b'a'; limits::CHECK_OUTPUT * 3]);
    tail.push(b"the cause\xff");
    let text = tail.into_text();
    assert!(text.ends_with("aathe cause\u{fffd}"));
    assert_eq!(text.chars().count(), limits::CHECK_OUTPUT);
}

#[test]
fn an_expired_ttl_has_consuls_output() {
    assert_eq!(expired(""), "TTL expired");
    assert_eq!(expired("up"), "TTL expired (last output before timeout follows): up");
    for last in ["", "up"] {
        assert_eq!(expired(&expired(last)), expired(last));
    }
}
