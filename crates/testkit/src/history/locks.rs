//! Checks that a lock has one holder at a time, and that fencing tokens only grow.

use std::collections::BTreeMap;

use super::{Micros, Revision};

/// The time during which one client held a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    pub lock: String,
    pub holder: String,
    /// The fencing token: the revision at which the client joined the queue.
    pub token: Revision,
    /// A revision at which the client held the lock, according to the response.
    pub since: Revision,
    /// The revision at which the lock was released or lost; `None` if it is unknown.
    pub until: Option<Revision>,
    /// When the client requested the lock, and when it got the response.
    pub called: Micros,
    pub returned: Micros,
    /// Until when the client must hold the lock: then it releases the lock, or its lease may
    /// expire.
    pub certain_until: Micros,
}

pub(super) fn check(holds: &[Hold]) -> Vec<String> {
    let mut locks: BTreeMap<&str, Vec<&Hold>> = BTreeMap::new();
    for hold in holds {
        locks.entry(hold.lock.as_str()).or_default().push(hold);
    }
    let mut violations = Vec::new();
    for mut holds in locks.into_values() {
        holds.sort_by_key(|hold| hold.token);
        for (one, next) in holds.iter().zip(holds.iter().skip(1)) {
            if one.token == next.token {
                violations.push(format!("two holders have one token: {one:?}, {next:?}"));
            }
        }
        violations.extend(check_disjoint(&holds));
        violations.extend(check_rising_tokens(&holds));
    }
    violations
}

/// Checks that no two clients hold a lock at once, by revision and by the clock.
fn check_disjoint(holds: &[&Hold]) -> Vec<String> {
    let mut violations = Vec::new();
    let (mut longest, mut latest_certain) = (None::<&Hold>, None::<&Hold>);
    for next in holds {
        if let Some(one) = longest.filter(|one| one.until > Some(next.since)) {
            violations.push(format!("two hold a lock at once: {one:?}, {next:?}"));
        }
        if let Some(one) = latest_certain.filter(|one| one.certain_until > next.returned) {
            violations.push(format!("a lock was taken from its holder: {one:?}, {next:?}"));
        }
        longest = longest.into_iter().chain([*next]).max_by_key(|hold| hold.until);
        latest_certain =
            latest_certain.into_iter().chain([*next]).max_by_key(|hold| hold.certain_until);
    }
    violations
}

/// Checks that tokens grow: a client that requested the lock after another got it has a higher
/// token.
fn check_rising_tokens(holds: &[&Hold]) -> Vec<String> {
    let mut violations = Vec::new();
    for one in holds {
        let later = holds.iter().filter(|next| next.called > one.returned);
        let lower = later.filter(|next| next.token < one.token);
        violations.extend(lower.map(|next| format!("a token fell: {one:?}, then {next:?}")));
    }
    violations
}
