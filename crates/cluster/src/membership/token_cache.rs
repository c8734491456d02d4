//! Caches which caller a login token stands for.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use remora_access::Caller;
use remora_model::limits;

use crate::peer::messages::auth::TokenInfo;

/// The time within which all servers have stopped accepting the tokens of a retired key.
const RETIREMENT_DELAY: Duration = Duration::from_secs(10);

/// Recently used tokens, each with the time until which it is valid. A server has verified them;
/// any other agent has asked a server about them.
#[derive(Default)]
pub struct TokenCache {
    known: Mutex<BTreeMap<Arc<str>, (Caller, Instant)>>,
    cleared_at: Mutex<Option<Instant>>,
}

impl TokenCache {
    /// Returns the caller that a cached token stands for, while it is valid.
    pub fn caller(&self, token: &str) -> Option<Caller> {
        let known = self.known.lock();
        let (caller, until) = known.get(token)?;
        (Instant::now() < *until).then(|| caller.clone())
    }

    /// Forgets all tokens, because the key that signed them is retired.
    pub fn clear(&self) {
        *self.cleared_at.lock() = Some(Instant::now());
        self.known.lock().clear();
    }

    /// Caches a token. If the cache is full, the token that expires first is evicted.
    pub fn insert(&self, token: &str, token_info: &TokenInfo) {
        let now = Instant::now();
        let mut left = token_info.left;
        // The answer may come from a server that has yet to retire the key.
        if self.cleared_at.lock().is_some_and(|at| now < at + RETIREMENT_DELAY) {
            left = left.min(RETIREMENT_DELAY);
        }
        let Some(until) = now.checked_add(left) else { return };
        let mut known = self.known.lock();
        if let Some(known) = known.get_mut(token) {
            *known = (token_info.caller.clone(), until);
            return;
        }
        if known.len() >= limits::LOGIN_TOKEN_CACHE {
            known.retain(|_, (_, until)| *until > now);
        }
        if known.len() >= limits::LOGIN_TOKEN_CACHE {
            let first = known.iter().min_by_key(|(_, (_, until))| *until);
            if let Some(first) = first.map(|(token, _)| token.clone()) {
                known.remove(&first);
            }
        }
        known.insert(token.into(), (token_info.caller.clone(), until));
    }
}
